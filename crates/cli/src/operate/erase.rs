//! `keylane erase`.

use keylane::admin::{Admin, Erased};

use super::Outcome;

#[derive(Debug, clap::Args)]
pub(crate) struct Erase {
    /// The exact record key.
    key: String,
    /// Deletes the rows. Without --yes they are only counted.
    #[arg(long)]
    yes: bool,
    /// Only counts, and exits with 0.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
}

impl Erase {
    pub(super) async fn run(self, admin: &Admin) -> Outcome {
        let Erased { records, archived, dead_letters, dedup_keys, undelivered, .. } =
            admin.erase_key(&self.key, !self.yes).await?;
        let done = if self.yes { "erased" } else { "would erase" };
        println!(
            "{done} records: {records}, archived records: {archived}, dead letters: {dead_letters}, dedup keys: {dedup_keys}"
        );
        for (handler, count) in undelivered {
            println!("undelivered for {}: {count}", handler.escape_debug());
        }
        if records + archived + dead_letters + dedup_keys == 0 {
            let hint =
                if self.key.trim() == self.key { "" } else { ", which starts or ends with whitespace" };
            eprintln!("keylane: warning: no row has exactly this key{hint}");
        }
        eprintln!(
            "dedup keys that several keys share, or that have no owner, stay until retention.dedup_for has passed"
        );
        if self.yes || self.dry_run {
            Ok(())
        } else {
            Err("this cannot be undone: add --yes to do it".into())
        }
    }
}

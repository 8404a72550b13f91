//! `replace`: gives one record, or all records of its event, another payload. The old one is not kept.

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
};

use keylane::{
    RecordId,
    admin::{Admin, Repairable, check_payload},
};

use super::{Answer, copies, selection, target::Target};
use crate::output::{chain, plain};

/// The largest payload that is read, in bytes. No database takes so many in one statement.
const LARGEST_PAYLOAD: u64 = 1 << 30;

#[derive(Debug, clap::Args)]
pub(crate) struct Replace {
    /// The record.
    #[arg(value_parser = selection::id)]
    id: RecordId,
    /// A file with the payload, in the media type of the record; - for the standard input.
    #[arg(long)]
    payload: PathBuf,
    /// Stores the payload even if it is empty or does not fit the media type.
    #[arg(long)]
    force: bool,
    /// Also corrects the event for its other handlers. Fails if a copy keeps the old payload because it is due, in a call or a
    /// dead letter; the others are replaced nevertheless.
    #[arg(long)]
    all_copies: bool,
    /// Corrects only this record, and leaves the old payload to the event's other handlers. One of these two options is
    /// required if the event has other undelivered copies.
    #[arg(long, conflicts_with = "all_copies")]
    only_this: bool,
}

impl Replace {
    pub(super) async fn run(self, admin: &Admin, target: Target) -> Answer {
        let (id, payload) = (self.id, read(&self.payload)?);
        let found = admin.record(id).await?.ok_or_else(|| target.none_with(&[id], 1))?;
        let content_type = found.record.content_type;
        let payload = without_byte_order_mark(payload, &content_type);
        if let (Err(error), false) = (check_payload(&content_type, &payload), self.force) {
            let remedy = "correct it, or add --force to store it as it is";
            return Err(
                format!("{error}, so record {id} ({}) is unchanged: {remedy}", plain(&content_type)).into()
            );
        }
        if self.all_copies {
            let copies = admin.replace_copies(id, payload).await?;
            return copies::report(&copies.ok_or_else(|| target.none_with(&[id], 1))?);
        }
        // The repair releases them, so they are read first.
        let others = match admin.other_copies(id).await {
            others if self.only_this => others,
            others => Ok(Some(copies::check_alone(id, others?.unwrap_or_default())?)),
        };
        let (is_replaced, effect) = match target {
            Target::Held => (admin.replace_held_payload(id, payload).await?, ""),
            _ => (admin.replace_payload(id, payload).await?, " and is delivered again"),
        };
        if !is_replaced && target != Target::Held && found.repairable == Some(Repairable::Retrying) {
            let remedy = "try again once that attempt has failed";
            return Err(format!("record {id} is unchanged, because its next attempt is due: {remedy}").into());
        }
        if !is_replaced {
            return Err(target.none_with(&[id], 1).into());
        }
        println!("the record has its new payload{effect}");
        match others {
            Ok(others) => copies::name_others(&others.unwrap_or_default()),
            Err(error) => {
                eprintln!("keylane: warning: its other copies were not searched: {}", chain(&error))
            }
        }
        Ok(())
    }
}

/// Editors on Windows begin a file with one, and no JSON parser accepts it. In plain text it may be meant.
fn without_byte_order_mark(payload: Vec<u8>, content_type: &str) -> Vec<u8> {
    let fits = |payload: &[u8]| check_payload(content_type, payload).is_ok();
    match payload.strip_prefix("\u{feff}".as_bytes()) {
        Some(rest) if !fits(&payload) => rest.to_vec(),
        _ => payload,
    }
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut payload = Vec::new();
    let read = match path.as_os_str() == "-" {
        true => io::stdin().lock().take(LARGEST_PAYLOAD + 1).read_to_end(&mut payload),
        false => std::fs::File::open(path)
            .and_then(|file| file.take(LARGEST_PAYLOAD + 1).read_to_end(&mut payload)),
    };
    match read.map_err(|error| format!("the payload {} cannot be read: {error}", path.display()))? as u64 {
        ..=LARGEST_PAYLOAD => Ok(payload),
        _ => Err(format!("the payload {} exceeds the limit of {LARGEST_PAYLOAD} bytes", path.display())),
    }
}

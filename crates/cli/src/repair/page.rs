//! `list`: one page of failed records or dead letters, for people or as JSON.

use keylane::{RecordId, StoreError, admin::Admin};

use super::{
    Answer,
    filters::{CONDITIONS, Filters},
    listed::Listed,
    selection::id,
    target::Target,
};

/// The size of the largest page. A page is held in memory, with its payloads.
const LARGEST: usize = 1_000;

/// The page, and its form.
#[derive(Debug, clap::Args)]
pub(crate) struct Page {
    /// Only these ids, in any state that a repair by id would change.
    #[arg(value_parser = id, conflicts_with_all = CONDITIONS, conflicts_with_all = ["all", "limit", "after"])]
    ids: Vec<RecordId>,
    /// Selects all, which is the default.
    #[arg(long, conflicts_with_all = CONDITIONS)]
    all: bool,
    #[command(flatten)]
    filters: Filters,
    /// The size of the page, 1 to 1000.
    #[arg(long, default_value_t = 100, value_parser = limit)]
    limit: usize,
    /// The last id of the page before: the page has higher ids only.
    #[arg(long, default_value_t = 0, value_parser = id)]
    after: RecordId,
    /// Prints a JSON object per line.
    #[arg(long)]
    json: bool,
    /// Shows payloads and headers, too. They can be personal data.
    #[arg(long)]
    payload: bool,
}

impl Page {
    /// Prints the page, and for people the beginning of the next one.
    pub(super) async fn print(self, admin: &Admin, target: Target) -> Answer {
        let page = self.read(admin, self.filters.target(target)?).await?;
        let next =
            page.last().filter(|_| page.len() == self.limit && self.ids.is_empty()).map(|last| last.id);
        for listed in page {
            let listed = if self.payload { listed } else { listed.without_content() };
            match self.json {
                true => println!("{}", serde_json::to_string(&listed)?),
                false => print!("{listed}"),
            }
        }
        if let Some(id) = next.filter(|_| !self.json) {
            println!("there may be more: --after {id}");
        }
        Ok(())
    }

    async fn read(&self, admin: &Admin, target: Target) -> Result<Vec<Listed>, StoreError> {
        if !self.ids.is_empty() {
            return target.by_id(admin, &self.ids).await;
        }
        let filter = self.filters.filter();
        if !self.filters.is_in_memory() {
            let page = target.page(admin, &filter, self.after, self.limit).await?;
            self.filters.explain_if(page.is_empty(), admin).await;
            return Ok(page);
        }
        // Types and errors are compared without reading payloads. Each page then starts at the next match.
        let ids =
            self.filters.matching((admin, target), self.after, self.limit, |failure| failure.id).await?;
        let (mut rest, mut found) = (&ids[..], Vec::new());
        while let Some(first) = rest.first() {
            let page = target.page(admin, &filter, first - 1, rest.len().min(100)).await?;
            let Some(last) = page.last().map(|listed| listed.id) else { break };
            found.extend(page.into_iter().filter(|listed| rest.contains(&listed.id)));
            rest = &rest[rest.partition_point(|id| *id <= last)..];
        }
        Ok(found)
    }
}

fn limit(text: &str) -> Result<usize, String> {
    let limit = text.parse().ok().filter(|limit| (1..=LARGEST).contains(limit));
    limit.ok_or_else(|| format!("it must be 1 to {LARGEST}: read on from page to page with --after"))
}

//! Where a connection finds the tables. Callbacks of a pool, and other clients, can lead elsewhere than the workers go.

/// Where a connection finds the outbox tables, or would create them.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct Location {
    /// Empty on MySQL, whose databases are schemas.
    pub(crate) database: String,
    pub(crate) schema: String,
    /// The schemas in which it would find them.
    pub(crate) path: Vec<String>,
}

impl std::fmt::Display for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let parts = [("schema", &self.schema), ("database", &self.database)];
        let parts =
            parts.iter().filter(|(_, name)| !name.is_empty()).map(|(kind, name)| format!("{kind} {name:?}"));
        let parts = Vec::from_iter(parts).join(" of ");
        f.write_str(if parts.is_empty() { "no database" } else { &parts })
    }
}

/// A location that is not the workers'.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct Elsewhere {
    pub(crate) location: Location,
    /// The number of published routes, if the tables exist there.
    pub(crate) routes: Option<usize>,
}

impl Elsewhere {
    /// Whether other workers have started there, so that scheduling into it may be deliberate.
    pub(crate) fn is_served(&self) -> bool {
        self.routes.is_some_and(|routes| routes > 0)
    }
}

//! The scratch outbox: a random table prefix in the schema of the real one.

use keylane::Config;
use tokio::time::timeout;
use uuid::Uuid;

use super::{
    node::{Node, Session},
    report::{LIMIT, Outcome, Verdict},
};

/// Queries for the statements that drop what has the prefix `@`, dependents first.
const POSTGRES: &[&str] = &[
    "SELECT 'DROP FUNCTION IF EXISTS ' || oid::regprocedure || ' CASCADE' FROM pg_proc WHERE proname LIKE '@%'",
    "SELECT 'DROP TABLE ' || oid::regclass FROM pg_class WHERE relkind = 'r' AND relname LIKE '@%'",
    "SELECT 'DROP SEQUENCE ' || oid::regclass FROM pg_class WHERE relkind = 'S' AND relname LIKE '@%'",
    "SELECT 'DROP DOMAIN ' || oid::regtype FROM pg_type WHERE typtype = 'd' AND typname LIKE '@%'",
];
const MYSQL: &[&str] = &[
    "SELECT concat('DROP PROCEDURE `', replace(routine_schema, '`', '``'), '`.', routine_name) \
     FROM information_schema.routines WHERE routine_name REGEXP '^@[a-z_]+$'",
    "SELECT concat('DROP TABLE `', replace(table_schema, '`', '``'), '`.', table_name) \
     FROM information_schema.tables WHERE table_name REGEXP '^@[a-z_]+$'",
];

pub(super) struct Scratch {
    pub(super) config: Config,
    /// A PostgreSQL schema that the migration will create.
    new_schema: Option<String>,
}

impl Scratch {
    pub(super) async fn plan(node: &Node, config: &Config) -> Outcome<Self> {
        // The last bits of a uuid v7 are random.
        let config =
            config.clone().table_prefix(format!("keylane_certify_{:08x}_", Uuid::now_v7().as_u128() as u32));
        let new_schema = timeout(LIMIT, missing_schema(node, &config)).await??;
        Ok(Self { config, new_schema })
    }

    pub(super) async fn remove(self, node: &Node) -> Verdict {
        let prefix = &self.config.table_prefix;
        match timeout(LIMIT, self.drop_all(node)).await.unwrap_or_else(|late| Err(late.into())) {
            Ok(()) => Verdict::Holds(format!("nothing named {prefix}* is left")),
            Err(error) => Verdict::Unknown(format!("{error}: drop everything named {prefix}*")),
        }
    }

    async fn drop_all(&self, node: &Node) -> Outcome {
        let mut session = node.session(&self.config).await?;
        let queries = if let Session::Postgres(..) = session { POSTGRES } else { MYSQL };
        for query in queries {
            for statement in session.texts(&query.replace('@', &self.config.table_prefix)).await? {
                session.execute(&statement).await?;
            }
        }
        if let Some(schema) = &self.new_schema {
            session.execute(&format!("DROP SCHEMA IF EXISTS \"{schema}\" RESTRICT")).await?;
        }
        Ok(())
    }
}

async fn missing_schema(node: &Node, config: &Config) -> Outcome<Option<String>> {
    let mut session = node.session(config).await?;
    let (Session::Postgres(..), Some(schema)) = (&session, &config.schema) else { return Ok(None) };
    let found = session.texts(&format!("SELECT 1 FROM pg_namespace WHERE nspname = '{schema}'")).await?;
    Ok(found.is_empty().then(|| schema.clone()))
}

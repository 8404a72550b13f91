//! A session for the concurrent index builds of PostgreSQL, which leaves the builds of others alone.

use super::{
    Role, Session, SqlStore,
    connection::connecting::connect,
    driver::{Driver, Kind},
    schema::MIGRATION_LIMIT,
    statements::together,
};

const LOCK: &str = include_str!("scripts/lock_index_builds.sql");
const IN_PROGRESS: &str = "another index of the outbox is being built: wait for that build to end";

impl<D: Driver> SqlStore<D> {
    /// Fails if another session is building an index. The connection keeps other processes of Keylane from beginning one.
    pub(super) async fn connect_for_build(&self) -> Result<D::Connection, sqlx::Error> {
        let session = Session { role: Role::Control, timeout: MIGRATION_LIMIT, async_commit: false };
        let mut conn = connect::<D>(&self.pool, session, &self.settings.on_connect).await?;
        self.check_builds(&mut conn).await?;
        Ok(conn)
    }

    /// Call it before each further index, because a DBA may have begun a build meanwhile.
    pub(super) async fn check_builds(&self, conn: &mut D::Connection) -> Result<(), sqlx::Error> {
        let lock = together([D::DIALECT.render(LOCK, &self.settings.tables)]);
        match D::query_text(conn, lock, &[Kind::Int]).await?.iter().all(|row| row.int(0) == 1) {
            true => Ok(()),
            false => Err(sqlx::Error::Configuration(IN_PROGRESS.into())),
        }
    }
}

//! Session locks: advisory locks on PostgreSQL, named locks on MySQL and MariaDB, files on SQLite.

use std::sync::Arc;

use async_trait::async_trait;

use super::{
    SqlStore,
    connection::call::store_error,
    dialect::Family,
    driver::{Driver, Kind, Lasting, Role, Value},
    lock_file::LockFile,
    statements::{fill, safe},
};
use crate::{
    model::instance::{DeclaredLock, InstanceId},
    store::{ErrorClass, Notifier, SessionLock, SessionLockStore, StoreError, session_lock::not_held},
};

struct SqlSessionLock<D: Driver> {
    session: Box<dyn Lasting<D>>,
    check: Arc<str>,
    holder: Holder,
}

enum Holder {
    /// The server, which identifies the session by this number.
    Server(i64),
    File(LockFile),
}

#[async_trait]
impl<D: Driver> SessionLockStore for SqlStore<D> {
    async fn lock_session(&self, key: i64) -> Result<Box<dyn SessionLock>, StoreError> {
        if self.locks_outlive_sessions().await? {
            let text = "OceanBase keeps named locks after a disconnect: set cluster.early_takeover = false";
            return Err(StoreError::new("lock session", ErrorClass::Setup, text));
        }
        let sql = fill(&self.sql.lock_session, &[("{key}", key.to_string())]);
        let locking = self.call("lock session", async {
            let outlet = Arc::new(self.settle.shared(Role::Plain, false));
            let mut session = D::open_lasting(&self.pool, &self.settings, outlet).await?;
            let conn = session.borrow().await?;
            // Unlike the others, a polling connection has no idle timeout, which would end it during a freeze.
            self.poll.adopt(conn).await?;
            let holder = if D::FAMILY == Family::Sqlite {
                let rows = D::query_text(conn, sql, &[Kind::Text]).await?;
                rows.first().map(|row| LockFile::create(row.text(0), key)).transpose()?.map(Holder::File)
            } else {
                let rows = D::query_text(conn, sql, &[Kind::Int]).await?;
                rows.first().and_then(|row| row.optional_int(0)).map(Holder::Server)
            };
            session.release();
            let check = Arc::clone(&self.sql.check_locks);
            Ok(holder.map(|holder| SqlSessionLock::<D> { session, check, holder }))
        });
        Ok(Box::new(locking.await?.ok_or_else(|| not_held("lock session"))?))
    }

    async fn declare_lock(&self, me: InstanceId, key: i64) -> Result<bool, StoreError> {
        let values = vec![Value::Int(key), me.to_string().into(), Value::Int(key)];
        Ok(self.write("declare lock", &self.sql.declare_lock, values).await? == 1)
    }
}

impl<D: Driver> SqlStore<D> {
    /// Such a lock would shorten the lease without ever showing a crash.
    async fn locks_outlive_sessions(&self) -> Result<bool, StoreError> {
        if D::FAMILY != Family::MySql {
            return Ok(false);
        }
        let rows =
            self.read("lock session", safe(&"SELECT version()".into()), Vec::new(), &[Kind::Text]).await?;
        Ok(rows.iter().any(|row| row.text(0).contains("OceanBase")))
    }
}

impl<D: Driver> SqlSessionLock<D> {
    /// Reads no locks if this session's own is lost.
    async fn read(&mut self) -> Result<Vec<DeclaredLock>, sqlx::Error> {
        let values = match &self.holder {
            Holder::Server(session) => vec![Value::Int(*session)],
            Holder::File(file) if file.is_intact()? => Vec::new(),
            Holder::File(_) => return Ok(Vec::new()),
        };
        let kinds = &[Kind::Text, Kind::Int, Kind::Int, Kind::Int];
        let mut locks = Vec::new();
        let rows = D::query(self.session.borrow().await?, safe(&self.check), values, kinds).await?;
        self.session.release();
        for row in rows {
            let (Ok(instance), key) = (row.text(0).parse(), row.int(2)) else { continue };
            let held = match &self.holder {
                Holder::Server(_) => row.int(3) == 1,
                Holder::File(file) => file.is_held(key)?,
            };
            locks.push(DeclaredLock { instance, beat: row.int(1), key, held });
        }
        Ok(locks)
    }
}

#[async_trait]
impl<D: Driver> SessionLock for SqlSessionLock<D> {
    async fn check(&mut self) -> Result<Vec<DeclaredLock>, StoreError> {
        let locks = self.read().await.map_err(|error| store_error::<D>("check locks", error))?;
        if locks.is_empty() { Err(not_held("check locks")) } else { Ok(locks) }
    }

    fn notifier(&self) -> Option<Arc<dyn Notifier>> {
        self.session.notifier()
    }

    fn has_one_writer(&self) -> bool {
        D::FAMILY == Family::Sqlite
    }

    async fn close(self: Box<Self>) {
        let Self { session, holder, .. } = *self;
        drop(holder);
        drop(session.close().await);
    }
}

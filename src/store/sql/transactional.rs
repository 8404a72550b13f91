//! Handlers in the transaction of their completion.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;

use super::{
    claims::complete_claims,
    completion::{Completion, events},
    connection::{
        abandoned::SessionGuard,
        call::within,
        exhaustion::name_exhaustion,
        former_primary::FormerPrimary,
        work::{Fence, begin, begin_marked, check_depth, has_ended, restore_autocommit, take_mark},
    },
    dialect::Family,
    driver::{Driver, Kind, Role, Session},
    ignored,
    release::resume_lanes_of_work,
    reused_ids::{after_collision, renumber_archived},
    snapshots::unchecked,
    statements::{Statements, Unchecked, list, safe},
};
use crate::{
    handler::{FailureKind, HandlerError, TransactionalBatchCall, guarded},
    model::{instance::InstanceId, record::RecordId},
    rules::fetch::horizon::Server,
    store::{ErrorClass, FenceRow, NESTED, StoreError, StoreSettings, Transacted, TransactionalRun, Work},
    support::{naming::with_names, supervised::Address},
    telemetry::trace::traced,
};

/// How long a session whose call was cut off may take to say whether its transaction has ended. It keeps its locks meanwhile.
const LAST_ANSWER: Duration = Duration::from_millis(500);

/// The codes of deadlocks and serialization failures. Lock and statement timeouts are the handler's own limits, and count.
const CONFLICTS: [&str; 6] = ["40001", "40P01", "1020", "1213", "1467", "6235"];

/// What refuses the completions of a stale instance.
#[derive(Clone, Copy)]
enum Right {
    /// The counter of a fence row.
    Fence(FenceRow),
    /// The tokens of the claims of this owner.
    Claims(FenceRow),
}

impl Right {
    /// Fails unless the connection leads to the server that the workers have joined.
    async fn check_server<D: Driver>(self, conn: &mut D::Connection) -> Result<(), sqlx::Error> {
        let (Self::Fence(joined) | Self::Claims(joined)) = self;
        // A pooler may send a bare `SELECT` to a standby. The handler's transaction cannot be used, because a query would
        // keep the handler from setting its isolation level.
        let ask = format!("{}; SELECT {}; ROLLBACK", D::DIALECT.begin, D::DIALECT.server);
        let rows = D::query_text(conn, safe(&ask.into()), &[Kind::Int]).await?;
        if rows.first().map(|row| Server(row.int(0))) != Some(joined.server) {
            return Err(sqlx::Error::Io(std::io::Error::other(
                "the connection leads to another server than the one that this instance joined, as after a failover",
            )));
        }
        Ok(())
    }
}

/// Runs a transactional handler on connections from the pool of the user.
pub(crate) struct SqlTransactional<D: Driver> {
    pool: D::Pool,
    settings: StoreSettings,
    sql: Arc<Statements>,
    unchecked: Unchecked,
    /// Whether the server may keep named statements of the pool's connections.
    named: bool,
    can_end_sessions: OnceLock<bool>,
    former_primary: FormerPrimary,
    completion: Completion,
    call: Arc<dyn TransactionalBatchCall<D>>,
}

impl<D: Driver> SqlTransactional<D> {
    pub(crate) fn new(
        pool: D::Pool,
        settings: StoreSettings,
        call: Arc<dyn TransactionalBatchCall<D>>,
    ) -> Self {
        let sql = Arc::new(Statements::render(&D::DIALECT, D::FAMILY, &settings.tables));
        let completion = Completion::new::<D>(Arc::clone(&sql), settings.clone());
        let named = D::may_name(&pool);
        Self {
            pool,
            settings,
            sql,
            unchecked: Unchecked::new(),
            named,
            can_end_sessions: OnceLock::new(),
            former_primary: FormerPrimary::default(),
            completion,
            call,
        }
    }

    async fn open(&self, right: Right) -> Result<(D::Lent, SessionGuard<D>), StoreError> {
        let mut has_connection = false;
        let opened = within::<D, _>("begin", self.settings.call_timeout, async {
            let mut conn = D::lend(&self.pool).await?;
            has_connection = true;
            if self.former_primary.may_be_pooled() {
                right.check_server::<D>(&mut conn).await?;
            }
            let guard = SessionGuard::<D>::new(
                &mut conn,
                &self.pool,
                &self.can_end_sessions,
                self.settings.call_timeout,
            )
            .await?;
            if guard.statement.is_some() || D::FAMILY == Family::Sqlite {
                D::disconnect_on_drop(&mut conn);
            }
            begin_marked::<D>(&mut conn, guard.statement.as_deref()).await?;
            Ok((conn, guard))
        })
        .await;
        opened.map_err(|error| if has_connection { error } else { name_exhaustion::<D>(&self.pool, error) })
    }

    /// Rolls back, and returns the connection to the pool if it is clean and its server still accepts writes.
    async fn take_back(&self, mut conn: D::Lent) -> Result<(), StoreError> {
        within::<D, _>("transaction", self.settings.call_timeout, async {
            // If the handler has left an inner transaction open, the rollback would end only that one: the
            // connection is closed.
            if D::depth(&mut conn).await? == 1 {
                D::roll_back_work(&mut conn).await?;
                restore_autocommit::<D>(&mut conn).await?;
                self.probe(&mut conn).await?;
                D::return_connection(conn);
            }
            Ok(())
        })
        .await
    }

    /// Fails unless the server accepts writes. A demoted primary keeps its connections open and answers pings.
    async fn probe(&self, conn: &mut D::Connection) -> Result<(), sqlx::Error> {
        if D::FAMILY == Family::Sqlite {
            return Ok(());
        }
        let probe = format!("{}; {}; ROLLBACK", D::DIALECT.begin, self.sql.probe_primary);
        D::script(conn, safe(&probe.into())).await
    }

    async fn has_ended(
        &self,
        conn: &mut D::Connection,
        cause: Option<ErrorClass>,
        limit: Duration,
    ) -> Result<bool, StoreError> {
        within::<D, _>("transaction", limit, with_names(self.named, has_ended::<D>(conn, cause))).await
    }

    /// The outcome of a call that has returned an error.
    async fn failed(
        &self,
        mut conn: D::Lent,
        mut guard: SessionGuard<D>,
        right: Right,
        error: HandlerError,
    ) -> Transacted {
        let cause = database_error(&error).map(D::class_of);
        let ended = self.has_ended(&mut conn, cause, self.settings.call_timeout).await;
        // The handler may have given up on a statement that is still waiting.
        if ended.as_ref().is_err_and(|error| error.class == ErrorClass::Reconnect) {
            drop(conn);
            guard.end().await;
            return self.interrupted(right, error).await;
        }
        guard.disarm();
        if matches!(ended, Ok(true)) {
            return Transacted::Ended;
        }
        let is_conflict =
            database_error(&error).is_some_and(|cause| CONFLICTS.contains(&D::code_of(cause).as_str()));
        // The server is asked, because the handler's error may be plain text or come from another database.
        match self.take_back(conn).await {
            Err(demoted) if demoted.class == ErrorClass::WrongNode => Transacted::Aborted(demoted),
            Err(lost) if lost.class == ErrorClass::Reconnect => self.interrupted(right, error).await,
            _ if is_conflict && !error.fault().permanent && !error.fault().unavailable => {
                Transacted::Conflict(error)
            }
            _ => Transacted::Failed(error),
        }
    }

    /// The outcome of a call that has timed out or panicked, possibly with a statement in flight.
    async fn cut_off(
        &self,
        mut conn: D::Lent,
        mut guard: SessionGuard<D>,
        right: Right,
        error: HandlerError,
    ) -> Transacted {
        let mut ended = self.has_ended(&mut conn, None, LAST_ANSWER.min(self.settings.call_timeout)).await;
        // If a nested `begin` is cancelled, sqlx itself rolls the outer transaction back.
        if matches!(ended, Ok(true)) && matches!(D::depth(&mut conn).await, Ok(0)) {
            ended = Ok(false);
        }
        drop(conn);
        // A session that has answered notices the end of its connection by itself.
        if ended.is_ok() {
            guard.disarm()
        } else {
            guard.end().await
        }
        match ended {
            Ok(true) => Transacted::Ended,
            _ if error.kind() == FailureKind::Timeout => self.interrupted(right, error).await,
            _ => Transacted::Failed(error),
        }
    }

    /// The outcome of a call that lost its connection or timed out. A handler can cause either by itself, so the
    /// attempt counts unless a new connection shows an outage or a failover.
    async fn interrupted(&self, right: Right, error: HandlerError) -> Transacted {
        if D::FAMILY == Family::Sqlite {
            return Transacted::Failed(error);
        }
        let session = Session { role: Role::Plain, timeout: self.settings.call_timeout, async_commit: false };
        let probed = within::<D, _>("transaction", session.timeout, async {
            let mut conn = D::open_session(&self.pool, session).await?;
            right.check_server::<D>(&mut conn).await?;
            self.probe(&mut conn).await?;
            drop(D::close(conn).await);
            Ok(())
        });
        match probed.await {
            Err(outage) if matches!(outage.class, ErrorClass::Reconnect | ErrorClass::WrongNode) => {
                Transacted::Aborted(outage)
            }
            _ => Transacted::Failed(error),
        }
    }

    /// Writes the fence row and the completions, directly before the commit so that the fence row is locked
    /// briefly.
    async fn complete(
        &self,
        conn: &mut D::Connection,
        fence: FenceRow,
        work: &Work<'_>,
    ) -> Result<Fence, sqlx::Error> {
        let moved = self.completion.write::<D>(conn, fence, work.records).await?;
        if moved == Fence::Moved {
            let sql = unchecked::<D>(conn, &self.sql, &self.unchecked).await?;
            resume_lanes_of_work::<D>(conn, sql, &work.stopping.iter().copied().collect()).await?;
        }
        Ok(moved)
    }

    /// Writes the completions of claims, if each record is still claimed under its token.
    async fn complete_claims(
        &self,
        conn: &mut D::Connection,
        owner: InstanceId,
        work: &Work<'_>,
    ) -> Result<Fence, sqlx::Error> {
        if let Some(problem) = check_depth::<D>(conn).await? {
            return Ok(problem);
        }
        if let Some(problem) = take_mark::<D>(conn).await? {
            return Ok(problem);
        }
        let mut ids: BTreeMap<i64, Vec<RecordId>> = BTreeMap::new();
        for record in work.records {
            ids.entry(record.delivery.generation.0).or_default().push(record.delivery.id);
        }
        let sql = unchecked::<D>(conn, &self.sql, &self.unchecked).await?;
        let completed =
            complete_claims::<D>(conn, sql, &self.settings, owner, &ids, Some(&events(work.records))).await?;
        if (completed as usize) < work.records.len() && D::FAMILY != Family::MySql {
            let deliveries = work.records.iter().map(|record| &record.delivery);
            let claims = deliveries.map(|of| (of.id, of.generation.0, Some(of.event_id))).collect();
            ignored::check_claims::<D>(conn, &self.sql, owner, claims).await?;
        }
        Ok(if completed as usize == work.records.len() { Fence::Moved } else { Fence::Lost })
    }

    /// Frees the ids of these records in the archive, if they are the cause of the error.
    async fn free_archive(&self, error: StoreError, work: &Work<'_>) -> StoreError {
        let ids = list(work.records.iter().map(|record| record.delivery.id));
        after_collision::<D>(&self.settings, error, async {
            let mut conn = D::lend(&self.pool).await?;
            begin::<D>(&mut conn).await?;
            let moved = renumber_archived::<D>(&mut conn, &self.sql, ids).await?;
            D::commit_work(&mut conn).await?;
            D::return_connection(conn);
            Ok(moved)
        })
        .await
    }
}

#[async_trait]
impl<D: Driver> TransactionalRun for SqlTransactional<D> {
    async fn run(&self, fence: FenceRow, work: &Work<'_>) -> Transacted {
        self.run_under(Right::Fence(fence), work).await
    }

    async fn run_claimed(&self, owner: FenceRow, work: &Work<'_>) -> Transacted {
        self.run_under(Right::Claims(owner), work).await
    }

    fn joined(&self, server: Server) {
        self.former_primary.joined(server);
    }
}

impl<D: Driver> SqlTransactional<D> {
    async fn run_under(&self, right: Right, work: &Work<'_>) -> Transacted {
        let Work { records, states, timeout, may_start, may_continue, .. } = *work;
        let (mut conn, mut guard) = match self.open(right).await {
            Ok(opened) => opened,
            Err(error) => return Transacted::Aborted(error),
        };
        // Until the commit, dropping the connection rolls back the whole transaction.
        if !may_start() {
            guard.disarm();
            drop(self.take_back(conn).await);
            return Transacted::Untried;
        }
        let address = Address::of::<D::Connection>(&conn);
        let call = guarded(timeout, || {
            traced(records, || self.call.call_while(may_continue, records, states, &mut conn))
        });
        match address.during(call).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return self.failed(conn, guard, right, error).await,
            Err(error) => return self.cut_off(conn, guard, right, error).await,
        }
        let limit = self.settings.call_timeout;
        let completing = with_names(self.named, async {
            match right {
                Right::Fence(fence) => self.complete(&mut conn, fence, work).await,
                Right::Claims(owner) => self.complete_claims(&mut conn, owner.instance, work).await,
            }
        });
        let completed = within::<D, _>("complete", limit, completing).await;
        if !completed.as_ref().is_err_and(|error| error.timed_out) {
            guard.disarm();
        }
        match completed {
            Ok(Fence::Moved) => {}
            Ok(Fence::Lost) => return Transacted::Fenced,
            Ok(Fence::Ended) => return Transacted::Ended,
            Ok(Fence::Nested) => {
                return self.failed(conn, guard, right, HandlerError::permanent(NESTED)).await;
            }
            Err(error) => {
                drop(conn);
                // Until its session has ended, a probe would take its own locks for those of another transaction.
                if error.timed_out {
                    guard.end().await;
                }
                return Transacted::Aborted(self.free_archive(error, work).await);
            }
        }
        match within::<D, _>("commit", limit, D::commit_work(&mut conn)).await {
            Ok(()) => {
                if within::<D, _>("commit", limit, restore_autocommit::<D>(&mut conn)).await.is_ok() {
                    D::return_connection(conn);
                }
                Transacted::Committed
            }
            Err(error) => Transacted::Unknown(error),
        }
    }
}

/// The error of a server among the causes. Unlike a `sqlx::Error`, it stays visible through transparent wrappers.
fn database_error(error: &HandlerError) -> Option<&dyn sqlx::error::DatabaseError> {
    error
        .errors()
        .find_map(|error| error.downcast_ref::<Box<dyn sqlx::error::DatabaseError>>())
        .map(AsRef::as_ref)
}

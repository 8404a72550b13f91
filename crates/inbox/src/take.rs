//! The taking of messages, and the states of those that could not be taken.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use keylane_sql::{Family, Kind, Value, Wire};

use crate::{
    core::{LONGEST_GROUP, Shared},
    error::InboxError,
    inbox::InboxDatabase,
    sources::{Sources, TAG_BYTES, split_owner},
};

/// A message that could not be taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Met {
    /// The message was consumed before.
    Seen,
    /// Another consumer holds the message, and its lease lasts this long.
    Busy { owner: String, left: Duration },
}

/// The outcome of a taking.
#[derive(Debug)]
pub(crate) struct Taken {
    /// The token in the rows.
    pub(crate) token: String,
    /// The rows of the messages that are to be consumed now.
    pub(crate) ours: BTreeSet<String>,
    pub(crate) met: Vec<(String, Met)>,
    /// The id and the token of each row that was consumed before.
    pub(crate) consumed: Vec<(String, String)>,
}

/// The messages that could not be taken under their own ids.
#[derive(Default)]
pub(crate) struct States {
    pub(crate) met: Vec<(String, Met)>,
    /// Ids that were consumed from another source.
    shared: Vec<String>,
    consumed: Vec<(String, String)>,
}

/// Id, status, token, owner, and the rest of the lease.
const STATES: &[Kind] = &[Kind::Text, Kind::Text, Kind::Text, Kind::Text, Kind::Int];

pub(crate) fn new_token() -> String {
    uuid::Uuid::now_v7().simple().to_string()
}

impl Shared {
    /// Takes the messages, sorted, so that two batches never wait for one another.
    pub(crate) async fn take<DB: InboxDatabase>(
        &self,
        conn: &mut impl Wire,
        group: &str,
        ids: &[&str],
        sources: &Sources,
    ) -> Result<Taken, InboxError> {
        self.take_with::<DB>(conn, group, ids, sources, new_token()).await
    }

    pub(crate) async fn take_with<DB: InboxDatabase>(
        &self,
        conn: &mut impl Wire,
        group: &str,
        ids: &[&str],
        sources: &Sources,
        token: String,
    ) -> Result<Taken, InboxError> {
        Self::check(group, ids)?;
        let wanted: BTreeSet<String> = ids.iter().map(|id| (*id).to_owned()).collect();
        let (mut ours, States { mut met, shared, mut consumed }) =
            self.take_rows::<DB>(conn, group, &token, wanted, sources).await?;
        if !shared.is_empty() {
            let mut ids: BTreeMap<_, _> =
                shared.iter().map(|id| (sources.qualified(id), id.clone())).collect();
            self.retain::<DB>(conn, group, shared).await?;
            let rows = ids.keys().cloned().collect();
            let (more, states) = self.take_rows::<DB>(conn, group, &token, rows, &Sources::default()).await?;
            ours.extend(more);
            consumed.extend(states.consumed);
            met.extend(states.met.into_iter().filter_map(|(row, met)| Some((ids.remove(&row)?, met))));
        }
        Ok(Taken { token, ours, met, consumed })
    }

    /// Restarts the retention of rows that lead to further rows of their event.
    pub(crate) async fn retain<DB: InboxDatabase>(
        &self,
        conn: &mut impl Wire,
        group: &str,
        ids: Vec<String>,
    ) -> Result<(), InboxError> {
        let values = vec![Value::Exact(group.to_owned()), Value::Exacts(ids)];
        let failed = InboxError::of::<DB>("take");
        let sql = self.unchecked::<DB>(conn, &self.sql.retain).await.map_err(&failed)?;
        conn.execute(&sql, values, self.named).await.map(drop).map_err(failed)
    }

    async fn take_rows<DB: InboxDatabase>(
        &self,
        conn: &mut impl Wire,
        group: &str,
        token: &str,
        wanted: BTreeSet<String>,
        sources: &Sources,
    ) -> Result<(BTreeSet<String>, States), InboxError> {
        let ids = wanted.iter().cloned().collect();
        let taken = match DB::DIALECT.family {
            Family::MySql => self.take_and_look::<DB>(conn, group, token, ids, sources).await,
            Family::Postgres | Family::Sqlite => self.take_returning(conn, group, token, ids, sources).await,
        };
        let ours = taken.map_err(InboxError::of::<DB>("take"))?;
        let others: Vec<String> = wanted.difference(&ours).cloned().collect();
        let states = match others.is_empty() {
            true => States::default(),
            false => self.states::<DB>(conn, group, others, sources).await?,
        };
        Ok((ours, states))
    }

    /// The id of a message's row.
    pub(crate) async fn row_of<DB: InboxDatabase>(
        &self,
        conn: &mut impl Wire,
        group: &str,
        id: &str,
        sources: &Sources,
    ) -> Result<String, InboxError> {
        Self::check(group, &[id])?;
        let is_own = sources.is_empty()
            || self.states::<DB>(conn, group, vec![id.to_owned()], sources).await?.shared.is_empty();
        Ok(if is_own { id.to_owned() } else { sources.qualified(id) })
    }

    /// The name of this process, with room for a tag if there are sources.
    fn owner_for(&self, sources: &Sources) -> &str {
        let limit = if sources.is_empty() { self.owner.len() } else { LONGEST_GROUP - TAG_BYTES };
        &self.owner[..self.owner.floor_char_boundary(limit)]
    }

    /// The first values of each row of a taking.
    fn head(&self, group: &str, token: &str, owner: String) -> [Value; 4] {
        [
            Value::Exact(group.to_owned()),
            Value::Text(token.to_owned()),
            Value::Text(owner),
            Value::millis(self.lease),
        ]
    }

    /// The taking on databases whose insert returns the messages that it has taken.
    async fn take_returning(
        &self,
        conn: &mut impl Wire,
        group: &str,
        token: &str,
        ids: Vec<String>,
        sources: &Sources,
    ) -> Result<BTreeSet<String>, sqlx::Error> {
        let tagged = |id: String| format!("{:TAG_BYTES$}{id}", sources.tag(&id));
        let (sql, ids) = match sources.is_empty() {
            true => (&self.sql.take, ids),
            false => (&self.sql.take_tagged, ids.into_iter().map(tagged).collect()),
        };
        let head = self.head(group, token, self.owner_for(sources).to_owned());
        let values = head.into_iter().chain([Value::Exacts(ids)]).collect();
        let taken = conn.query(sql, values, &[Kind::Text], self.named).await?;
        Ok(taken.into_iter().map(|mut row| row.take_text(0)).collect())
    }

    /// The taking on databases whose insert tells only whether any of the messages was there before.
    async fn take_and_look<DB: InboxDatabase>(
        &self,
        conn: &mut impl Wire,
        group: &str,
        token: &str,
        ids: Vec<String>,
        sources: &Sources,
    ) -> Result<BTreeSet<String>, sqlx::Error> {
        let row = &*self.sql.take_row;
        let sql = self.unchecked::<DB>(conn, &self.sql.take).await?;
        let sql = sql.replace("{rows}", &vec![row; ids.len()].join(", "));
        let head = |id: &str| self.head(group, token, [self.owner_for(sources), sources.tag(id)].concat());
        let each = |id: &String| head(id).into_iter().chain([Value::Exact(id.clone())]);
        // A text with many rows would fill the server's cache of statements.
        let named = self.named && ids.len() == 1;
        let done = conn.execute(&sql, ids.iter().flat_map(each).collect(), named).await?;
        if conn.reports_insert_id() && done.last_insert_id == 0 {
            return Ok(ids.into_iter().collect());
        }
        let values = vec![Value::Exact(group.to_owned()), Value::Exacts(ids)];
        let sql = self.unchecked::<DB>(conn, &self.sql.states).await?;
        let rows = conn.query(&sql, values, STATES, false).await?;
        let ours = rows.into_iter().filter(|row| row.text(2) == token);
        Ok(ours.map(|mut row| row.take_text(0)).collect())
    }

    /// The states of messages that could not be taken.
    pub(crate) async fn states<DB: InboxDatabase>(
        &self,
        conn: &mut impl Wire,
        group: &str,
        ids: Vec<String>,
        sources: &Sources,
    ) -> Result<States, InboxError> {
        let values = vec![Value::Exact(group.to_owned()), Value::Exacts(ids.clone())];
        let failed = InboxError::of::<DB>("read states");
        let sql = self.unchecked::<DB>(conn, &self.sql.states).await.map_err(&failed)?;
        let rows = conn.query(&sql, values, STATES, self.named).await.map_err(failed)?;
        let mut met: Vec<(String, Met)> = Vec::with_capacity(ids.len());
        let (mut shared, mut consumed) = (Vec::new(), Vec::new());
        for mut row in rows {
            let state = match row.text(1) {
                "SUCCESS" if sources.is_other(row.text(0), row.text(3)) => {
                    shared.push(row.take_text(0));
                    continue;
                }
                "SUCCESS" => {
                    consumed.push((row.text(0).to_owned(), row.take_text(2)));
                    Met::Seen
                }
                _ => Met::Busy { owner: split_owner(row.text(3)).0.to_owned(), left: row.millis(4) },
            };
            met.push((row.take_text(0), state));
        }
        // Rows that have gone since: the owner has rolled back, or a purge has deleted them. The messages are neither
        // taken nor consumed.
        for id in ids {
            if !shared.contains(&id) && !met.iter().any(|(known, _)| *known == id) {
                met.push((id, Met::Busy { owner: String::new(), left: Duration::ZERO }));
            }
        }
        Ok(States { met, shared, consumed })
    }
}

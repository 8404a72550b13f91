//! The connection whose transaction Keylane has begun for the current work, and checks before it commits.
//!
//! A connection has no place for such a note, and the work may use other connections too. So it is recognized by its address,
//! which cannot change while the work borrows it.

tokio::task_local! {
    static CONNECTION: Address;
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Address(usize);

impl Address {
    pub(crate) fn of<C>(conn: &C) -> Self {
        Self(std::ptr::from_ref(conn).addr())
    }

    /// Runs work that borrows this connection.
    pub(crate) fn during<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CONNECTION.scope(self, work)
    }
}

#[cfg_attr(
    not(any(feature = "postgres", feature = "mysql", feature = "sqlite")),
    expect(dead_code, reason = "no database has a server to ask")
)]
pub(crate) fn contains<C>(conn: &C) -> bool {
    CONNECTION.try_get().is_ok_and(|address| address == Address::of(conn))
}

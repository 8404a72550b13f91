//! Ends a call on a borrowed connection according to its result.

use crate::{database::SqlDatabase, lent::Lent};

impl<DB: SqlDatabase> Lent<DB> {
    /// Commits after a success, and rolls back after a statement that the server has rejected. Both return the
    /// connection to the pool. Any other error closes it.
    ///
    /// # Errors
    /// That of `result`, or of the commit.
    pub async fn finish<T>(self, result: Result<T, sqlx::Error>) -> Result<T, sqlx::Error> {
        match &result {
            Ok(_) => self.commit().await?,
            Err(sqlx::Error::Database(error)) if !DB::is_failover(&**error) => self.roll_back().await,
            Err(_) => {}
        }
        result
    }
}

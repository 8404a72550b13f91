//! The calls behind the helpers for users' tests.

use async_trait::async_trait;

use crate::store::{
    FailedRecord, StoreError, TestingStore,
    sql::{
        SqlStore,
        driver::{Driver, Kind},
        statements::safe,
    },
};

#[async_trait]
impl<D: Driver> TestingStore for SqlStore<D> {
    async fn unfinished(&self, limit: usize) -> Result<Vec<FailedRecord>, StoreError> {
        let sql = self.sql.testing_unfinished.replace("{limit}", &limit.to_string());
        self.list_records("unfinished", &sql, &[]).await
    }

    async fn has_work(&self) -> Result<bool, StoreError> {
        let rows = self.read("has work", safe(&self.sql.testing_has_work), Vec::new(), &[Kind::Int]).await?;
        Ok(!rows.is_empty())
    }

    async fn skip_backoff(&self) -> Result<(), StoreError> {
        self.call("skip back-off", async {
            let mut conn = self.control.borrow().await?;
            D::execute(&mut conn, safe(&self.sql.testing_skip_backoff), Vec::new()).await?;
            conn.keep();
            Ok(())
        })
        .await
    }
}

//! The calls behind the helpers for users' tests.

use async_trait::async_trait;

use crate::store::{
    FailedRecord, StoreError, TestingStore,
    sql::{
        SqlStore,
        connection::call::{begin, commit},
        driver::{Driver, Kind},
        statements::{fill, list, safe},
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

    async fn skip_delays(&self) -> Result<(), StoreError> {
        self.call("skip delays", async {
            let mut conn = self.control.borrow().await?;
            begin::<D>(&mut conn).await?;
            let delayed = D::query_text(&mut conn, safe(&self.sql.testing_delayed), &[Kind::Int]).await?;
            if !delayed.is_empty() {
                let ids = [("{ids}", list(delayed.iter().map(|row| row.int(0))))];
                D::script(&mut conn, fill(&self.sql.testing_requeue, &ids)).await?;
                D::script(&mut conn, fill(&self.sql.delete_records, &ids)).await?;
            }
            commit::<D>(&mut conn).await?;
            conn.keep();
            Ok(())
        })
        .await
    }
}

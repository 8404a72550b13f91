//! Writes that shrink when they time out. Each must be harmless to repeat, because it may have been applied.

use tokio::time::Instant;

use crate::{
    rules::batch_limit::BatchLimit,
    store::{ErrorClass, StoreError},
};

/// MySQL and MariaDB finish a statement whose caller has given up, and keep its locks until then. The next write may
/// wait for them this many times.
const LOCK_WAITS: u32 = 10;

/// Writes the items in order: together, or in smaller parts after a timeout. Returns the result of each part.
pub(super) async fn in_parts<'a, I, T, F>(
    mut items: &'a [I],
    write: impl Fn(&'a [I]) -> F,
) -> Result<Vec<T>, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let (mut limit, mut results) = (BatchLimit::default(), Vec::new());
    while !items.is_empty() {
        let (size, result) = up_to(&mut limit, items.len(), |size| write(&items[..size])).await?;
        results.push(result);
        items = &items[size..];
    }
    Ok(results)
}

/// Makes one write of at most `most` items. Returns the size that has succeeded, and the result.
pub(super) async fn up_to<T, F>(
    limit: &mut BatchLimit,
    most: usize,
    write: impl Fn(usize) -> F,
) -> Result<(usize, T), StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let mut waits = 0;
    loop {
        let (size, began) = (limit.of(most), Instant::now());
        match write(size).await {
            Err(error) if error.timed_out && limit.shrink(size, began.elapsed()) => waits = LOCK_WAITS,
            Err(error) if error.class == ErrorClass::Retry && waits > 0 => waits -= 1,
            result => {
                limit.written(size, began.elapsed());
                return Ok((size, result?));
            }
        }
    }
}

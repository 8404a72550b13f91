//! Buckets in the memory of one process.

use std::{
    hash::RandomState,
    sync::{Mutex, PoisonError},
};

use hashlink::LruCache;
use tokio::time::Instant;

use super::{Bucket, Limit, Taken};

const CAPACITY: usize = 20_000;

/// The most recently used buckets of one limit. An evicted bucket is full when it is used again.
pub(super) struct LocalBuckets {
    begun: Instant,
    // Clients choose the keys, so the hasher is the one that resists collisions.
    buckets: Mutex<LruCache<String, Bucket, RandomState>>,
}

impl LocalBuckets {
    pub(super) fn new() -> Self {
        Self {
            begun: Instant::now(),
            buckets: Mutex::new(LruCache::with_hasher(CAPACITY, RandomState::new())),
        }
    }

    pub(super) fn take(&self, key: &str, limit: Limit) -> Taken {
        let mut buckets = self.buckets.lock().unwrap_or_else(PoisonError::into_inner);
        let now = self.begun.elapsed().as_micros() as u64;
        let (key, bucket) =
            buckets.remove_entry(key).unwrap_or_else(|| (key.to_owned(), Bucket::full(limit, now)));
        let (bucket, taken) = bucket.take(limit, now);
        buckets.insert(key, bucket);
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_buckets_is_bounded_and_those_in_use_stay() {
        let (local, limit) = (LocalBuckets::new(), Limit::per_day(1));
        assert!(local.take("mine", limit).allowed);
        for stranger in 0..3 * CAPACITY {
            local.take(&stranger.to_string(), limit);
            if stranger % 1_000 == 0 {
                assert!(!local.take("mine", limit).allowed, "after {stranger}");
            }
        }
        assert_eq!(local.buckets.lock().unwrap().len(), CAPACITY);
    }
}

//! The end offsets of partitions that the client does not fetch. It learns them from fetches only.

use std::{collections::HashMap, sync::Mutex, time::Duration};

use rdkafka::{Offset, TopicPartitionList, consumer::Consumer};

use super::{Client, Place, lock, offsets_of};

const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Ends(Mutex<HashMap<Place, i64>>);

impl Ends {
    /// Replaces the partitions to ask about, and returns what is known of them.
    pub(super) fn watch(&self, places: impl Iterator<Item = Place>) -> HashMap<Place, i64> {
        let mut ends = lock(&self.0);
        let watched = places.map(|place| (place.clone(), ends.get(&place).copied().unwrap_or(-1))).collect();
        *ends = watched;
        ends.clone()
    }

    /// Asks the brokers. After a failure, the former answers stay.
    pub(crate) fn refresh(&self, client: &Client) {
        let mut list = TopicPartitionList::new();
        for (topic, partition) in lock(&self.0).keys() {
            let _ = list.add_partition_offset(topic, *partition, Offset::End);
        }
        if list.count() > 0
            && let Ok(found) = client.offsets_for_times(list, TIMEOUT)
        {
            lock(&self.0).extend(offsets_of(&found));
        }
    }
}

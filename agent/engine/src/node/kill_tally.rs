//! Passes OOM kills from the tasks to the usage history. The history cannot sample them, because a
//! kill may end the container and remove its cgroup.

use std::collections::BTreeMap;

use shoal_lock::Mutex;
use shoal_proto::v1::{OomKills, UsagePoint};

/// The kills that the history has not recorded yet, by service ID.
#[derive(Debug, Default)]
pub(crate) struct KillTally(Mutex<BTreeMap<String, UsagePoint>>);

impl KillTally {
    /// Counts the last `added` of the `kills` in a task of the service `service_id`.
    pub(crate) fn add(&self, service_id: &str, kills: OomKills, added: u32) {
        // A kill at the limit proves a peak, which is usually too short for a sample.
        let peak = if kills.reached_limit { kills.memory_limit_bytes } else { 0 };
        self.0.lock().entry(service_id.to_owned()).or_default().add_activity(&UsagePoint {
            oom_kills: added,
            peak_memory_bytes: peak,
            memory_limit_bytes: kills.memory_limit_bytes,
            ..UsagePoint::default()
        });
    }

    /// Removes and returns the kills, with the peak memory that they prove.
    pub(crate) fn take(&self) -> BTreeMap<String, UsagePoint> {
        std::mem::take(&mut *self.0.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_kill_at_the_limit_is_a_peak() {
        for (reached_limit, peak) in [(true, 16 << 20), (false, 0)] {
            let tally = KillTally::default();
            let kills =
                OomKills { memory_limit_bytes: 16 << 20, reached_limit, ..OomKills::default() };
            tally.add("web", kills, 1);
            tally.add("web", kills, 2);

            let point = tally.take().remove("web").unwrap();
            assert_eq!((point.oom_kills, point.peak_memory_bytes), (3, peak));
            assert!(tally.take().is_empty());
        }
    }
}

//! Records the OOM kills of standalone containers, and reports them to the managers for their alert.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::abs_diff;
use shoal_proto::v1::{ContainerRecord, OomKills};
use shoal_spawn::sync::Modify as _;

use super::{StandaloneContainer, StandaloneContainers};
use crate::container::oom;

/// Shortest interval between two reports of a container's kills, each of which is a Raft write. A
/// repeated report only extends the alert.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

impl StandaloneContainers {
    /// Records the kills that a running container survives.
    pub(super) async fn watch_oom_kills(&self, container: &StandaloneContainer) -> Infallible {
        let record = |kills| {
            self.change_state(container, |state| {
                state.oom_killed = true;
                state.oom_kills = Some(kills);
            });
        };
        let state = container.state();
        oom::watch(self.node(), &container.id, state.pid, state.oom_kills, record).await
    }

    /// Adds the container's recent kills, if it has any, to the node's warnings.
    pub(super) fn report_oom_kills(&self, record: &ContainerRecord) {
        let Some(kills) = record.state.as_ref().and_then(|state| state.oom_kills) else { return };
        let name = &record.config().name;
        let now = SystemTime::now();
        self.node().warnings.modify_if(|warnings| add(&mut warnings.oom_kills, name, kills, now));
    }
}

/// Adds the kills of the container `name` to `reported`. Returns whether that has changed it.
fn add(
    reported: &mut BTreeMap<String, OomKills>,
    name: &str,
    kills: OomKills,
    now: SystemTime,
) -> bool {
    let is_due = if let Some(known) = reported.get(name) {
        abs_diff(known.last_time(), kills.last_time()) >= REPORT_INTERVAL
    } else {
        let recent = reported.values().filter(|known| known.is_recent(now));
        recent.count() < OomKills::MAX_REPORTED_CONTAINERS
    };
    if !is_due || !kills.is_recent(now) {
        return false;
    }

    reported.retain(|_, known| known.is_recent(now));
    reported.insert(name.to_owned(), kills);
    true
}

#[cfg(test)]
mod tests {
    use shoal_proto::api::time::timestamp;

    use super::*;

    #[test]
    fn reports_are_limited_in_rate_and_number() {
        let mut reported = BTreeMap::new();
        let mut kill = |name: &str, seconds| {
            let now = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            let kills = OomKills { count: 1, last_at: Some(timestamp(now)), ..OomKills::default() };
            add(&mut reported, name, kills, now)
        };

        assert_eq!((0..180).filter(|seconds| kill("loop", *seconds)).count(), 3);
        assert_eq!((0..50).filter(|number| kill(&format!("job-{number}"), 200)).count(), 9);
        assert!(kill("later", 800));
        assert_eq!(Vec::from_iter(reported.keys()), ["later"]);
    }
}

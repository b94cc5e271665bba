//! Recent health check results per container. Kept only in memory to avoid a disk write per check.

use std::collections::{BTreeMap, VecDeque};

use shoal_lock::Mutex;
use shoal_proto::v1::HealthResult;

/// Number of results kept per container, as in Docker.
const MAX_RESULTS: usize = 5;

#[derive(Default)]
pub(crate) struct HealthResults {
    containers: Mutex<BTreeMap<String, HealthHistory>>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct HealthHistory {
    /// Recent results, oldest first.
    pub(crate) last: VecDeque<HealthResult>,
    /// Number of consecutive failures.
    pub(crate) failing: u32,
}

impl HealthResults {
    pub(crate) fn add(&self, container: &str, result: HealthResult) {
        let mut containers = self.containers.lock();
        let results = containers.entry(container.to_owned()).or_default();
        results.failing = if result.exit_code == 0 { 0 } else { results.failing + 1 };
        results.last.push_back(result);
        let too_many = results.last.len().saturating_sub(MAX_RESULTS);
        results.last.drain(..too_many);
    }

    pub(crate) fn get(&self, container: &str) -> HealthHistory {
        self.containers.lock().get(container).cloned().unwrap_or_default()
    }

    /// Discards a container's results when it restarts or is removed.
    pub(crate) fn remove(&self, container: &str) {
        self.containers.lock().remove(container);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_last_five_and_counts_consecutive_failures() {
        let checks = HealthResults::default();
        for exit_code in [0, 1, 0, 2, 3, 4, 5, 6] {
            checks.add("web", HealthResult { exit_code, ..HealthResult::default() });
        }
        let results = checks.get("web");
        let codes: Vec<i32> = results.last.iter().map(|result| result.exit_code).collect();
        assert_eq!((codes, results.failing), (vec![2, 3, 4, 5, 6], 5));
        checks.add("web", HealthResult::default());
        assert_eq!(checks.get("web").failing, 0);
        checks.remove("web");
        assert!(checks.get("web").last.is_empty());
    }
}

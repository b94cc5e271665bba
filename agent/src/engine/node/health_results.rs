//! What the last health checks of each container have said. In memory alone: a disk is not written to for each check.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use shoal_proto::v1::HealthResult;

/// Docker's number.
const KEPT: usize = 5;

#[derive(Default)]
pub(crate) struct Checks {
    containers: Mutex<BTreeMap<String, Results>>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Results {
    /// The oldest first.
    pub(crate) last: VecDeque<HealthResult>,
    /// So many have failed since one that has not.
    pub(crate) failing: u32,
}

impl Checks {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Results>> {
        self.containers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, container: &str, result: HealthResult) {
        let mut containers = self.lock();
        let results = containers.entry(container.to_owned()).or_default();
        results.failing = if result.exit_code == 0 { 0 } else { results.failing + 1 };
        results.last.push_back(result);
        let too_many = results.last.len().saturating_sub(KEPT);
        results.last.drain(..too_many);
    }

    pub(crate) fn of(&self, container: &str) -> Results {
        self.lock().get(container).cloned().unwrap_or_default()
    }

    /// It starts anew, or is gone.
    pub(crate) fn forget(&self, container: &str) {
        self.lock().remove(container);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_five_are_kept_and_failures_in_a_row_counted() {
        let checks = Checks::default();
        for exit_code in [0, 1, 0, 2, 3, 4, 5, 6] {
            checks.add("web", HealthResult { exit_code, ..HealthResult::default() });
        }
        let results = checks.of("web");
        let codes: Vec<i32> = results.last.iter().map(|result| result.exit_code).collect();
        assert_eq!((codes, results.failing), (vec![2, 3, 4, 5, 6], 5));
        checks.add("web", HealthResult::default());
        assert_eq!(checks.of("web").failing, 0);
        checks.forget("web");
        assert!(checks.of("web").last.is_empty());
    }
}

//! Tells the reload of a firewall from the deletion of rules.
//!
//! `ufw reload` and a restart of firewalld remove the rules and add them again, in many
//! transactions. A copy of any state in between would open closed ports, or close open ones, until
//! the next check. A smaller ruleset is therefore copied only once it has stopped changing.

use std::time::Duration;

use tokio::time::Instant;

/// Time for which a smaller ruleset must stay the same.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// Maximum wait on a host whose rules never stop changing.
const MAX_WAIT: Duration = Duration::from_secs(20);

/// A state of the host's input rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Revision {
    pub(super) rule_count: usize,
    pub(super) generation: Option<u32>,
}

#[derive(Default)]
pub(super) struct ReloadDetector(Option<Wait>);

struct Wait {
    began: Instant,
    latest: Revision,
    changed: Instant,
}

impl ReloadDetector {
    /// Returns whether `found` may be the middle of a reload of `copied_count` rules.
    pub(super) fn may_be_reloading(
        &mut self,
        copied_count: usize,
        found: Revision,
        now: Instant,
    ) -> bool {
        let mut wait = self.0.take().unwrap_or(Wait { began: now, latest: found, changed: now });
        if wait.latest != found {
            wait = Wait { latest: found, changed: now, ..wait };
        }

        let has_settled = now - wait.changed >= SETTLE_TIME || now - wait.began >= MAX_WAIT;
        self.0 = (found.rule_count < copied_count && !has_settled).then_some(wait);
        self.0.is_some()
    }

    pub(super) fn reset(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first second at which one of `counts` may replace a copy of 10 rules.
    fn first_copy(counts: impl IntoIterator<Item = usize>) -> Option<usize> {
        let (mut detector, start) = (ReloadDetector::default(), Instant::now());
        (0..).zip(counts).position(|(second, rule_count)| {
            let found = Revision { rule_count, generation: None };
            !detector.may_be_reloading(10, found, start + Duration::from_secs(second))
        })
    }

    #[test]
    fn only_a_smaller_ruleset_waits_until_it_has_settled() {
        assert_eq!(first_copy([11]), Some(0));
        assert_eq!(first_copy([4, 0, 0, 0, 7, 10]), Some(5));
        assert_eq!(first_copy([9; 9]), Some(3));
        assert_eq!(first_copy((0..60).map(|second| second % 2)), Some(20));
    }
}

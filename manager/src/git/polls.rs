//! Decides when to poll each remote. All times are uptimes, and a new leader starts over.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::backoff::doubled;

use super::GitRemote;

/// Number of running polls at which scheduled polls wait.
const MAX_SCHEDULED: usize = 4;
/// Number of running polls at which requested polls wait too.
const MAX_RUNNING: usize = 8;
/// Minimum time between the requested polls of a remote, which bounds the cost of replayed webhooks.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);
/// Time over which a new leader spreads its first polls. They make up for any lost webhook.
const FIRST_POLL_PERIOD: Duration = Duration::from_secs(10);
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(5);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);

/// The combined needs of the sources that share a remote.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Demand {
    /// The shortest of their poll intervals.
    pub(super) interval: Option<Duration>,
    /// Whether a source has changed since its last poll.
    pub(super) is_changed: bool,
    /// Whether a webhook has just arrived.
    pub(super) is_notified: bool,
}

/// The timers of all remotes.
#[derive(Default)]
pub(super) struct Polls(BTreeMap<GitRemote, Timer>);

#[derive(Default)]
struct Timer {
    /// The end of the last poll, or when the remote became known.
    since: Duration,
    has_polled: bool,
    is_running: bool,
    /// Whether a webhook has arrived since the last poll started.
    is_notified: bool,
    next_request_at: Duration,
    failures: u32,
    /// A random number below 1000.
    jitter: u32,
}

impl Timer {
    /// Returns when the next regular poll or retry is due, or `None` if there is none.
    fn scheduled_at(&self, interval: Option<Duration>) -> Option<Duration> {
        let limit = interval.unwrap_or(MAX_RETRY_DELAY);
        if !self.has_polled {
            return Some(self.since + limit.min(FIRST_POLL_PERIOD) * self.jitter / 1000);
        }

        let delay = match self.failures.checked_sub(1) {
            None => interval?,
            // Retries back off exponentially, up to five poll intervals.
            Some(earlier) => {
                doubled(limit.min(FIRST_RETRY_DELAY), earlier, MAX_RETRY_DELAY.min(limit * 5))
            }
        };
        // The jitter shortens the delay by up to 10%.
        Some(self.since + delay - delay * self.jitter / 10_000)
    }
}

impl Polls {
    /// Returns the remotes to poll now, and when the next poll is due. A poll that waits for a running
    /// poll needs no timer.
    pub(super) fn start(
        &mut self,
        demands: &BTreeMap<GitRemote, Demand>,
        now: Duration,
        mut random: impl FnMut() -> u128,
    ) -> (Vec<GitRemote>, Option<Duration>) {
        self.0.retain(|remote, timer| timer.is_running || demands.contains_key(remote));
        for (remote, demand) in demands {
            let new = || Timer { since: now, jitter: (random() % 1000) as u32, ..Timer::default() };
            self.0.entry(remote.clone()).or_insert_with(new).is_notified |= demand.is_notified;
        }

        let running = self.0.values().filter(|timer| timer.is_running).count();
        let idle = self.0.iter_mut().filter(|(_, timer)| !timer.is_running);
        let queue = idle.filter_map(|(remote, timer)| {
            let demand = demands.get(remote)?;
            Some(match demand.is_changed || timer.is_notified {
                true => (true, timer.next_request_at, remote, timer),
                false => (false, timer.scheduled_at(demand.interval)?, remote, timer),
            })
        });
        let mut queue: Vec<_> = queue.collect();
        // Requested polls go first, and then the earliest.
        queue.sort_by_key(|(is_requested, at, ..)| (!*is_requested, *at));
        let next = queue.iter().map(|(_, at, ..)| *at).filter(|at| *at > now).min();

        let mut started = Vec::new();
        for (is_requested, at, remote, timer) in queue {
            let limit = if is_requested { MAX_RUNNING } else { MAX_SCHEDULED };
            if at <= now && running + started.len() < limit {
                timer.is_running = true;
                timer.is_notified = false;
                if is_requested {
                    timer.next_request_at = now + REQUEST_INTERVAL;
                }
                started.push(remote.clone());
            }
        }
        (started, next)
    }

    /// Records the end of a poll.
    pub(super) fn finish(&mut self, remote: &GitRemote, has_succeeded: bool, now: Duration) {
        if let Some(timer) = self.0.get_mut(remote) {
            timer.is_running = false;
            timer.has_polled = true;
            timer.since = now;
            timer.failures = if has_succeeded { 0 } else { timer.failures.saturating_add(1) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Option<Duration> = Some(Duration::from_secs(60));

    fn remote(number: usize) -> GitRemote {
        GitRemote { url: number.to_string(), ..GitRemote::default() }
    }

    #[test]
    fn webhooks_during_a_poll_cause_one_more_poll() {
        let demands = |is_notified| [(remote(0), Demand { is_notified, ..Demand::default() })];
        let (mut polls, now) = (Polls::default(), Duration::ZERO);
        let started = [(); 3].map(|()| polls.start(&demands(true).into(), now, || 0).0.len());
        assert_eq!(started, [1, 0, 0]);
        polls.finish(&remote(0), true, now);
        let quiet = demands(false).into();
        assert_eq!(polls.start(&quiet, now, || 0).1, Some(REQUEST_INTERVAL));
        assert_eq!(polls.start(&quiet, REQUEST_INTERVAL, || 0).0.len(), 1);
        polls.finish(&remote(0), true, REQUEST_INTERVAL);
        assert!(polls.start(&quiet, MAX_RETRY_DELAY, || 0) == (Vec::new(), None));
    }

    #[test]
    fn hanging_polls_leave_room_for_requests() {
        let demand = Demand { interval: MINUTE, ..Demand::default() };
        let mut demands: BTreeMap<_, _> = (0..100).map(|number| (remote(number), demand)).collect();
        let mut polls = Polls::default();
        assert_eq!(polls.start(&demands, Duration::ZERO, || 0).0.len(), MAX_SCHEDULED);
        demands.insert(remote(99), Demand { is_changed: true, ..demand });
        assert!(polls.start(&demands, Duration::ZERO, || 0).0 == [remote(99)]);
    }

    #[test]
    fn failures_back_off_to_a_limit() {
        let delays = [0, 1, 2, 3, u32::MAX].map(|failures| {
            let timer = Timer { has_polled: true, failures, ..Timer::default() };
            timer.scheduled_at(MINUTE).unwrap().as_secs()
        });
        assert_eq!(delays, [60, 5, 10, 20, 300]);
    }
}

//! Detects that restic makes no progress.
//!
//! restic waits indefinitely for a server that stops answering, and retries a failing request for up
//! to 15 minutes. Its own progress reports count the data that it has read, not sent, and most
//! commands have none. The watchdog therefore uses the kernel's counters, and restic's retry log.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::helper::Activity;

/// Activity below both of these amounts may be that of timers, such as the renewal of a lock.
const MIN_BYTES: u64 = 8 << 10;
const MIN_CPU: Duration = Duration::from_secs(2);
/// The text that follows a request's name in restic's log.
const RETRY: &str = " returned error, retrying after ";
/// How long one request may keep failing. restic's delay before the next attempt adds to this.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of failed requests to remember.
const MAX_REQUESTS: usize = 1024;

/// Watches one run of restic. All times are relative to its start.
#[derive(Default)]
pub(super) struct Watchdog {
    /// The time and the counters of the last progress.
    progress: (Duration, Activity),
    /// When each request first failed.
    failures: BTreeMap<String, Duration>,
}

impl Watchdog {
    /// Returns the time since the last progress. Unknown activity counts as progress.
    pub(super) fn idle_time(&mut self, now: Duration, activity: Option<Activity>) -> Duration {
        let (_, last) = self.progress;
        let has_progressed = activity
            .is_none_or(|new| new.bytes >= last.bytes + MIN_BYTES || new.cpu >= last.cpu + MIN_CPU);
        if has_progressed {
            self.progress = (now, activity.unwrap_or(last));
        }

        let (progressed_at, _) = self.progress;
        now - progressed_at
    }

    /// Reads new error output. Returns whether a request has been failing for too long. Repeated
    /// requests, for example uploads to a full server, look like progress otherwise.
    pub(super) fn is_refused(&mut self, now: Duration, stderr: &str) -> bool {
        if self.failures.len() > MAX_REQUESTS {
            self.failures.clear();
        }
        let failed = stderr.lines().filter_map(|line| line.split_once(RETRY));
        let mut since =
            failed.map(|(request, _)| *self.failures.entry(request.to_owned()).or_insert(now));
        since.any(|since| now - since >= RETRY_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_transfers_and_computation_are_progress() {
        let mut watchdog = Watchdog::default();
        let mut idle = |now, bytes, cpu| {
            let activity = Activity { bytes, cpu: Duration::from_secs(cpu) };
            watchdog.idle_time(Duration::from_secs(now), Some(activity)).as_secs()
        };
        assert_eq!(idle(10, 5000, 0), 10);
        assert_eq!(idle(20, 10_000, 0), 0);
        assert_eq!(idle(30, 10_000, 5), 0);
        assert_eq!(idle(130, 11_000, 5), 100);
    }

    #[test]
    fn only_repeated_failures_of_one_request_end_the_run() {
        let mut watchdog = Watchdog::default();
        let mut fails = |now, pack: &str| {
            let line = format!("Save(<data/{pack}>){RETRY}1s: storage is full\n");
            watchdog.is_refused(Duration::from_secs(now), &line)
        };
        assert!(!fails(0, "a") && !fails(100, "b") && !fails(110, "b"));
        assert!(fails(150, "b"));
    }
}

//! Decides from the outcomes of a route's requests whether the route fails.

use std::collections::VecDeque;
use std::time::Duration;

use shoal_proto::v1::RouteFailure;
use tokio::time::Instant;

use crate::backend_tls::TlsFailure;
use crate::proxy::Outcomes;

/// Minimum number of failed requests of a failing route.
const MIN_FAILURES: u64 = 3;
/// Percentage of failed requests at which a route starts failing. It recovers below half of it.
const FAILURE_PERCENT: u64 = 20;
/// The percentage covers this period, or as much more as it takes to cover [`WINDOW_REQUESTS`].
const WINDOW: Duration = Duration::from_secs(30);
const WINDOW_REQUESTS: u64 = 10;
/// A route also recovers after this time without a failure, given [`RECOVERY_REQUESTS`].
const RECOVERY_PERIOD: Duration = Duration::from_secs(15);
const RECOVERY_REQUESTS: u64 = 5;
/// How long a failure counts as recent. It spans the gaps of a monitor that checks every minute,
/// and is shorter than the alert's grace period, so that one burst of errors raises no alert.
const RECENT_PERIOD: Duration = Duration::from_secs(62);
/// Time without requests after which failures are discarded.
const IDLE_TIMEOUT: Duration = Duration::from_secs(900);
/// How long all requests must go without a response before the route fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

// Indexes into `RouteHealth::errors`. The first two also index the outcomes of a poll.
const READS: usize = 0;
const WRITES: usize = 1;
const AUTH_CHECKS: usize = 2;

#[derive(Default)]
pub(super) struct RouteHealth {
    /// Whether the target expects TLS, if it has been probed.
    pub(super) expects_tls: Option<bool>,
    /// Reads and writes are judged separately, because working reads would hide failing writes.
    /// The third entry is for the requests to the auth service.
    errors: [Option<Errors>; 3],
    stall: Option<Stall>,
}

/// A period in which requests arrive and no task responds. Most clients give up before the proxy
/// does, so their requests have no outcome.
struct Stall {
    first_request: Instant,
    last_request: Instant,
    requests: u64,
    failure: RouteFailure,
}

/// The requests since a route began to have errors.
struct Errors {
    samples: VecDeque<Sample>,
    last_failure: Instant,
    successes_since: u64,
    /// Set while the errors exceed the threshold.
    failure: Option<RouteFailure>,
}

/// The numbers of failed and of all requests in one poll.
struct Sample {
    time: Instant,
    failed: u64,
    total: u64,
}

impl RouteHealth {
    /// Returns whether the responses look like those of a TLS server to plain HTTP.
    pub(super) fn needs_tls_probe(&self, new: &[Outcomes; 2]) -> bool {
        self.expects_tls.is_none()
            && new.iter().all(|outcomes| outcomes.served == 0)
            && new.iter().any(|outcomes| outcomes.bad_requests + outcomes.invalid_responses > 0)
    }

    /// Adds the outcomes of the reads and of the writes since the previous call.
    pub(super) fn record(&mut self, new: &[Outcomes; 2], now: Instant) {
        let all = new[READS].zip(&new[WRITES], |reads, writes| reads + writes);
        if all.served > 0 {
            self.expects_tls = Some(false);
        }

        self.stall.take_if(|stall| now - stall.last_request >= IDLE_TIMEOUT);
        // Count only reads as waiting, because a write may be waiting for its own client's upload.
        let waiting = new[READS].started.max(all.connect_failures);
        let responses = all.served + all.bad_requests + all.server_errors + all.invalid_responses;
        if responses + all.tls_failures.iter().sum::<u64>() > 0 {
            self.stall = None;
        } else if waiting > 0 {
            let failure = RouteFailure::Timeout;
            let first = Stall { first_request: now, last_request: now, requests: 0, failure };
            let stall = self.stall.get_or_insert(first);
            stall.last_request = now;
            stall.requests += waiting;
            if all.connect_failures > 0 {
                stall.failure = RouteFailure::Unreachable;
            }
        }

        self.record_errors(READS, &new[READS], RouteFailure::ServerErrors, now);
        self.record_errors(WRITES, &new[WRITES], RouteFailure::WriteErrors, now);
        let checks = all.auth_decisions + all.auth_failures;
        self.add_sample(AUTH_CHECKS, all.auth_failures, checks, RouteFailure::AuthUnavailable, now);
    }

    /// Adds a sample for reads or writes. Its cause is the kind of error that makes up more than
    /// half of the failures, or else `of_5xx`.
    fn record_errors(&mut self, class: usize, new: &Outcomes, of_5xx: RouteFailure, now: Instant) {
        let (failed_handshakes, of_tls) =
            new.tls_failures.into_iter().zip(TlsFailure::REPORTED).max().unwrap_or_default();
        let failed = new.server_errors + new.invalid_responses + new.timeouts + failed_handshakes;
        let total = failed + new.bad_requests + new.served;
        let (failed, failure) = match self.expects_tls {
            Some(true) => (total, RouteFailure::TlsBackend),
            _ if 2 * failed_handshakes > failed => (failed, of_tls),
            _ if 2 * new.invalid_responses > failed => (failed, RouteFailure::InvalidResponse),
            _ if 2 * new.timeouts > failed => (failed, RouteFailure::Timeout),
            _ => (failed, of_5xx),
        };
        self.add_sample(class, failed, total, failure, now);
    }

    fn add_sample(
        &mut self,
        class: usize,
        failed: u64,
        total: u64,
        failure: RouteFailure,
        now: Instant,
    ) {
        let errors = &mut self.errors[class];
        if failed > 0 && errors.is_none() {
            let samples = VecDeque::new();
            *errors =
                Some(Errors { samples, last_failure: now, successes_since: 0, failure: None });
        }
        if let Some(errors) = errors.as_mut().filter(|_| total > 0) {
            errors.add(failed, total, failure, now);
        }
        errors.take_if(|errors| errors.have_ended(now));
    }

    /// Returns how the route fails, and whether a request has failed recently.
    pub(super) fn failure(&self, now: Instant) -> Option<(RouteFailure, bool)> {
        if self.expects_tls == Some(true) {
            return Some((RouteFailure::TlsBackend, true));
        }
        let stall = self.stall.iter().filter(|stall| {
            stall.requests >= MIN_FAILURES && now - stall.first_request >= STALL_TIMEOUT
        });
        let errors = self.errors.iter().flatten();
        errors
            .filter_map(|errors| Some((errors.failure?, errors.last_failure)))
            .chain(stall.map(|stall| (stall.failure, stall.last_request)))
            .map(|(failure, at)| (failure, now - at < RECENT_PERIOD))
            // Prefer a recent failure.
            .min_by_key(|(failure, is_recent)| (!is_recent, *failure))
    }
}

impl Errors {
    fn add(&mut self, failed: u64, total: u64, failure: RouteFailure, now: Instant) {
        self.samples.push_back(Sample { time: now, failed, total });
        // Drop old samples as long as the others cover enough requests.
        while now - self.samples[0].time >= WINDOW && self.sum_from(1).1 >= WINDOW_REQUESTS {
            self.samples.pop_front();
        }

        self.successes_since += total;
        if failed > 0 {
            self.last_failure = now;
            self.successes_since = 0;
        }

        let (failures, requests) = self.sum_from(0);
        let percent = if self.failure.is_some() { FAILURE_PERCENT / 2 } else { FAILURE_PERCENT };
        if 100 * failures < percent * requests {
            self.failure = None;
        } else if failed > 0 && failures >= MIN_FAILURES {
            self.failure = Some(failure);
        }
    }

    /// Returns the numbers of failed and of all requests in the samples from `index` on.
    fn sum_from(&self, index: usize) -> (u64, u64) {
        self.samples
            .range(index..)
            .fold((0, 0), |(failed, total), sample| (failed + sample.failed, total + sample.total))
    }

    /// Returns whether the route has recovered. The more requests have succeeded, the sooner it
    /// does.
    fn have_ended(&self, now: Instant) -> bool {
        let period = match self.successes_since {
            0 => IDLE_TIMEOUT,
            1..RECOVERY_REQUESTS => RECENT_PERIOD,
            _ => RECOVERY_PERIOD,
        };
        now - self.last_failure >= period
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Fixture(RouteHealth, Instant);

    impl Fixture {
        fn new() -> Self {
            Self(RouteHealth::default(), Instant::now())
        }

        /// Records the same outcomes every five seconds.
        fn run(&mut self, seconds: u64, new: [Outcomes; 2]) -> Option<(RouteFailure, bool)> {
            for _ in 0..seconds / 5 {
                self.1 += Duration::from_secs(5);
                self.0.record(&new, self.1);
            }
            self.0.failure(self.1)
        }
    }

    fn responses(served: u64, server_errors: u64) -> Outcomes {
        Outcomes { started: served + server_errors, served, server_errors, ..Outcomes::default() }
    }

    #[test]
    fn writes_fail_among_working_reads_until_a_write_succeeds() {
        let (mut route, reads) = (Fixture::new(), responses(1000, 5));
        assert_eq!(route.run(600, [reads, responses(4, 0)]), None);
        assert_eq!(route.run(5, [reads, responses(1, 3)]), Some((RouteFailure::WriteErrors, true)));
        let idle = route.run(300, [reads, responses(0, 0)]);
        assert_eq!(idle, Some((RouteFailure::WriteErrors, false)));
        assert_eq!(route.run(5, [reads, responses(1, 0)]), None);
    }

    #[test]
    fn forward_auth_fails_until_the_auth_service_decides_again() {
        let (mut route, none) = (Fixture::new(), Outcomes::default());
        let failed = route.run(5, [Outcomes { auth_failures: 3, ..none }, none]);
        assert_eq!(failed, Some((RouteFailure::AuthUnavailable, true)));
        assert_eq!(route.run(15, [Outcomes { auth_decisions: 3, ..none }, none]), None);
    }

    #[test]
    fn busy_route_fails_and_recovers_within_seconds() {
        let mut route = Fixture::new();
        assert_eq!(route.run(600, [responses(99, 1); 2]), None);
        assert_eq!(route.run(10, [responses(0, 100); 2]), Some((RouteFailure::ServerErrors, true)));
        assert_eq!(route.run(15, [responses(100, 0); 2]), None);
    }

    #[test]
    fn one_failed_request_per_minute_keeps_a_route_failing() {
        let mut route = Fixture::new();
        for minute in 1..=20 {
            route.run(5, [responses(0, 1), responses(0, 0)]);
            let expected = (minute >= 3).then_some((RouteFailure::ServerErrors, true));
            assert_eq!(route.run(55, Default::default()), expected);
        }
        assert_eq!(route.run(900, Default::default()), None);
    }

    #[test]
    fn hung_task_fails_the_route_but_slow_uploads_do_not() {
        let (mut route, none) = (Fixture::new(), Outcomes::default());
        let waiting = Outcomes { started: 1, ..none };
        assert_eq!(route.run(60, [none, waiting]), None);
        assert_eq!(route.run(15, [waiting, none]), Some((RouteFailure::Timeout, true)));
        assert_eq!(route.run(5, [responses(1, 0), none]), None);
    }

    #[test]
    fn status_400_is_a_failure_only_from_a_tls_server() {
        let (mut route, new) =
            (Fixture::new(), [Outcomes { bad_requests: 3, ..responses(0, 0) }; 2]);
        assert!(route.0.needs_tls_probe(&new));
        assert_eq!(route.run(60, new), None);
        route.0.expects_tls = Some(true);
        assert_eq!(route.run(5, new), Some((RouteFailure::TlsBackend, true)));
    }
}

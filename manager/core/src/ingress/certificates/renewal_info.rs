//! Moves a renewal into the window that the CA suggests (RFC 9773). That is how a CA announces that
//! it revokes a certificate.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::stable_hash;
use shoal_proto::v1::RouteTls;

use crate::clock_random::Context;
use crate::store::{Certificate, Changes, Store};

/// Bounds of the time between two checks of one host. Let's Encrypt asks for two checks a day.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(60);
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(12 * 3600);
const DEFAULT_CHECK_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// A CA's answer about one certificate. The default is that of a CA without renewal information.
#[derive(Debug, Clone, Default)]
pub struct Suggestion {
    /// When to renew.
    pub window: Option<Range<SystemTime>>,
    /// When to ask again.
    pub retry_after: Option<Duration>,
}

impl Suggestion {
    /// Returns the time until the next check.
    #[must_use]
    pub fn check_interval(&self) -> Duration {
        let interval = self.retry_after.unwrap_or(DEFAULT_CHECK_INTERVAL);
        interval.clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL)
    }
}

/// Returns the chain of a record whose renewal the CA may move. A renewal that is due or has failed
/// keeps its time.
#[must_use]
pub fn movable_chain(record: &Certificate, now: SystemTime) -> Option<&str> {
    let status = &record.status;
    let is_planned = status.failures == 0
        && status.next_attempt.as_ref().is_some_and(|at| system_time(at) > now);
    let is_movable = is_planned && !record.unused && status.tls() == RouteTls::Acme;
    record.pem.as_ref().filter(|_| is_movable).map(|pem| pem.chain.as_str())
}

/// Records that the certificate `chain` of `host` is renewed within `window`. Ignores a window that
/// is empty or begins after the expiry.
pub fn follow(
    store: &Store,
    (host, chain): (&str, &str),
    window: &Range<SystemTime>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let Some(old) = store.certificate_by_host(host) else { return };
    if movable_chain(old, context.now) != Some(chain) {
        return;
    }
    let expiry = old.status.not_after.as_ref().map_or(window.end, system_time);
    let length = window.end.min(expiry).duration_since(window.start).unwrap_or_default();
    if length.is_zero() {
        return;
    }

    // The hash spreads the renewals over the window, and gives every check the same result.
    let offset = Duration::from_secs(stable_hash(chain) % length.as_secs().max(1));
    let renew_at = Some(timestamp((window.start + offset).max(context.now)));
    if renew_at != old.status.next_attempt {
        let mut new = Certificate::clone(old);
        new.status.next_attempt = renew_at;
        changes.update(context, new);
    }
}

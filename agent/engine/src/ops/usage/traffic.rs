//! Derives request rates and latency percentiles from the ingress proxy's cumulative counters.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use shoal_ingress::proxy::{LATENCY_BUCKETS, RouteStats};
use shoal_proto::v1::RouteTraffic;

use super::rates::plausible;

/// Number of periodic readings to keep. The oldest is then 45 to 60 seconds old.
const MAX_READINGS: usize = 4;

/// The last few readings of the proxy's counters.
#[derive(Default)]
pub(super) struct RecentCounters(VecDeque<(Instant, Vec<RouteStats>)>);

impl RecentCounters {
    pub(super) fn push(&mut self, now: Instant, routes: Vec<RouteStats>) {
        if self.0.len() == MAX_READINGS {
            self.0.pop_front();
        }
        self.0.push_back((now, routes));
    }

    /// Returns the traffic between the oldest reading and `current`.
    pub(super) fn traffic(&self, now: Instant, current: &[RouteStats]) -> Vec<RouteTraffic> {
        let Some((then, before)) = self.0.front() else { return Vec::new() };
        let seconds = now.duration_since(*then).as_secs_f64();
        let before: BTreeMap<_, _> =
            before.iter().map(|route| ((&route.host, &route.path), route)).collect();
        let routes = current.iter();
        routes
            .map(|route| since(before.get(&(&route.host, &route.path)).copied(), route, seconds))
            .collect()
    }
}

fn since(before: Option<&RouteStats>, route: &RouteStats, seconds: f64) -> RouteTraffic {
    // A restarted proxy counts from zero again.
    let total = |stats: &RouteStats| stats.responses.iter().map(|count| *count as f64).sum::<f64>();
    let before = before.filter(|before| total(before) <= total(route));
    let responses = increase(before.map(|before| before.responses), route.responses);
    let rates = responses.map(|count| plausible(count as f64 / seconds));
    let [.., client_errors_per_second, server_errors_per_second] = rates;
    let latencies = increase(before.map(|before| before.latency_buckets), route.latency_buckets);

    RouteTraffic {
        host: route.host.clone(),
        path: route.path.clone(),
        service: route.service.clone(),
        requests_per_second: rates.iter().sum(),
        client_errors_per_second,
        server_errors_per_second,
        latency_buckets: latencies.to_vec(),
        ..RouteTraffic::default()
    }
}

fn increase<const N: usize>(before: Option<[u64; N]>, after: [u64; N]) -> [u64; N] {
    let before = before.unwrap_or([0; N]);
    std::array::from_fn(|index| after[index].saturating_sub(before[index]))
}

/// Adds one node's traffic to `total`.
pub fn add(total: &mut RouteTraffic, share: &RouteTraffic) {
    total.requests_per_second += plausible(share.requests_per_second);
    total.client_errors_per_second += plausible(share.client_errors_per_second);
    total.server_errors_per_second += plausible(share.server_errors_per_second);
    total.latency_buckets.resize(LATENCY_BUCKETS.len() + 1, 0);
    for (sum, count) in total.latency_buckets.iter_mut().zip(&share.latency_buckets) {
        *sum = sum.saturating_add(*count);
    }
}

/// Fills in the latency percentiles from the histogram.
pub fn with_percentiles(route: RouteTraffic) -> RouteTraffic {
    let [latency_p50_seconds, latency_p95_seconds, latency_p99_seconds] =
        [0.5, 0.95, 0.99].map(|fraction| quantile(&route.latency_buckets, fraction));
    RouteTraffic { latency_p50_seconds, latency_p95_seconds, latency_p99_seconds, ..route }
}

/// Estimates a quantile by linear interpolation within its bucket. The result is at most the
/// highest finite bound.
fn quantile(buckets: &[u64], fraction: f64) -> f64 {
    let counts = || buckets.iter().map(|count| *count as f64);
    let mut rank = fraction * counts().sum::<f64>();
    let mut lower = 0.0;
    for (count, upper) in counts().zip(LATENCY_BUCKETS) {
        if rank <= count {
            return lower + (upper - lower) * plausible(rank / count);
        }
        rank -= count;
        lower = upper;
    }
    lower
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_quantiles() {
        assert_eq!(quantile(&[0; 12], 0.5), 0.0);
        let buckets = [0, 0, 0, 0, 0, 0, 0, 8, 0, 0, 0, 8];
        assert_eq!((quantile(&buckets, 0.25), quantile(&buckets, 0.99)), (0.75, 10.0));
    }

    #[test]
    fn rates_survive_a_restart_of_the_proxy() {
        let stats = |responses| RouteStats { responses, ..RouteStats::default() };
        let before = stats([0, 100, 0, 0, 10]);
        let steady = since(Some(&before), &stats([0, 120, 0, 0, 20]), 10.0);
        assert_eq!((steady.requests_per_second, steady.server_errors_per_second), (3.0, 1.0));
        assert_eq!(since(Some(&before), &stats([0, 20, 0, 0, 0]), 10.0).requests_per_second, 2.0);
    }
}

//! Turns the ingress proxy's cumulative counters per route into new requests per service.

use std::collections::BTreeMap;

use prost::Message;
use shoal_ingress::proxy::RouteStats;
use shoal_proto::v1::RequestCounts;

/// Maximum time in seconds between two readings whose difference is recorded. All of it goes into
/// one interval, so the requests of a longer time would look like a spike.
const MAX_GAP: i64 = 120;

/// The last reading of the counters. It is saved with the history, because the proxy goes on
/// counting while the agent restarts.
#[derive(PartialEq, Message)]
pub(super) struct RouteTotals {
    /// Unix time in seconds.
    #[prost(int64, tag = "1")]
    time: i64,
    /// The counters by host and path.
    #[prost(btree_map = "string, message", tag = "2")]
    routes: BTreeMap<String, RequestCounts>,
}

impl RouteTotals {
    /// Replaces the reading, and returns the requests since the last one by service ID. Omits the
    /// services without requests.
    pub(super) fn advance(
        &mut self,
        time: i64,
        routes: &[RouteStats],
    ) -> BTreeMap<String, RequestCounts> {
        let previous = std::mem::replace(self, Self { time, routes: BTreeMap::new() });
        let is_continuous = time.saturating_sub(previous.time) <= MAX_GAP;

        let mut services = BTreeMap::<String, RequestCounts>::new();
        for route in routes {
            let key = format!("{} {}", route.host, route.path);
            let totals = totals(route);
            // A new route, or a restarted proxy, counts from zero.
            let added = previous.routes.get(&key).and_then(|before| increase(before, &totals));
            let added = added.as_ref().unwrap_or(&totals);
            if is_continuous && added.total > 0 {
                services.entry(route.service_id.clone()).or_default().add(added);
            }
            self.routes.insert(key, totals);
        }

        for counts in services.values_mut() {
            while counts.latency_buckets.pop_if(|count| *count == 0).is_some() {}
        }
        services
    }
}

fn totals(route: &RouteStats) -> RequestCounts {
    let [.., client_errors, server_errors] = route.responses;
    let total = route.responses.into_iter().fold(0, u64::saturating_add);
    let latency_buckets = route.latency_buckets.to_vec();
    RequestCounts { total, client_errors, server_errors, latency_buckets }
}

/// Returns the difference, or `None` if any counter has decreased.
fn increase(before: &RequestCounts, after: &RequestCounts) -> Option<RequestCounts> {
    let buckets = after.latency_buckets.iter().zip(&before.latency_buckets);
    let buckets = buckets.map(|(after, before)| after.checked_sub(*before));
    Some(RequestCounts {
        total: after.total.checked_sub(before.total)?,
        client_errors: after.client_errors.checked_sub(before.client_errors)?,
        server_errors: after.server_errors.checked_sub(before.server_errors)?,
        latency_buckets: buckets.collect::<Option<_>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(path: &str, served: u64, failed: u64) -> RouteStats {
        let mut latency_buckets = [0; 12];
        latency_buckets[1] = served + failed;
        RouteStats {
            path: path.to_owned(),
            service_id: "web".to_owned(),
            responses: [0, served, 0, 0, failed],
            latency_buckets,
            ..RouteStats::default()
        }
    }

    #[test]
    fn counts_each_request_once() {
        let mut totals = RouteTotals::default();
        for (case, time, routes, expected) in [
            ("first reading", 1000, vec![route("/", 500, 5)], None),
            ("new requests", 1015, vec![route("/", 510, 7)], Some((12, 2))),
            ("idle", 1030, vec![route("/", 510, 7)], None),
            ("new route", 1045, vec![route("/", 511, 7), route("/api", 3, 1)], Some((5, 1))),
            ("restarted proxy", 1060, vec![route("/", 600, 0)], Some((600, 0))),
            ("short restart of the agent", 1120, vec![route("/", 601, 1)], Some((2, 1))),
            ("long absence of the agent", 5000, vec![route("/", 9000, 1)], None),
            ("after the absence", 5015, vec![route("/", 9001, 1)], Some((1, 0))),
        ] {
            totals = RouteTotals::decode(totals.encode_to_vec().as_slice()).unwrap();
            let expected = expected.map(|(total, server_errors)| RequestCounts {
                total,
                client_errors: 0,
                server_errors,
                latency_buckets: vec![0, total],
            });
            assert_eq!(totals.advance(time, &routes).remove("web"), expected, "{case}");
        }
    }
}

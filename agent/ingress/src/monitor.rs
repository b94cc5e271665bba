//! Finds the routes whose requests fail, from the proxy's counters. Runs in the agent.

mod health;
mod task_probe;
mod tls_probe;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use shoal_proto::v1::FailingRoute;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use self::health::RouteHealth;
pub(crate) use self::task_probe::TaskProbe;
pub(crate) use self::tls_probe::expects_tls;
use crate::config::{IngressConfig, changed_values};
use crate::proxy::{Outcomes, RouteStats};

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The targets of the routes that have healthy tasks.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Targets {
    config: IngressConfig,
    /// Targets by host and path.
    routes: BTreeMap<(String, String), Target>,
}

/// Where a route sends its requests.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Target {
    port: u16,
    http2: bool,
    tls: Option<shoal_proto::v1::BackendTls>,
    /// The addresses of the healthy tasks. Never empty.
    addresses: Vec<IpAddr>,
}

impl Target {
    /// Returns whether what was observed about this target still applies to `new`.
    fn overlaps(&self, new: &Self) -> bool {
        (self.port, self.http2, &self.tls) == (new.port, new.http2, &new.tls)
            && self.addresses.iter().any(|address| new.addresses.contains(address))
    }
}

impl Targets {
    /// Catches up with `config`, and returns whether any service has changed.
    pub(crate) fn update(&mut self, config: &IngressConfig) -> bool {
        let old = std::mem::replace(&mut self.config, config.clone());
        let [before, after] = changed_values(&old.services, &config.services);
        for route in before.iter().flat_map(|service| &service.routes.routes) {
            self.routes.remove(&(route.host.clone(), route.path.clone()));
        }

        for service in after.iter().filter(|service| !service.tasks.is_empty()) {
            for route in &service.routes.routes {
                let Some(port) = route.target_port() else { continue };
                let addresses = service.tasks.iter().map(|backend| backend.address).collect();
                let target =
                    Target { port, http2: route.http2, tls: route.backend_tls.clone(), addresses };
                self.routes.insert((route.host.clone(), route.path.clone()), target);
            }
        }
        !before.is_empty() || !after.is_empty()
    }
}

struct MonitoredRoute {
    /// The target at the time of the last requests.
    target: Target,
    /// The last value of [`RouteStats::outcomes`].
    totals: [Outcomes; 2],
    health: RouteHealth,
}

impl MonitoredRoute {
    async fn update(&mut self, target: Target, totals: [Outcomes; 2]) {
        let old = std::mem::replace(&mut self.totals, totals);
        // The counters start at zero again if the proxy is restarted.
        let new = [0, 1].map(|at| totals[at].zip(&old[at], |new, old| new.saturating_sub(*old)));
        // The totals include the requests before the first poll.
        let needs_probe = self.health.needs_tls_probe(&new) || self.health.needs_tls_probe(&totals);
        if needs_probe && target.tls.is_none() {
            self.health.expects_tls = expects_tls(target.addresses[0], target.port).await;
        }
        if totals != old {
            self.target = target;
        }
        self.health.record(&new, Instant::now());
    }
}

/// Reads `stats` periodically while there are targets, and reports changes in the failing routes.
pub(crate) async fn run<F: Future<Output = Vec<RouteStats>>>(
    mut targets: watch::Receiver<Targets>,
    stats: impl Fn() -> F,
    report: &(dyn Fn(Vec<FailingRoute>) + Sync),
) {
    let mut routes: BTreeMap<(String, String), MonitoredRoute> = BTreeMap::new();
    let mut reported = Vec::new();
    let mut next_poll = Instant::now();
    loop {
        let has_targets = !targets.borrow().routes.is_empty();
        let polled = tokio::select! {
            Ok(()) = targets.changed() => Vec::new(),
            () = sleep_until(next_poll), if has_targets => {
                next_poll = Instant::now() + POLL_INTERVAL;
                stats().await
            }
            else => return,
        };

        routes.retain(|key, old| {
            targets.borrow().routes.get(key).is_some_and(|new| old.target.overlaps(new))
        });
        for RouteStats { host, path, outcomes: totals, .. } in polled {
            let key = (host, path);
            let Some(target) = targets.borrow().routes.get(&key).cloned() else { continue };
            let route = routes.entry(key).or_insert_with(|| MonitoredRoute {
                target: target.clone(),
                totals,
                health: RouteHealth::default(),
            });
            route.update(target, totals).await;
        }

        let failing = failing_routes(&routes);
        if failing != reported {
            reported.clone_from(&failing);
            report(failing);
        }
    }
}

fn failing_routes(routes: &BTreeMap<(String, String), MonitoredRoute>) -> Vec<FailingRoute> {
    let failing = routes.iter().filter_map(|((host, path), route)| {
        let (failure, recent) = route.health.failure(Instant::now())?;
        Some(FailingRoute {
            host: host.clone(),
            path: path.clone(),
            failure: failure.into(),
            recent,
        })
    });
    failing.collect()
}

//! Tracks stale endpoints that unresponsive nodes may still use. Such nodes keep forwarding
//! published ports to the addresses they last knew, which may since have been reassigned to another
//! service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use super::persisted_state::Persisted;
use crate::journal::Journal;
use crate::model::collections::{CountedSet, OrdMap, OrdSet, entry_changes, set_changes};
use crate::model::desired::{Desired, Exposure, Service};

/// Maximum time between a node's last update and its being marked unresponsive.
const MAX_DETECTION_DELAY: Duration = Duration::from_secs(60);

/// A period during which a service's published ports forwarded to an address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct EndpointPeriod {
    address: Ipv4Addr,
    /// Full service name.
    service: String,
    since: SystemTime,
    /// End of the period, or `None` if the endpoint is still active.
    until: Option<SystemTime>,
}

impl EndpointPeriod {
    /// Returns the entry for [`EndpointHistory::expiring`], or `None` if the period has not ended.
    fn with_expiry(&self) -> Option<(SystemTime, Self)> {
        Some((self.until? + MAX_DETECTION_DELAY, self.clone()))
    }

    /// Returns whether a node that became unresponsive at the given time may still use the
    /// endpoint.
    fn may_be_known(&self, unresponsive_since: SystemTime) -> bool {
        self.since <= unresponsive_since
            && self.until.is_none_or(|until| unresponsive_since <= until + MAX_DETECTION_DELAY)
    }
}

/// The part of the history that rarely changes.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Summary {
    /// Only release 0.1 stores the periods here.
    periods: Vec<EndpointPeriod>,
    /// Time at which each unresponsive node was first seen as such.
    unresponsive: BTreeMap<Ipv4Addr, SystemTime>,
}

/// Past and current endpoints that some node may still be using.
pub(super) struct EndpointHistory {
    summary: Persisted<Summary>,
    periods: Journal<EndpointPeriod>,
    /// The services at the last update. `None` before the first one.
    services: Option<OrdMap<String, Arc<Service>>>,
    /// The backend addresses of their ingress ports, with the service names.
    active: CountedSet<(Ipv4Addr, String)>,
    /// Ended periods, by the time after which only a node that is already unresponsive knows them.
    expiring: BTreeSet<(SystemTime, EndpointPeriod)>,
    /// The entries of `expiring` that have expired, but that an unresponsive node may know.
    retained: Vec<(SystemTime, EndpointPeriod)>,
}

impl EndpointHistory {
    pub(super) fn open(state_dir: &Path) -> Self {
        let summary: Persisted<Summary> = Persisted::open(state_dir.join("history"));
        let mut periods: Journal<EndpointPeriod> =
            Journal::open(state_dir.join("endpoint-periods"));
        if !summary.get().periods.is_empty() {
            periods.set(summary.get().periods.iter().cloned().collect());
        }
        Self {
            summary,
            periods,
            services: None,
            active: CountedSet::default(),
            expiring: BTreeSet::new(),
            retained: Vec::new(),
        }
    }

    /// Records a desired state that was received at `now`.
    pub(super) fn update(&mut self, desired: &Desired, now: SystemTime) {
        let Some(overlay) = &desired.overlay else { return };
        let was_unresponsive = &self.summary.get().unresponsive;
        let unresponsive = overlay.peers.iter().filter(|(_, peer)| peer.is_unresponsive);
        let unresponsive: BTreeMap<_, _> = unresponsive
            .map(|(node, _)| (*node, was_unresponsive.get(node).copied().unwrap_or(now)))
            .collect();

        let mut periods = self.periods.get().clone();
        let mut was_active = self.active.snapshot();
        let have_nodes_changed = unresponsive != *was_unresponsive;
        if have_nodes_changed {
            self.expiring.extend(self.retained.drain(..));
        }

        // At first, and after the clock was set back, rebuild the indexes from the saved periods.
        let is_clock_behind = have_nodes_changed && periods.iter().any(|period| period.since > now);
        if self.services.is_none() || is_clock_behind {
            let clamped = |period: &EndpointPeriod| EndpointPeriod {
                since: period.since.min(now),
                ..period.clone()
            };
            periods = self.periods.get().iter().map(clamped).collect();
            self.expiring = periods.iter().filter_map(EndpointPeriod::with_expiry).collect();
            let open = periods.iter().filter(|period| period.until.is_none());
            was_active = open.map(|period| (period.address, period.service.clone())).collect();
        }

        let before = self.services.replace(desired.services.clone()).unwrap_or_default();
        for (_, service, is_added) in entry_changes(&before, &desired.services) {
            backends(service).for_each(|backend| self.active.count(backend, is_added));
        }

        // Start a period for each new backend, and end the period of each removed one.
        for ((address, service), is_added) in set_changes(&was_active, &self.active) {
            let address = *address;
            let service = service.clone();
            let open = periods_of(&periods, address)
                .find(|period| period.service == service && period.until.is_none())
                .cloned();
            if is_added {
                periods.insert(EndpointPeriod { address, service, since: now, until: None });
            } else if let Some(open) = open {
                periods.remove(&open);
                let ended = EndpointPeriod { until: Some(now), ..open };
                self.expiring.extend(ended.with_expiry());
                periods.insert(ended);
            }
        }

        self.remove_expired(&mut periods, &unresponsive, now);
        self.periods.set(periods);
        self.summary.set(Summary { periods: Vec::new(), unresponsive });
    }

    /// Removes the expired periods that no unresponsive node may know.
    fn remove_expired(
        &mut self,
        periods: &mut OrdSet<EndpointPeriod>,
        unresponsive: &BTreeMap<Ipv4Addr, SystemTime>,
        now: SystemTime,
    ) {
        while self.expiring.first().is_some_and(|(expiry, _)| *expiry < now)
            && let Some((expiry, period)) = self.expiring.pop_first()
        {
            if unresponsive.values().any(|since| period.may_be_known(*since)) {
                self.retained.push((expiry, period));
            } else {
                periods.remove(&period);
            }
        }
    }

    /// Returns pairs of an unresponsive node and a local address that it may still associate with
    /// another service.
    pub(super) fn stale_endpoints(&self, desired: &Desired) -> BTreeSet<(Ipv4Addr, IpAddr)> {
        let mut stale = BTreeSet::new();
        let unresponsive = &self.summary.get().unresponsive;
        for (container, ipv4, address) in desired.local_addresses() {
            let ended =
                periods_of(self.periods.get(), ipv4).filter(|period| period.until.is_some());
            for period in ended.filter(|period| period.service != container.service) {
                let nodes = unresponsive.iter().filter(|(_, since)| period.may_be_known(**since));
                stale.extend(nodes.map(|(node, _)| (*node, address)));
            }
        }
        stale
    }
}

fn periods_of(
    periods: &OrdSet<EndpointPeriod>,
    address: Ipv4Addr,
) -> impl Iterator<Item = &EndpointPeriod> {
    let first = EndpointPeriod {
        address,
        service: String::new(),
        since: SystemTime::UNIX_EPOCH,
        until: None,
    };
    periods.range(first..).take_while(move |period| period.address == address)
}

/// Returns the backend addresses of a service's ingress ports, each with the service's name.
fn backends(service: &Service) -> impl Iterator<Item = (Ipv4Addr, String)> {
    let is_published = service.ingress_ports().next().is_some();
    let tasks = service.endpoints.iter().chain(&service.unready);
    let tasks = tasks.filter(move |task| is_published && task.exposure == Exposure::Published);
    tasks.flat_map(|task| task.addresses.values()).map(|address| (*address, service.name.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::desired::{
        Attachment, Container, Endpoint, Network, Overlay, Peer, PortMode, Protocol, PublishedPort,
    };
    use crate::model::testing::random_steps;

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 9);

    /// Returns a state in which a task of `service` has the test address. Only `web` publishes a
    /// port.
    fn state(service: &str, is_unresponsive: bool) -> Desired {
        let network = Network {
            id: "net".into(),
            name: "net".into(),
            subnet: "10.64.0.0/24".parse().unwrap(),
            gateway: Ipv4Addr::new(10, 64, 0, 1),
            subnet6: None,
            pairs: Default::default(),
            policy: Default::default(),
            internal: false,
            lan: None,
        };
        let port = PublishedPort {
            protocol: Protocol::Tcp,
            target: 80,
            published: 80,
            host_ip: None,
            mode: PortMode::Ingress,
            proxy_protocol: false,
            span: Default::default(),
        };
        let endpoint =
            Endpoint { addresses: [("net".into(), ADDRESS)].into(), ..Default::default() };
        let endpoints = (service == "web").then_some(endpoint).into_iter().collect();
        let web =
            Service { name: "web".into(), ports: vec![port], endpoints, ..Default::default() };
        let container = Container {
            id: "task".into(),
            names: Vec::new(),
            service: service.into(),
            stack: None,
            dns: Vec::new(),
            links: BTreeMap::new(),
            attachments: vec![Attachment {
                network: "net".into(),
                address: ADDRESS,
                aliases: vec![],
            }],
        };
        let peers = [([192, 0, 2, 2].into(), Peer { port: 2377, is_unresponsive })].into();
        let overlay = Some(Overlay {
            mirrors: Default::default(),
            local_addr: [192, 0, 2, 1].into(),
            peers,
            routes: OrdMap::new(),
            addresses: BTreeMap::new(),
        });
        let (networks, services, containers) =
            (vec![network], Service::by_id([web]), vec![container]);
        Desired { networks, services, containers, overlay, ..Desired::default() }
    }

    #[test]
    fn updates_equal_full_recomputation_across_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let (mut history, mut all) =
            (EndpointHistory::open(dir.path()), Vec::<EndpointPeriod>::new());
        for (number, step) in
            (0_u64..).zip(random_steps().filter(|step| step.desired.overlay.is_some()))
        {
            let now = SystemTime::UNIX_EPOCH + Duration::from_secs(number * 20);
            if number == 100 {
                // Leave the files as release 0.1 does.
                let unresponsive = history.summary.get().unresponsive.clone();
                history.summary.set(Summary { periods: all.clone(), unresponsive });
                std::fs::remove_file(dir.path().join("endpoint-periods")).unwrap();
            }
            if number.is_multiple_of(50) {
                history = EndpointHistory::open(dir.path());
            }
            history.update(&step.desired, now);

            let mut new = BTreeSet::from_iter(
                step.desired.services.values().flat_map(|service| backends(service)),
            );
            for period in all.iter_mut().filter(|period| period.until.is_none()) {
                period.until =
                    (!new.remove(&(period.address, period.service.clone()))).then_some(now);
            }
            let times = history.summary.get().unresponsive.values().chain([&now]);
            all.retain(|period| times.clone().any(|since| period.may_be_known(*since)));
            let begun =
                |(address, service)| EndpointPeriod { address, service, since: now, until: None };
            all.extend(new.into_iter().map(begun));
            all.sort();
            assert_eq!(Vec::from_iter(history.periods.get().clone()), all, "step {number}");
        }
    }

    #[test]
    fn blocks_unresponsive_node_only_from_reassigned_addresses() {
        for (steps, is_blocked) in [
            (&[(0, "web", false), (10, "web", true), (9000, "db", true)][..], true),
            // The address is reassigned before the node is marked unresponsive.
            (&[(0, "web", false), (10, "db", false), (13, "db", true), (9000, "db", true)], true),
            (&[(0, "web", false), (10, "db", false), (100, "db", true)], false),
            (&[(0, "web", true), (10, "db", true), (20, "web", true)], false),
            (&[(0, "db", true), (10, "web", true), (20, "db", true)], false),
            (&[(0, "web", true), (10, "db", true), (20, "db", false)], false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let (mut history, mut stale) = (EndpointHistory::open(dir.path()), BTreeSet::new());
            for (seconds, service, is_unresponsive) in steps {
                let desired = state(service, *is_unresponsive);
                let now = SystemTime::UNIX_EPOCH + Duration::from_secs(*seconds);
                history.update(&desired, now);
                stale = history.stale_endpoints(&desired);
            }
            assert_eq!(!stale.is_empty(), is_blocked, "{steps:?}");
        }
    }
}

//! Generates sequences of desired states, to compare incremental updates with full recomputation.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use shoal_proto::net::lan::{Lan, Mode, Switching};

use crate::model::collections::set_entry;
use crate::model::conntrack_marks::Marks;
use crate::model::desired::{
    Attachment, Container, Desired, Endpoint, Exposure, Network, Overlay, Peer, PortMode, Protocol,
    PublishedPort, Service,
};
use crate::model::effective::EffectiveState;
use crate::model::firewall::{FirewallModel, FirewallModels, HostState};
use crate::model::port_range::PortSpan;

const STEPS: usize = 600;

impl Desired {
    /// Returns the effective state while the `gone` nodes are unreachable.
    pub(crate) fn without_endpoints_on(&self, gone: &BTreeSet<Ipv4Addr>) -> Self {
        EffectiveState::default().update(self, &BTreeSet::new(), gone)
    }

    /// Returns the effective state while all nodes are reachable.
    pub(crate) fn sorted(&self) -> Self {
        self.without_endpoints_on(&BTreeSet::new())
    }
}

impl FirewallModel {
    /// Returns the models that a new engine derives from `desired`.
    pub(crate) fn all(desired: &Desired, marks: &Marks, host: &HostState) -> Vec<Self> {
        FirewallModels::default().update(&desired.sorted(), marks, host)
    }
}

/// The inputs of one reconciliation.
#[derive(Clone, Default)]
pub(crate) struct Step {
    pub(crate) desired: Desired,
    pub(crate) host: HostState,
    pub(crate) invalid: BTreeSet<Ipv4Addr>,
}

/// Returns states that differ by a few edits. Values come from small pools, so that services often
/// share an address, a port or a name. `SHOAL_FUZZ_SEED` selects another sequence.
pub(crate) fn random_steps() -> impl Iterator<Item = Step> {
    let seed = std::env::var("SHOAL_FUZZ_SEED").ok().and_then(|seed| seed.parse().ok());
    let (mut random, mut step) = (Random(seed.unwrap_or(1)), Step::default());
    (0..STEPS).map(move |_| {
        (0..=random.below(3)).for_each(|_| random.edit(&mut step));
        step.clone()
    })
}

/// A linear congruential generator.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u8) -> u8 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        ((self.0 >> 33) % u64::from(limit)) as u8
    }

    fn rarely(&mut self) -> bool {
        self.below(4) == 0
    }

    fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[usize::from(self.below(values.len() as u8))]
    }

    fn some<T, C: FromIterator<T>>(&mut self, most: u8, make: impl Fn(&mut Self) -> T) -> C {
        (0..self.below(most + 1)).map(|_| make(self)).collect()
    }

    fn node(&mut self) -> Ipv4Addr {
        Ipv4Addr::new(192, 0, 2, 2 + self.below(3))
    }

    fn address(&mut self) -> (String, Ipv4Addr) {
        let network = self.below(3);
        (format!("net{network}"), Ipv4Addr::new(10, network, 0, 2 + self.below(4)))
    }

    fn name(&mut self) -> String {
        format!("s{}", self.below(6))
    }

    fn port(&mut self) -> PublishedPort {
        let published = self.pick(&[0, 80, 80, 81, 40_000, 60_000]);
        PublishedPort {
            protocol: self.pick(&[Protocol::Tcp, Protocol::Udp]),
            target: self.pick(&[published, published, 90]),
            published,
            span: PortSpan { extra: self.pick(&[0, 0, 0, 2, 300]), single_target: self.rarely() },
            host_ip: self
                .pick(&["", "", "", "", "0.0.0.0", "::", "127.0.0.1", "192.0.2.1"])
                .parse()
                .ok(),
            mode: if self.rarely() { PortMode::Host } else { PortMode::Ingress },
            proxy_protocol: self.below(8) == 0,
        }
    }

    fn endpoint(&mut self) -> Endpoint {
        Endpoint {
            slot: self.below(4).into(),
            local: self.rarely(),
            addresses: [self.address(), self.address()].into(),
            exposure: if self.rarely() { Exposure::None } else { Exposure::Published },
            ..Endpoint::default()
        }
    }

    fn container(&mut self) -> Container {
        let (network, address) = self.address();
        Container {
            id: self.name(),
            names: Vec::new(),
            service: self.name(),
            stack: None,
            dns: Vec::new(),
            links: BTreeMap::new(),
            attachments: vec![Attachment { network, address, aliases: Vec::new() }],
        }
    }

    fn network(&mut self, number: u8) -> Network {
        Network {
            id: format!("net{number}"),
            name: String::new(),
            subnet: format!("10.{number}.0.0/24").parse().unwrap(),
            gateway: Ipv4Addr::new(10, number, 0, 1),
            subnet6: format!("fd00:{number}::/64").parse().ok().filter(|_| !self.rarely()),
            pairs: Default::default(),
            policy: Default::default(),
            internal: false,
            lan: self.rarely().then(|| Lan {
                parent: "eth0".to_owned(),
                mode: Mode::Macvlan,
                switching: Switching::Bridge,
            }),
        }
    }

    fn edit(&mut self, Step { desired, host, invalid }: &mut Step) {
        let (id, (_, address)) = (self.name(), self.address());
        let overlay = desired.overlay.get_or_insert_with(|| Overlay {
            mirrors: Default::default(),
            local_addr: Ipv4Addr::new(192, 0, 2, 1),
            peers: BTreeMap::new(),
            routes: Default::default(),
            addresses: BTreeMap::new(),
        });
        match self.below(40) {
            0 => desired.networks = (self.below(2)..3).map(|number| self.network(number)).collect(),
            1 if self.rarely() => desired.overlay = None,
            1 => host.has_ipv6 = !self.rarely(),
            2 => host.unreachable = self.some(1, Self::node),
            3 => *invalid = self.some(1, Self::node),
            4 | 5 => {
                let peer = |random: &mut Self| {
                    (random.node(), Peer { port: 1, is_unresponsive: random.rarely() })
                };
                overlay.peers = self.some(4, peer);
            }
            6 => host.reserved = self.some(1, |_| 50_000..=50_010),
            7 | 8 => {
                let at = self.pick(&["", "0.0.0.0", "::", "::1"]).parse::<IpAddr>().ok();
                if host.idle_ports.remove(&(Protocol::Tcp, 80_u16, at)).is_none() {
                    host.idle_ports.insert((Protocol::Tcp, 80, at));
                }
            }
            9..12 => {
                let ports =
                    desired.services.get(&id).into_iter().flat_map(|service| &service.ports);
                let parts: Vec<_> =
                    ports.map(|port| (port.clone(), port.published.into())).collect();
                host.unheld_ports = BTreeMap::from([(id, parts)]);
            }
            12..15 => desired.containers = self.some(3, Self::container),
            15 | 16 => _ = desired.allocated.insert(address),
            17 | 18 => _ = desired.allocated.remove(&address),
            19..25 => {
                let node = (!self.rarely()).then(|| self.node());
                set_entry(&mut overlay.routes, &address, node);
            }
            25 | 26 => _ = desired.services.remove(&id),
            27..33 => {
                if let Some(service) = desired.service_mut(&id) {
                    service.endpoints = self.some(2, Self::endpoint);
                }
            }
            _ => desired.insert_service(Service {
                id,
                name: self.name(),
                vips: self.some(2, Self::address),
                former_addresses: self.some(1, Self::address),
                ports: self.some(3, Self::port),
                edge_ports: self.some(1, Self::port),
                endpoints: self.some(3, Self::endpoint),
                unready: self.some(1, Self::endpoint),
                sticky: self.rarely(),
                has_private_tasks: self.rarely(),
                ..Service::default()
            }),
        }
    }
}

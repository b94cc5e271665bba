//! A seeded sequence of the changes that must not replace the tables.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use ipnet::Ipv4Net;

use crate::model::conntrack_marks::Marks;
use crate::model::desired::{
    Attachment, Container, Desired, Endpoint, Network, Overlay, Peer, PortMode, Protocol,
    PublishedPort, Service,
};
use crate::model::firewall::{Device, Family, FirewallModel, HostState};
use crate::model::port_range::PortSpan;

pub(super) struct RandomStates {
    state: u64,
    desired: Desired,
}

impl RandomStates {
    pub(super) fn new(seed: u64) -> Self {
        Self { state: seed, desired: Desired::default() }
    }

    fn below(&mut self, limit: u8) -> u8 {
        self.state = self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        ((self.state >> 33) % u64::from(limit)) as u8
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[usize::from(self.below(items.len() as u8))]
    }

    /// Changes two services and everything around them.
    pub(super) fn advance(&mut self) -> Vec<FirewallModel> {
        (0..2).for_each(|_| self.change_service());
        let networks = (0..5).filter(|number| *number == 1 || self.below(2) == 0);
        self.desired.networks = networks.map(network).collect();
        let (peer, task) = (Ipv4Addr::new(192, 0, 2, 2 + self.below(3)), address(self.below(3)));
        self.desired.containers = vec![Container {
            id: "task".to_owned(),
            names: Vec::new(),
            service: format!("s{}", self.below(6)),
            stack: None,
            dns: Vec::new(),
            links: Default::default(),
            attachments: vec![Attachment {
                aliases: Vec::new(),
                network: "net1".to_owned(),
                address: task,
            }],
        }];
        let local_addr = Ipv4Addr::new(192, 0, 2, 1);
        self.desired.overlay = Some(Overlay {
            mirrors: Default::default(),
            local_addr,
            peers: [(peer, Peer { port: 2377, is_unresponsive: false })].into(),
            routes: [(address(3 + self.below(2)), peer)].into_iter().collect(),
            addresses: [(local_addr, Ipv4Addr::new(169, 254, 192, 1))].into(),
        });
        self.desired.http_backends = Some([SocketAddrV4::new(task, 80)].into_iter().collect());
        self.desired.block_cloud_metadata = true;
        let device = Device { name: format!("br{}", self.below(2)), is_bridge: true };
        let host = HostState {
            has_ipv6: true,
            restricted_devices: [(Family::V4, vec![device])].into(),
            throttled: [IpAddr::V4(task)].into(),
            idle_ports: [(Protocol::Tcp, 9_u16, self.host_ip())].into_iter().collect(),
            stale_endpoints: [(peer, IpAddr::V4(task))].into(),
            ..HostState::default()
        };
        let mut marks = Marks::default();
        marks.update(&[peer].into());
        FirewallModel::all(&self.desired, &marks, &host)
    }

    fn host_ip(&mut self) -> Option<IpAddr> {
        self.pick(&["", "", "", "192.0.2.1", "2001:db8::1"]).parse().ok()
    }

    fn change_service(&mut self) {
        let number = self.below(6);
        let id = format!("s{number}");
        let (first, count) = (self.below(3), self.pick(&[0, 1, 1, 2, 2, 3]));
        let endpoints = (first..first + count).map(|task| Endpoint {
            slot: task.into(),
            local: task < 3,
            addresses: [("net1".to_owned(), address(task))].into(),
            ..Endpoint::default()
        });
        let endpoints: Vec<Endpoint> = endpoints.collect();
        if self.below(2) == 0
            && let Some(service) = self.desired.service_mut(&id)
        {
            service.endpoints = endpoints;
            return;
        }
        let service = Service {
            name: id.clone(),
            id,
            vips: [("net1".to_owned(), address(100 + number))].into(),
            ports: (0..3).map(|_| self.port()).collect(),
            sticky: self.below(6) == 0,
            endpoints,
            ..Service::default()
        };
        self.desired.insert_service(service);
    }

    /// Returns a port or a range, which may overlap others.
    fn port(&mut self) -> PublishedPort {
        let published = self.pick(&[1000_u16, 2000, 3000, 40_000]) + u16::from(self.below(8));
        PublishedPort {
            protocol: self.pick(&[Protocol::Tcp, Protocol::Udp, Protocol::Udp, Protocol::Sctp]),
            target: self.pick(&[80, published]),
            published,
            span: PortSpan {
                extra: self.pick(&[0, 0, 0, 2, 2, 3, 260]),
                single_target: self.below(4) == 0,
            },
            host_ip: self.host_ip(),
            mode: self.pick(&[PortMode::Ingress, PortMode::Host]),
            proxy_protocol: false,
        }
    }
}

fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 1, 10 + number)
}

/// Returns one of several networks with adjacent subnets.
fn network(number: u8) -> Network {
    Network {
        id: format!("net{number}"),
        name: format!("net{number}"),
        subnet: Ipv4Net::new_assert(Ipv4Addr::new(10, 0, number, 0), 24),
        gateway: Ipv4Addr::new(10, 0, number, 1),
        subnet6: format!("fd00:0:0:{number}::/64").parse().ok(),
        pairs: Default::default(),
        policy: Default::default(),
        internal: number > 2,
        lan: None,
    }
}

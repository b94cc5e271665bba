use std::net::SocketAddrV4;

use shoal_fuzz::Random;
use shoal_proto::v1::assignment_change::Change;
use shoal_proto::v1::{
    Assignments, Container, HttpRoute, NetworkAttachmentSpec, NetworkSpec, Peer, ServiceFrontend,
    Task, Vip,
};

use super::*;

const OWN: &str = "node0";

/// Generates changes to few objects and addresses, so that conflicts and dangling IDs are common.
struct Generator(Random);

impl Generator {
    fn below(&mut self, limit: usize) -> u8 {
        self.0.below(limit).try_into().unwrap()
    }

    fn id(&mut self, kind: &str, count: usize) -> String {
        format!("{kind}{}", self.below(count))
    }

    fn list<T>(&mut self, item: fn(&mut Self) -> T) -> Vec<T> {
        (0..self.below(3)).map(|_| item(self)).collect()
    }

    fn attachment(&mut self) -> NetworkAttachment {
        let (network_id, address) = (self.id("net", 4), self.id("10.0.0.", 30) + "/24");
        NetworkAttachment { network_id, address, stable: self.below(2) == 0, ..Default::default() }
    }

    fn port(&mut self) -> PortSpec {
        PortSpec {
            published_port: self.below(9).into(),
            mode: self.below(2).into(),
            ..Default::default()
        }
    }

    fn frontend(&mut self) -> ServiceFrontend {
        ServiceFrontend {
            service_id: self.id("service", 8),
            vips: self.list(|generator| Vip {
                network_id: generator.id("net", 4),
                address: generator.id("10.0.0.", 30),
                stable: generator.below(2) == 0,
                ..Default::default()
            }),
            networks: self.list(|generator| NetworkAttachmentSpec {
                network_id: generator.id("net", 4),
                ..Default::default()
            }),
            ports: self.list(Self::port),
            routes: self.list(|generator| HttpRoute {
                port: generator.below(3).into(),
                access_log: generator.below(2) == 0,
                ..Default::default()
            }),
            single_container: self.below(2) == 0,
            ..Default::default()
        }
    }

    fn change(&mut self) -> Change {
        let (task_id, node_id, service_id) =
            (self.id("task", 60), self.id("node", 4), self.id("service", 8));
        let networks = self.list(Self::attachment);
        match self.below(32) {
            0 => Change::RemovePeer(node_id),
            1 => Change::RemoveNetwork(self.id("net", 4)),
            2 => Change::RemoveFrontend(service_id),
            3 => Change::RemoveContainer(self.id("container", 4)),
            4 => Change::RemoveTask(task_id),
            5..9 => Change::RemoveEndpoint(task_id),
            9..11 => Change::Peer(Peer {
                node_id,
                address: self.id("192.0.2.", 4) + ":2377",
                private: self.below(3) == 0,
                ..Default::default()
            }),
            11..13 => Change::Network(Network {
                id: self.id("net", 4),
                subnet: "10.0.0.0/24".to_owned(),
                gateway: "10.0.0.1".to_owned(),
                spec: Some(NetworkSpec {
                    internal: self.below(3) == 0,
                    mtu: self.below(2).into(),
                    ..Default::default()
                }),
                ..Default::default()
            }),
            13..16 => Change::Frontend(self.frontend()),
            16..18 => Change::Container(Container {
                id: self.id("container", 4),
                node_id,
                networks,
                running: self.below(2) == 0,
                ..Default::default()
            }),
            18..21 => {
                Change::Task(Task { id: task_id, service_id, networks, ..Default::default() })
            }
            _ => Change::Endpoint(Endpoint {
                task_id,
                node_id,
                service_id,
                networks,
                slot: self.below(4).into(),
                state: self.below(6).into(),
                ..Default::default()
            }),
        }
    }
}

fn update(state: &mut NetworkState, assigned: &Assigned, ports: &[PortSpec]) -> net::Desired {
    let find = |text: &str| Some(*text.parse::<SocketAddrV4>().ok()?.ip());
    state.update(assigned, Some(Ipv4Addr::new(192, 0, 2, 0)), |_| ports.to_vec(), find)
}

#[test]
fn incremental_updates_equal_the_full_recomputation() {
    for seed in 1..=shoal_fuzz::env_number("SHOAL_SEEDS", 3) {
        let mut generator = Generator(Random::new(seed << 1));
        let (mut assigned, mut state) = (Assigned::default(), NetworkState::new(OWN.to_owned()));
        for step in 0..250 {
            assigned.update(Assignments { full: step == 200, ..Assignments::default() });
            (0..generator.below(5)).for_each(|_| assigned.apply(generator.change()));
            let (ports, mut fresh) =
                (generator.list(Generator::port), NetworkState::new(OWN.to_owned()));
            let expected = update(&mut fresh, &assigned, &ports);
            assert_eq!(update(&mut state, &assigned, &ports), expected, "seed {seed}, step {step}");
            assert_eq!(
                (&state.ingress, &state.view, &state.totals, &state.endpoints),
                (&fresh.ingress, &fresh.view, &fresh.totals, &fresh.endpoints),
                "seed {seed}, step {step}"
            );
        }
    }
}

#[test]
fn change_affects_only_its_own_service() {
    let (mut assigned, mut state) = (Assigned::default(), NetworkState::new(OWN.to_owned()));
    for id in (0..500).map(|number| number.to_string()) {
        let vips = vec![Vip { network_id: id.clone(), ..Default::default() }];
        assigned.apply(Change::Frontend(ServiceFrontend {
            service_id: id,
            vips,
            ..Default::default()
        }));
    }
    update(&mut state, &assigned, &[]);
    for change in [
        Change::Network(Network { id: "7".to_owned(), ..Default::default() }),
        Change::Endpoint(Endpoint { service_id: "7".to_owned(), ..Default::default() }),
        Change::RemoveFrontend("7".to_owned()),
    ] {
        assigned.apply(change);
        let affected = state.replace_inputs(&assigned, BTreeMap::new());
        assert_eq!(affected, [Source::Service("7".to_owned())].into());
    }
}

#[test]
fn change_of_a_node_affects_only_the_services_on_it() {
    let (mut assigned, mut state) = (Assigned::default(), NetworkState::new(OWN.to_owned()));
    for id in (0..50).map(|number| number.to_string()) {
        assigned.apply(Change::Endpoint(Endpoint {
            task_id: id.clone(),
            node_id: id.clone(),
            service_id: id,
            ..Default::default()
        }));
    }
    update(&mut state, &assigned, &[]);

    for (event, host, private) in [
        ("joins", Some(7), false),
        ("changes its address", Some(8), false),
        ("becomes private", Some(8), true),
        ("loses its address", None, true),
    ] {
        let node_id = "7".to_owned();
        let nodes = host.map(|host| (node_id.clone(), Ipv4Addr::new(192, 0, 2, host)));
        assigned.apply(Change::Peer(Peer { node_id, private, ..Default::default() }));
        let affected = state.replace_inputs(&assigned, nodes.into_iter().collect());
        assert_eq!(affected, [Source::Service("7".to_owned())].into(), "the node {event}");
    }
}

#[test]
fn private_node_serves_neither_ingress_ports_nor_routes() {
    let (mut assigned, mut state) = (Assigned::default(), NetworkState::new(OWN.to_owned()));
    let (ports, routes) = (vec![PortSpec::default()], vec![HttpRoute::default()]);
    assigned.apply(Change::Frontend(ServiceFrontend { ports, routes, ..Default::default() }));
    for private in [false, true, false] {
        assigned.apply(Change::Peer(Peer {
            node_id: OWN.to_owned(),
            private,
            ..Default::default()
        }));
        let desired = update(&mut state, &assigned, &[]);
        let service = desired.services.values().next().unwrap();
        assert_eq!((service.ports.is_empty(), service.edge_ports.is_empty()), (private, !private));
        assert_eq!(desired.http_backends.is_none(), private);
    }
}

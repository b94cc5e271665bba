//! Compares incremental port decisions with deciding all ports again, on real sockets.

use std::net::{Ipv4Addr, UdpSocket};

use nix::sched::{CloneFlags, unshare};
use tokio::sync::{mpsc, watch};

use super::*;
use crate::model::desired::{Desired, Endpoint, Protocol, Service};
use crate::model::port_range::PortSpan;
use crate::proxy::ProxyOptions;
use crate::proxy::sockets::Sockets;
use crate::proxy::testing::{pick, random, some};

/// Runs a test on a thread with its own network namespace.
fn isolated<T: Send>(test: impl Future<Output = T> + Send) -> T {
    let run = || {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(test)
    };
    std::thread::scope(|scope| scope.spawn(run).join().unwrap())
}

/// Returns a handle without a process, whose configurations all count as acknowledged.
fn proxy() -> Proxy {
    let (program, dir, resolv_conf, veth_prefix) = Default::default();
    let setup = ProxyOptions { program, dir, resolv_conf, veth_prefix };
    let done = watch::channel(u64::MAX).1;
    Proxy::new(setup, Sockets::default(), watch::Sender::default(), mpsc::channel(1).0, done)
}

fn single(published: u16) -> PublishedPort {
    PublishedPort {
        protocol: Protocol::Udp,
        target: 80,
        published,
        span: PortSpan::default(),
        host_ip: None,
        mode: PortMode::Ingress,
        proxy_protocol: false,
    }
}

fn port(state: &mut u64) -> PublishedPort {
    let is_large = random(state).is_multiple_of(40);
    let extra = if is_large { 256 } else { pick(state, &[0, 0, 1, 3]) };
    PublishedPort {
        span: PortSpan { extra, single_target: false },
        host_ip: pick(state, &["", "", "0.0.0.0", "::", "192.0.2.1", "fd00::1"]).parse().ok(),
        mode: pick(state, &[PortMode::Ingress, PortMode::Ingress, PortMode::Host]),
        ..single(8000 + (random(state) % 16) as u16)
    }
}

/// Standalone containers have only host-mode ports.
fn container_port(state: &mut u64) -> PublishedPort {
    PublishedPort { mode: PortMode::Host, ..port(state) }
}

fn endpoint(state: &mut u64) -> Endpoint {
    let host = pick(state, &[0, 1, 2, 3]);
    Endpoint {
        task: host.to_string(),
        local: host < 2,
        addresses: [("front".to_owned(), Ipv4Addr::new(10, 1, 0, host))].into(),
        ..Endpoint::default()
    }
}

fn change(state: &mut u64, proxy: &mut Proxy, desired: &mut Desired, host: &mut Option<UdpSocket>) {
    let id = (random(state) % 6).to_string();
    let container = PortHolder::Container { id: id.clone(), name: id.clone() };
    match (random(state) % 8, desired.service_mut(&id)) {
        (0, Some(service)) => service.endpoints = some(state, 2, endpoint),
        (1, _) => _ = desired.services.remove(&id),
        (2, _) => {
            let port = PublishedPort { host_ip: Some([192, 0, 2, 1].into()), ..port(state) };
            let _ = proxy.claim(&id, &container, &[port]);
        }
        (3, _) => _ = proxy.release(&id),
        (4, _) => *host = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port(state).published)).ok(),
        (kind, _) => desired.insert_service(Service {
            id,
            ports: some(state, 2, if kind == 5 { container_port } else { port }),
            port_holder: (kind == 5).then_some(container),
            endpoints: some(state, 2, endpoint),
            ..Service::default()
        }),
    }
}

/// Discards all derived state, so that the next apply computes it from scratch.
fn reset(proxy: &mut Proxy) {
    proxy.requests.reset();
    (proxy.ports, proxy.backend_addresses, proxy.forwarded) = Default::default();
    (proxy.listeners, proxy.idle_ports) = Default::default();
    proxy.sockets.unsettled = proxy.sockets.all().map(|(listen_addr, _)| *listen_addr).collect();
}

/// Makes random changes and describes the state after each.
async fn history(is_incremental: bool) -> Vec<String> {
    let (mut state, mut history) = (0x9e37_79b9_7f4a_7c15, Vec::new());
    let (mut proxy, mut desired, mut host) = (proxy(), Desired::default(), None);
    for step in 0..500 {
        (0..=step % 2).for_each(|_| change(&mut state, &mut proxy, &mut desired, &mut host));
        if !is_incremental {
            reset(&mut proxy);
        }
        let (PortOutcome { forwarded, refusals }, _) = proxy.apply(&desired).await;
        let refused = refusals.iter().map(|refusal| {
            (&refusal.service, refusal.part, std::mem::discriminant(&refusal.cause))
        });
        let roles: Vec<_> = proxy.listeners.iter().map(|(at, (_, role))| (at, role)).collect();
        let derived = (&proxy.idle_ports, &proxy.backend_addresses, &proxy.unclaimed);
        history
            .push(format!("{forwarded:?}\n{:?}\n{roles:?}\n{derived:?}", Vec::from_iter(refused)));
    }
    history
}

#[test]
fn incremental_decisions_equal_full_decisions() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let (incremental, full) = (isolated(history(true)), isolated(history(false)));
    for (step, (incremental, full)) in incremental.iter().zip(&full).enumerate() {
        assert_eq!(incremental, full, "step {step}");
    }
}

#[test]
fn change_affects_only_its_own_ports() {
    if shoal_prereq::lacks_root() {
        return;
    }
    isolated(async {
        let service = |port: u16| Service {
            id: port.to_string(),
            ports: vec![single(port)],
            ..Service::default()
        };
        let services = Service::by_id((8000..8500).map(service));
        let (mut proxy, mut desired) = (proxy(), Desired { services, ..Desired::default() });
        let _ = proxy.apply(&desired).await;
        let (sent, before) = (Arc::clone(&proxy.config.borrow()), proxy.ports.clone());
        desired.service_mut("8100").unwrap().endpoints.push(endpoint(&mut 1));
        desired.services.remove("8200");
        desired.insert_service(service(9000));
        let _ = proxy.apply(&desired).await;
        let untouched = proxy
            .ports
            .iter()
            .filter(|(at, now)| before.get(*at).is_some_and(|old| Arc::ptr_eq(old, now)));
        assert_eq!((untouched.count(), proxy.sockets.unsettled.len()), (498, 0));
        let (update, sockets) = proxy.config.borrow().listeners_since(Some(&sent)).unwrap();
        assert_eq!((update.ports.len(), update.closed.len(), sockets.len()), (2, 1, 1));
    });
}

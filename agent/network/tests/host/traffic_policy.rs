//! Tests networks without inter-container communication or masquerading.

use std::net::{Ipv4Addr, UdpSocket};

use shoal_network::{AttachRequest, PortMode, Protocol, PublishedPort, TrafficPolicy};

use crate::fixture::{self, FIREWALLS, expect_reachable, in_namespace, shell};
use crate::switching;

pub(crate) fn icc_and_masquerading_can_be_disabled() {
    let outside = fixture::neighbour("up0", "192.0.2");
    shell(&outside, "ip route add 10.1.0.0/24 via 192.0.2.1");
    let lan = in_namespace(&outside, || UdpSocket::bind("0.0.0.0:7000")).unwrap();
    let mut desired = switching::desired();
    desired.networks[0].policy = TrafficPolicy { disable_icc: true, disable_masquerade: true };
    desired.service_mut("vpn").unwrap().ports.push(PublishedPort {
        protocol: Protocol::Udp,
        target: 7000,
        published: 7001,
        span: Default::default(),
        host_ip: None,
        mode: PortMode::Ingress,
        proxy_protocol: false,
    });
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            engine.apply(&desired).await.unwrap();
            let mut sockets = Vec::new();
            for host in [2, 3] {
                let (network, address) =
                    (desired.networks[0].clone(), Ipv4Addr::new(10, 1, 0, host));
                let request =
                    AttachRequest { network, address, mtu: None, settings: Default::default() };
                let namespace = fixture::idle();
                engine.attach(&host.to_string(), &namespace, &[request]).await.unwrap();
                expect_reachable(&namespace, &["192.0.2.2", "fd00:1::1"]).await;
                let port = if host == 3 { 7000 } else { 0 };
                sockets
                    .push(in_namespace(&namespace, move || UdpSocket::bind(("::", port))).unwrap());
            }
            let (client, server) = (&sockets[0], &sockets[1]);
            client.set_broadcast(true).unwrap();
            // The container, its VIP, and the addresses that the switch would deliver.
            for to in ["10.1.0.3", "fd00:1::3", "10.1.0.8", "fd00:1::8", "10.1.0.255", "224.0.0.1"]
            {
                client.send_to(to.as_bytes(), (to, 7000)).unwrap();
            }
            for (from, to) in [
                (client, "192.0.2.1"),
                (client, "10.1.0.1"),
                (client, "fd00:1::1"),
                (&lan, "192.0.2.1"),
            ] {
                from.send_to(to.as_bytes(), (to, 7001)).unwrap();
                let received = fixture::receive(server).unwrap().0;
                assert_eq!(String::from_utf8_lossy(&received), to, "{kind:?}");
            }
            client.send_to(b"out", "192.0.2.2:7000").unwrap();
            assert_eq!(fixture::receive(&lan).unwrap().1.ip().to_string(), "10.1.0.2");
            engine.remove_all().await.unwrap();
        });
    }
}

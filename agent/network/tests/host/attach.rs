//! Tests that a container's interfaces work as soon as they are attached.

use std::net::{Ipv4Addr, UdpSocket};
use std::sync::mpsc::channel;

use futures_util::future::join_all;
use shoal_network::{AttachRequest, Desired, FirewallKind, InterfaceSettings};

use crate::fixture::{self, network};

pub(crate) fn first_packet_is_not_lost() {
    const ROUNDS: u8 = 20;
    const CONCURRENCY: u8 = 8;
    let dir = tempfile::tempdir().unwrap();
    let server = UdpSocket::bind("0.0.0.0:7000").unwrap();
    fixture::block_on(async {
        let engine = fixture::engine(FirewallKind::Nftables, dir.path()).await;
        engine.apply(&Desired { networks: vec![network()], ..Desired::default() }).await.unwrap();
        let attach_and_send = async |address: Ipv4Addr| {
            let (go, go_rx) = channel();
            let container = fixture::namespace(move || {
                let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
                for () in go_rx {
                    socket.send_to(b"first", (network().gateway, 7000)).unwrap();
                }
            });
            // Disable ARP retries, which would hide a lost packet by resending after a second.
            let once = ("net.ipv4.neigh.IFNAME.mcast_solicit".to_owned(), "1".to_owned());
            let settings = InterfaceSettings { sysctls: vec![once], ..Default::default() };
            let request = AttachRequest { network: network(), address, mtu: None, settings };
            engine.attach(&address.to_string(), &container, &[request]).await.unwrap();
            go.send(()).unwrap();
        };
        for round in 1..=ROUNDS {
            let addresses = (1..=CONCURRENCY).map(|host| Ipv4Addr::new(10, 64, round, host));
            join_all(addresses.map(&attach_and_send)).await;
            for _ in 0..CONCURRENCY {
                assert!(fixture::receive(&server).is_ok(), "a packet was lost in round {round}");
            }
        }
        engine.remove_all().await.unwrap();
    });
}

pub(crate) fn attach_waits_for_network_rules() {
    let dir = tempfile::tempdir().unwrap();
    fixture::block_on(async {
        let engine = fixture::engine(FirewallKind::Nftables, dir.path()).await;
        let desired = Desired { networks: vec![network()], ..Desired::default() };
        engine.apply(&desired).await.unwrap();
        engine.apply(&Desired::default()).await.unwrap();
        let container = fixture::idle();
        let mut attached =
            Box::pin(fixture::attach(&engine, "one", &container, Ipv4Addr::new(10, 64, 0, 9)));
        let early = tokio::time::timeout(std::time::Duration::from_secs(1), &mut attached).await;
        assert!(
            early.is_err(),
            "the interface was attached before the firewall rules were applied"
        );
        engine.apply(&desired).await.unwrap();
        attached.await;
        engine.detach("one").await.unwrap();
        engine.remove_all().await.unwrap();
    });
}

//! Tests that a container that fills the conntrack table cannot stop others from opening
//! connections.

use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::mpsc::channel;

use shoal_network::Desired;

use crate::fixture::{
    self, FIREWALLS, attach, idle, namespace, neighbour, network, reaches, until,
};

const OUTSIDE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const GREEDY: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 9);
const HONEST: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 10);
const TABLE: &str = "/proc/sys/net/netfilter/nf_conntrack";

fn conntrack_sysctl(name: &str) -> usize {
    fs::read_to_string(format!("{TABLE}_{name}")).unwrap().trim().parse().unwrap()
}

/// Sends about `count` datagrams, each of which creates a conntrack entry.
fn flood(count: usize) {
    let ports = 1..=u16::MAX;
    for _ in 0..=count / ports.len() {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        for port in ports.clone() {
            // Send errors are expected once the limit is reached.
            let _ = socket.send_to(&[], (OUTSIDE, port));
        }
    }
}

pub(crate) fn conntrack_limit_throttles_only_heaviest_container() {
    let _outside = neighbour("up0", "192.0.2");
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            engine
                .apply(&Desired { networks: vec![network()], ..Desired::default() })
                .await
                .unwrap();
            fs::write(format!("{TABLE}_udp_timeout"), "30").unwrap();
            let (flood_tx, flood_rx) = channel();
            let (done_tx, done_rx) = channel();
            let greedy = namespace(move || {
                for count in flood_rx {
                    flood(count);
                    done_tx.send(()).unwrap();
                }
            });
            let honest = idle();
            attach(&engine, "greedy", &greedy, GREEDY).await;
            attach(&engine, "honest", &honest, HONEST).await;
            let outside = OUTSIDE.to_string();
            assert!(reaches(&greedy, &outside) && reaches(&honest, &outside));
            flood_tx.send(conntrack_sysctl("max") / 8 * 7).unwrap();
            tokio::task::spawn_blocking(move || done_rx.recv().unwrap()).await.unwrap();
            let both = || [reaches(&greedy, &outside), reaches(&honest, &outside)];
            until(&format!("{kind}: the flooding container is throttled"), both, |both| {
                *both == [false, true]
            })
            .await;
            until(&format!("{kind}: the throttle is lifted"), both, |both| *both == [true; 2])
                .await;
            engine.detach("greedy").await.unwrap();
            engine.detach("honest").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

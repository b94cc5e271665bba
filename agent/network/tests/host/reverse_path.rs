//! Tests which packets skip the reverse path check, and that no container gains an address by it.

use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::{Path, PathBuf};

use shoal_network::{AttachRequest, Desired, Engine, FirewallKind, InterfaceSettings, Network};

use crate::fixture::{self, idle, network, receive, run};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 9);

fn dual_stack() -> Network {
    Network { subnet6: Some("fd00:64::/64".parse().unwrap()), ..network() }
}

async fn start(state: &Path) -> Engine {
    let engine = fixture::engine(FirewallKind::Nftables, state).await;
    engine.apply(&Desired { networks: vec![dual_stack()], ..Desired::default() }).await.unwrap();
    engine
}

async fn attach(engine: &Engine, id: &str, address: Ipv4Addr, is_router: bool) -> PathBuf {
    let (container, settings) = (idle(), InterfaceSettings { is_router, ..Default::default() });
    let request = AttachRequest { network: dual_stack(), address, mtu: None, settings };
    engine.attach(id, &container, &[request]).await.unwrap();
    container
}

fn bind(container: &Path, port: u16) -> UdpSocket {
    fixture::in_namespace(container, move || UdpSocket::bind(("::", port)).unwrap())
}

/// Sends `text` to the host over IPv4 and IPv6.
fn send(socket: &UdpSocket, text: &str) {
    let network = dual_stack();
    for gateway in [network.gateway.to_ipv6_mapped(), network.ipv6_for(network.gateway).unwrap()] {
        socket.send_to(text.as_bytes(), (gateway, 7000)).unwrap();
    }
}

/// Asserts that the next datagrams that reach the host are those from `socket`.
fn expect_delivery(socket: &UdpSocket, host: &UdpSocket, text: &str) {
    send(socket, text);
    for _ in 0..2 {
        assert_eq!(String::from_utf8(receive(host).unwrap().0).unwrap(), text);
    }
}

pub(crate) fn only_routers_are_checked_on_every_packet() {
    fs::write("/proc/sys/net/ipv4/conf/all/rp_filter", "0").unwrap();
    let dir = tempfile::tempdir().unwrap();
    fixture::block_on(async {
        let engine = start(dir.path()).await;
        let host = UdpSocket::bind("[::]:7000").unwrap();
        let router_address = Ipv4Addr::new(10, 64, 0, 10);
        let container = attach(&engine, "one", ADDRESS, false).await;
        let router = bind(&attach(&engine, "router", router_address, true).await, 5000);
        let open = bind(&container, 5000);
        expect_delivery(&open, &host, "first");
        expect_delivery(&router, &host, "first");
        // Make every reverse path check fail.
        for address in [ADDRESS, router_address] {
            run("ip", &["route", "delete", &address.to_string()]);
            run("ip", &["route", "delete", &dual_stack().ipv6_for(address).unwrap().to_string()]);
        }
        send(&router, "from a router");
        send(&bind(&container, 5001), "new flow");
        expect_delivery(&open, &host, "not checked");
        for id in ["one", "router"] {
            engine.detach(id).await.unwrap();
        }
        engine.remove_all().await.unwrap();
    });
}

pub(crate) fn previous_owner_cannot_use_its_address() {
    let dir = tempfile::tempdir().unwrap();
    fixture::block_on(async {
        let engine = start(dir.path()).await;
        let host = UdpSocket::bind("[::]:7000").unwrap();
        for (mode, last) in [("0", 9), ("1", 10), ("2", 11)] {
            fs::write("/proc/sys/net/ipv4/conf/all/rp_filter", mode).unwrap();
            let address = Ipv4Addr::new(10, 64, 0, last);
            let old = bind(&attach(&engine, "old", address, false).await, 5000);
            expect_delivery(&old, &host, "owner");
            let new = bind(&attach(&engine, "new", address, false).await, 5000);
            expect_delivery(&new, &host, "owner");
            send(&old, "forged");
            expect_delivery(&new, &host, "owner");
            for id in ["old", "new"] {
                engine.detach(id).await.unwrap();
            }
        }
        engine.remove_all().await.unwrap();
    });
}

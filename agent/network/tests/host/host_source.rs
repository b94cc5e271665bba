//! Tests the source address that a container sees when its host connects to it.

use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use shoal_network::{AttachRequest, Desired, Engine, FirewallKind, InterfaceSettings};

use crate::fixture::{self, FIREWALLS, neighbour, run, until};
use crate::host_protection::desired;

const PORT: u16 = 80;
const TIMEOUT: Duration = Duration::from_secs(3);
const ADDRESSES: [&str; 2] = ["10.64.0.9", "fd00:64::9"];
const GATEWAYS: [&str; 2] = ["10.64.0.1", "fd00:64::1"];
/// The host's other addresses. Without a preferred source, IPv6 selects the second, because it has
/// the longest prefix in common with the container's address.
const UPLINK: [&str; 2] = ["192.0.2.1", "fd00:64::8"];

fn dual_stack(internal: bool) -> Desired {
    let mut desired = desired();
    desired.networks[0].subnet6 = Some("fd00:64::/64".parse().unwrap());
    desired.networks[0].internal = internal;
    desired
}

/// Creates a namespace with a server that responds with the address of each client.
fn server() -> PathBuf {
    fixture::namespace(|| {
        for stream in TcpListener::bind(("::", PORT)).unwrap().incoming() {
            let mut stream = stream.unwrap();
            if let Ok(client) = stream.peer_addr() {
                // The client notices a failure.
                let _ = stream.write_all(client.ip().to_canonical().to_string().as_bytes());
            }
        }
    })
}

async fn attach_server(engine: &Engine, desired: &Desired) {
    let request = AttachRequest {
        network: desired.networks[0].clone(),
        address: desired.containers[0].attachments[0].address,
        mtu: None,
        settings: InterfaceSettings::default(),
    };
    engine.attach("one", &server(), &[request]).await.unwrap();
}

/// Returns the address from which the server at `to` sees the host connect.
fn source_seen_by(to: &str) -> Option<String> {
    let to = (to.parse::<IpAddr>().unwrap(), PORT).into();
    let mut stream = TcpStream::connect_timeout(&to, TIMEOUT).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();

    let mut source = String::new();
    stream.read_to_string(&mut source).ok()?;
    Some(source)
}

async fn expect_source(what: &str, to: &str, expected: &str) {
    let what = format!("{what}: {to} sees {expected}");
    until(&what, || source_seen_by(to), |seen| seen.as_deref() == Some(expected)).await;
}

pub(crate) fn host_connects_from_the_gateway() {
    let _outside = neighbour("up0", "192.0.2");
    run("ip", &["address", "add", UPLINK[1], "dev", "up0", "nodad"]);

    for (kind, is_internal) in FIREWALLS.into_iter().flat_map(|kind| [(kind, false), (kind, true)])
    {
        let (dir, desired) = (tempfile::tempdir().unwrap(), dual_stack(is_internal));
        let what = format!("{kind}, internal: {is_internal}");
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            engine.apply(&desired).await.unwrap();
            attach_server(&engine, &desired).await;
            for (address, gateway) in ADDRESSES.into_iter().zip(GATEWAYS) {
                expect_source(&what, address, gateway).await;
            }

            engine.detach("one").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

pub(crate) fn container_of_release_0_2_keeps_its_source_until_replaced() {
    let _outside = neighbour("up0", "192.0.2");
    run("ip", &["address", "add", UPLINK[1], "dev", "up0", "nodad"]);
    let (dir, desired) = (tempfile::tempdir().unwrap(), dual_stack(false));
    let start = async || {
        let engine = fixture::engine(FirewallKind::Nftables, dir.path()).await;
        engine.apply(&desired).await.unwrap();
        engine
    };
    let flush = |object: &str, addresses: [&str; 2]| {
        for (family, address) in ["-4", "-6"].into_iter().zip(addresses) {
            run("ip", &[family, object, "flush", "to", address]);
        }
    };

    // Reduce the saved state to what 0.2 wrote.
    fixture::block_on(async { attach_server(&start().await, &desired).await });
    let path = dir.path().join("switch");
    let state = fs::read_to_string(&path).unwrap();
    fs::write(&path, state.replace(r#""has_gateway_source":true,"#, "")).unwrap();
    flush("route", ADDRESSES);

    fixture::block_on(async {
        let engine = start().await;
        for (address, uplink) in ADDRESSES.into_iter().zip(UPLINK) {
            expect_source("the old container", address, uplink).await;
        }
        engine.detach("one").await.unwrap();
        attach_server(&engine, &desired).await;
    });

    // This deletes the IPv4 route to the container, and the source of the IPv6 route.
    flush("address", GATEWAYS);
    fixture::block_on(async {
        let engine = start().await;
        for (address, gateway) in ADDRESSES.into_iter().zip(GATEWAYS) {
            expect_source("the new container", address, gateway).await;
        }
        engine.detach("one").await.unwrap();
        engine.remove_all().await.unwrap();
    });
}

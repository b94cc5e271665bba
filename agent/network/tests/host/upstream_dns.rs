//! Tests from which network namespace upstream DNS queries are sent.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::thread;

use shoal_network::{Engine, FirewallKind};

use crate::fixture::{self, in_namespace, run_in};
use crate::switching::{container, desired};

/// A query with its TCP length prefix.
const QUERY: [u8; 21] = *b"\0\x13\0\x01\x01\0\0\x01\0\0\0\0\0\0\x01a\0\0\x01\0\x01";
const SERVFAIL: u8 = 2;
/// Response codes that identify the two resolvers.
const DIRECT: u8 = 8;
const TUNNELED: u8 = 9;

/// Starts a resolver that answers every query with `code`.
fn resolver(namespace: &Path, address: &'static str, code: u8) {
    let socket = in_namespace(namespace, move || UdpSocket::bind(address)).unwrap();
    let listener = in_namespace(namespace, move || TcpListener::bind(address)).unwrap();
    let mut message = QUERY;
    thread::spawn(move || {
        while let Ok((_, client)) = socket.recv_from(&mut message[2..]) {
            (message[4], message[5]) = (0x81, code);
            socket.send_to(&message[2..], client).unwrap();
        }
    });
    thread::spawn(move || {
        while let Ok((mut stream, _)) = listener.accept() {
            stream.read_exact(&mut message).unwrap();
            (message[4], message[5]) = (0x81, code);
            stream.write_all(&message).unwrap();
        }
    });
}

/// Returns the response codes over UDP and TCP.
fn resolve(namespace: &Path) -> [u8; 2] {
    let socket = in_namespace(namespace, || UdpSocket::bind("0.0.0.0:0")).unwrap();
    socket.send_to(&QUERY[2..], "127.0.0.11:53").unwrap();
    let mut stream = in_namespace(namespace, || TcpStream::connect("10.1.0.1:53")).unwrap();
    stream.write_all(&QUERY).unwrap();
    let mut response = [0; 6];
    stream.read_exact(&mut response).unwrap();
    [fixture::receive(&socket).unwrap().0[3] & 0xf, response[5] & 0xf]
}

/// Opens an engine with two containers. Returns it with the namespaces of the container "4", which
/// is registered as a DNS client, and of an ordinary container.
async fn engine_with_clients(dir: &Path) -> (Engine, PathBuf, PathBuf) {
    let engine = fixture::engine(FirewallKind::Nftables, dir).await;
    engine.apply(&desired()).await.unwrap();
    let app = container(&engine, 4, &[1], true).await;
    let ordinary = container(&engine, 5, &[1], false).await;
    engine.register_dns_client("4", &app).await.unwrap();
    (engine, app, ordinary)
}

pub(crate) fn queries_follow_the_routes_of_the_client() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("resolv.conf"), "nameserver 192.0.2.2\n").unwrap();
    resolver(&fixture::neighbour("up0", "192.0.2"), "0.0.0.0:53", DIRECT);
    let ip = |namespace: &Path, args: &str| {
        run_in(namespace, "ip", &Vec::from_iter(args.split(' ')));
    };
    fixture::block_on(async {
        let (engine, app, ordinary) = engine_with_clients(dir.path()).await;
        assert_eq!(resolve(&app), [DIRECT; 2]);

        ip(&app, "rule add to 192.0.2.2 prohibit");
        assert_eq!(resolve(&ordinary), [DIRECT; 2]);
        assert_eq!(resolve(&app), [SERVFAIL; 2]);

        // Like the far end of a tunnel, this resolver is reachable only from the namespace.
        ip(&app, "link set lo up");
        ip(&app, "rule del to 192.0.2.2 prohibit");
        ip(&app, "route add local 192.0.2.2 dev lo");
        resolver(&app, "0.0.0.0:53", TUNNELED);
        // Send more queries than the pool has sockets.
        for _ in 0..20 {
            assert_eq!(resolve(&app), [TUNNELED; 2]);
        }
        assert_eq!(resolve(&ordinary), [DIRECT; 2]);

        engine.detach("4").await.unwrap();
        assert_eq!(resolve(&container(&engine, 4, &[1], false).await), [DIRECT; 2]);
        engine.remove_all().await.unwrap();
    });
}

pub(crate) fn loopback_resolver_of_the_host_gets_no_query_that_would_bypass_a_tunnel() {
    let dir = tempfile::tempdir().unwrap();
    let servers = "nameserver 127.0.0.53\nnameserver 192.0.2.2\n";
    std::fs::write(dir.path().join("resolv.conf"), servers).unwrap();
    resolver(Path::new("/proc/self/ns/net"), "127.0.0.53:53", DIRECT);
    fixture::block_on(async {
        let (engine, app, ordinary) = engine_with_clients(dir.path()).await;
        let sh = |script: &str| run_in(&app, "sh", &["-ec", script]);
        // Like the far end of a tunnel, this resolver is reachable only from the namespace.
        sh("ip link set lo up; ip route add local 192.0.2.2 dev lo");
        resolver(&app, "0.0.0.0:53", TUNNELED);

        let tunnel =
            "ip link add tun type veth peer name far; ip link set tun up; ip link set far up
            ip route add default dev tun table 51; ip route add throw 127.0.0.11 table 51
            ip route add throw 10.0.0.0/8 table 51; ip rule add not fwmark 51 table 51";
        let kill_switch = "nft 'table ip vpn { chain output {
            type filter hook output priority 0; ip daddr != { 10.0.0.0/8, 127.0.0.0/8, 192.0.2.2 } drop
        }; }'";
        for (start, stop) in [
            (tunnel, "ip rule del not fwmark 51 table 51; ip link del tun"),
            ("ip route add 128.0.0.0/1 via 10.1.0.5", "ip route del 128.0.0.0/1"),
            ("ip route add unreachable 128.0.0.0/1", "ip route del 128.0.0.0/1"),
            (kill_switch, "nft delete table ip vpn"),
        ] {
            assert_eq!(resolve(&app), [DIRECT; 2], "before {start}");
            sh(start);
            assert_eq!(resolve(&app), [TUNNELED; 2], "{start}");
            assert_eq!(resolve(&ordinary), [DIRECT; 2], "{start}");
            sh(stop);
        }

        engine.remove_all().await.unwrap();
    });
}

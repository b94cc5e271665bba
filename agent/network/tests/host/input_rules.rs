//! Tests that published ports obey the host's input rules, and what their IPv6 clients look like.

use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_network::{Desired, Encryption, FirewallKind, PortHolder, keep_published_ports_open};
use shoal_proto::v1::{HostPorts, OwnedPorts, PortSpec};

use crate::fixture::{self, FIREWALLS, attach, in_namespace, neighbour, run, run_in, until};
use crate::published_ports::{ADDRESS, desired, published};

const TIMEOUT: Duration = Duration::from_millis(300);
/// Longer than the interval of the engine's checks.
const RELOAD_TIME: Duration = Duration::from_millis(1200);
const PORTS: [u16; 3] = [5432, 6379, 8080];

/// Shell commands for one kind of firewall.
struct HostFirewall {
    /// Drops by default, denies port 5432, and admits only 192.0.2.2 to port 8080.
    start: &'static str,
    allow_6379: &'static str,
    stop: &'static str,
}

const NFTABLES: HostFirewall = HostFirewall {
    start: "nft 'table inet site {
        set friends { type ipv4_addr; elements = { 192.0.2.2 }; }
        set open { type inet_service; }
        chain closed { counter reject; }
        chain input {
            type filter hook input priority 0; policy drop
            ct state established,related accept; iif lo accept
            tcp dport 5432 jump closed; tcp dport @open accept
            ip saddr @friends tcp dport 8080 accept
        }; }'",
    allow_6379: "nft add element inet site open '{ 6379 }'",
    stop: "nft delete table inet site",
};

const IPTABLES: HostFirewall = HostFirewall {
    start: "iptables -N closed; iptables -A closed -j REJECT; iptables -A INPUT -i lo -j ACCEPT
        iptables -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
        iptables -A INPUT -p tcp --dport 5432 -j closed
        iptables -A INPUT -s 192.0.2.2 -p tcp --dport 8080 -j ACCEPT; iptables -P INPUT DROP",
    allow_6379: "iptables -A INPUT -p tcp --dport 6379 -j ACCEPT",
    stop: "iptables -P INPUT ACCEPT; iptables -F INPUT; iptables -F closed; iptables -X closed",
};

/// Each backend with the other kind of rules, and then with its own.
const CASES: [(FirewallKind, HostFirewall); 4] = [
    (FirewallKind::Nftables, IPTABLES),
    (FirewallKind::Iptables, NFTABLES),
    (FirewallKind::Nftables, NFTABLES),
    (FirewallKind::Iptables, IPTABLES),
];

fn sh(script: &str) {
    run("sh", &["-ec", script]);
}

/// Creates a namespace with a server that responds with the address of each client.
fn server() -> PathBuf {
    fixture::namespace(|| {
        for stream in TcpListener::bind((Ipv4Addr::UNSPECIFIED, 80)).unwrap().incoming() {
            let mut stream = stream.unwrap();
            if let Ok(client) = stream.peer_addr() {
                // The client notices a failure.
                let _ = stream.write_all(client.ip().to_string().as_bytes());
            }
        }
    })
}

fn fetch(address: &str, port: u16) -> Option<String> {
    let to = (address.parse::<IpAddr>().unwrap(), port).into();
    let mut stream = TcpStream::connect_timeout(&to, TIMEOUT).ok()?;
    stream.set_read_timeout(Some(TIMEOUT * 10)).unwrap();
    let mut source = String::new();
    stream.read_to_string(&mut source).ok()?;
    Some(source)
}

/// Returns the ports that a client reaches at `address`.
fn open_ports(client: &Path, address: &'static str) -> Vec<u16> {
    in_namespace(client, move || {
        PORTS.into_iter().filter(|port| fetch(address, *port).is_some()).collect()
    })
}

fn with_ports(ports: &[u16]) -> Desired {
    let ports = ports.iter().copied().map(published).collect();
    Desired { encryption: Some(Encryption::default()), ..desired(ports) }
}

pub(crate) fn published_ports_obey_the_input_rules() {
    let (friend, external) = (neighbour("up0", "192.0.2"), neighbour("up1", "198.51.100"));
    for (kind, firewall) in CASES {
        let (dir, what) = (tempfile::tempdir().unwrap(), format!("{kind}, {}", firewall.stop));
        sh(firewall.start);
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            engine.apply(&with_ports(&PORTS)).await.unwrap();
            attach(&engine, "one", &server(), ADDRESS).await;

            // The ports are closed from the start.
            assert_eq!(open_ports(&external, "198.51.100.1"), [0; 0], "{what}");
            until(&what, || open_ports(&friend, "192.0.2.1"), |open| *open == [8080]).await;
            assert!(PORTS.iter().all(|port| fetch("127.0.0.1", *port).is_some()), "{what}");

            sh(firewall.allow_6379);
            until(&what, || open_ports(&external, "198.51.100.1"), |open| *open == [6379]).await;

            // No check may copy the empty ruleset in the middle of a reload.
            sh(firewall.stop);
            tokio::time::sleep(RELOAD_TIME).await;
            sh(firewall.start);
            assert!(!open_ports(&external, "198.51.100.1").contains(&5432), "{what}");
            until(&what, || open_ports(&external, "198.51.100.1"), Vec::is_empty).await;

            // A flush also deletes the copy, which must be back before the ports are.
            if let Some(table) = firewall.start.strip_prefix("nft '") {
                sh(&format!("nft 'flush ruleset; {table}"));
                let probe = || {
                    assert_eq!(open_ports(&external, "198.51.100.1"), [0; 0], "{what}");
                    open_ports(&friend, "192.0.2.1")
                };
                until(&what, probe, |open| *open == [8080]).await;
            }

            engine.detach("one").await.unwrap();
            engine.remove_all().await.unwrap();
        });
        let left = run("nft", &["list", "ruleset"]);
        assert!(!left.to_lowercase().contains("shoal"), "{what}: {left}");
        sh(firewall.stop);
    }
}

pub(crate) fn upgrade_closes_only_ports_that_are_denied_by_number() {
    let external = neighbour("up0", "198.51.100");
    let reached = || open_ports(&external, "198.51.100.1");
    for (kind, firewall) in &CASES[..2] {
        let (dir, what) = (tempfile::tempdir().unwrap(), firewall.stop);
        let file = dir.path().join("kept-ports");
        keep_published_ports_open(&file).unwrap();
        sh(firewall.start);
        fixture::block_on(async {
            let engine = fixture::engine(*kind, dir.path()).await;
            engine.apply(&with_ports(&[5432, 6379])).await.unwrap();
            engine.apply(&with_ports(&PORTS)).await.unwrap();
            attach(&engine, "one", &server(), ADDRESS).await;
            until(what, reached, |open| *open == [6379]).await;
            assert!(fs::read_to_string(&file).unwrap().contains("6379"), "{what}");

            sh(firewall.allow_6379);
            let kept = || engine.host_firewall().borrow().kept_ports.clone();
            let is_6379 = |kept: &OwnedPorts| kept.ports.is_some_and(|ports| ports.first == 6379);
            until(what, kept, |kept| !kept.iter().any(is_6379)).await;
            sh(firewall.stop);
            sh(firewall.start);
            until(what, reached, Vec::is_empty).await;

            sh(firewall.stop);
            until(what, reached, |open| *open == PORTS).await;
            engine.detach("one").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

/// Returns a shell command that loads an input chain with `rules`, which may use the sets and maps.
fn unreadable_firewall(rules: &str) -> String {
    format!(
        "nft 'table inet site {{
            set friends {{ type ipv4_addr; elements = {{ 192.0.2.2 }}; }}
            chain outside {{ tcp dport 5432 drop; reject; }}
            map zones {{ type ifname : verdict; elements = {{ up0 : jump outside }}; }}
            map ports {{ type inet_service : verdict; elements = {{ 22 : accept, 5432 : drop }}; }}
            chain input {{
                type filter hook input priority 0
                ct state established,related accept; iif lo accept
                {rules}
            }}; }}'"
    )
}

pub(crate) fn upgrade_keeps_ports_open_behind_rules_that_cannot_be_read() {
    let external = neighbour("up0", "198.51.100");
    let reached = || open_ports(&external, "198.51.100.1");
    let by_mark = "iptables -A INPUT -i lo -j ACCEPT; iptables -A INPUT -p tcp --dport 5432 -j DROP
        iptables -A INPUT -m conntrack --ctstate NEW -m mark ! --mark 7 -j DROP";
    let nftables = [
        "tcp dport 5432 drop; ip saddr != @friends drop",
        "iifname vmap @zones",
        "tcp dport vmap @ports; meta mark != 7 drop",
        "tcp dport vmap { 22 : accept, 5432 : drop, * : drop }",
    ];
    let nftables = nftables.map(|rules| (unreadable_firewall(rules), NFTABLES.stop));

    for (start, stop) in nftables.into_iter().chain([(by_mark.to_owned(), "iptables -F INPUT")]) {
        let dir = tempfile::tempdir().unwrap();
        keep_published_ports_open(&dir.path().join("kept-ports")).unwrap();
        sh(&start);
        fixture::block_on(async {
            let engine = fixture::engine(FirewallKind::Nftables, dir.path()).await;
            engine.apply(&with_ports(&[5432, 6379])).await.unwrap();
            engine.apply(&with_ports(&PORTS)).await.unwrap();
            attach(&engine, "one", &server(), ADDRESS).await;
            until(&start, reached, |open| *open == [6379]).await;

            engine.detach("one").await.unwrap();
            engine.remove_all().await.unwrap();
        });
        sh(stop);
    }
}

pub(crate) fn upgrade_keeps_the_ports_of_stopped_owners_open() {
    let external = neighbour("up0", "198.51.100");
    let owned = |owner: &str, published_port| {
        OwnedPorts::of(owner, &PortSpec { published_port, ..PortSpec::default() })
    };
    let published_by = |holder: PortHolder| {
        let mut desired = with_ports(&PORTS);
        let id = desired.services.keys().next().unwrap().clone();
        desired.service_mut(&id).unwrap().port_holder = Some(holder);
        desired
    };
    let container = |id: &str| PortHolder::Container { id: id.to_owned(), name: id.to_owned() };
    let service = |id: &str| PortHolder::Service { id: id.to_owned(), name: id.to_owned() };

    let dir = tempfile::tempdir().unwrap();
    keep_published_ports_open(&dir.path().join("kept-ports")).unwrap();
    sh(NFTABLES.start);
    fixture::block_on(async {
        let engine = fixture::engine(FirewallKind::Nftables, dir.path()).await;
        let container_ports = vec![owned("stopped", 5432), owned("stopped", 6379)];
        engine.apply(&Desired { container_ports, ..with_ports(&[]) }).await.unwrap();
        assert!(engine.host_firewall().borrow().awaits_host_ports);
        let host_ports = Some(HostPorts { ports: vec![owned("job", 8080)] });
        engine.apply(&Desired { host_ports, ..with_ports(&[]) }).await.unwrap();
        assert!(!engine.host_firewall().borrow().awaits_host_ports);
        attach(&engine, "one", &server(), ADDRESS).await;

        for (holder, expected) in [
            (container("stopped"), &[6379][..]),
            (service("new"), &[]),
            (service("job"), &[8080]),
            (container("new"), &[]),
        ] {
            let what = holder.to_string();
            engine.apply(&with_ports(&[])).await.unwrap();
            engine.apply(&published_by(holder)).await.unwrap();
            until(&what, || open_ports(&external, "198.51.100.1"), |open| open == expected).await;
        }

        engine.detach("one").await.unwrap();
        engine.remove_all().await.unwrap();
    });
}

pub(crate) fn ipv6_client_arrives_from_the_dummy_address() {
    let outside = neighbour("up0", "192.0.2");
    run("ip", &["address", "add", "2001:db8::1/64", "dev", "up0", "nodad"]);
    run_in(&outside, "ip", &["address", "add", "2001:db8::2/64", "dev", "up0", "nodad"]);
    for kind in FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            engine.apply(&with_ports(&[8080])).await.unwrap();
            attach(&engine, "one", &server(), ADDRESS).await;

            let remote = || in_namespace(&outside, || fetch("2001:db8::1", 8080));
            let source = until("the port responds", remote, Option::is_some).await;
            assert_eq!(source.as_deref(), Some("192.0.0.8"), "{kind}");
            assert_eq!(fetch("2001:db8::1", 8080).as_deref(), Some("10.64.0.1"), "{kind}");

            engine.detach("one").await.unwrap();
            engine.remove_all().await.unwrap();
        });
    }
}

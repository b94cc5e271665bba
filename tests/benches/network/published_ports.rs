//! Benchmarks a published port from an external client (DNAT) and over the node's loopback
//! interface (Shoal's or Docker's userland proxy).

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

use shoal_tests::bench_stats::{Report, wait};
use shoal_tests::{Host, Output, binary};

use crate::docker::Docker;
use crate::http::{self, Server};
use crate::namespace::Namespace;
use crate::shoal::{PORT, Shoal, TARGET, endpoint};

/// A client namespace and the address that it connects to.
struct HttpTarget {
    client: Namespace,
    to: SocketAddr,
}

impl HttpTarget {
    fn new(client: Namespace, address: Ipv4Addr) -> Self {
        Self { client, to: SocketAddr::from((address, PORT)) }
    }

    fn until_open(&self) {
        let to = self.to;
        wait("the published port responds", || self.client.run(move || http::get(to).is_ok()));
    }
}

pub(crate) fn measure(report: &mut Report, shoal: &Shoal, docker: Option<&Docker>) {
    let own = endpoint(shoal.manager(), "published");
    let theirs = docker.map(Docker::published);
    // Keep the servers running until this function returns.
    let _servers: Vec<Server> = [Some(&own), theirs.as_ref()]
        .into_iter()
        .flatten()
        .map(|place| Server::start(&place.namespace, TARGET, 1))
        .collect();
    let node = &shoal.manager().host;
    let outside = HttpTarget::new(shoal.client(), node.address().parse().unwrap());
    let loopback = HttpTarget::new(Namespace::of_host(node), Ipv4Addr::LOCALHOST);
    let docker_outside = docker.map(|docker| HttpTarget::new(docker.client(), docker.node().1));
    let docker_loopback =
        docker.map(|docker| HttpTarget::new(docker.node().0, Ipv4Addr::LOCALHOST));
    for (name, own, theirs) in [
        ("from outside", &outside, docker_outside.as_ref()),
        ("via loopback", &loopback, docker_loopback.as_ref()),
    ] {
        own.until_open();
        theirs.into_iter().for_each(HttpTarget::until_open);
        for (kind, keep_alive) in [("connection per request", false), ("keep-alive", true)] {
            let (mut figures, mut peers) = (Vec::new(), Vec::new());
            for _ in 0..report.runs {
                figures.push(http::rate(&own.client, own.to, keep_alive));
                if let Some(theirs) = theirs {
                    peers.push(http::rate(&theirs.client, theirs.to, keep_alive));
                }
            }
            let name = format!("published port {name}: {kind}, requests/s; vs. Docker");
            report.add(&name, figures, theirs.map(|_| peers), "");
        }
    }
    measure_behind_firewall(report, node, &outside);
}

/// Measures new connections that pass the last of 20 rules for single ports in the host's firewall.
fn measure_behind_firewall(report: &mut Report, node: &Host, outside: &HttpTarget) {
    let denied: String = (5000..5019).map(|port| format!("tcp dport {port} drop; ")).collect();
    let table = format!(
        "table inet bench {{ chain input {{ type filter hook input priority 0; \
         ct state established,related accept; {denied}tcp dport {PORT} accept; }}; }}"
    );
    let nft = |script: &str| assert!(node.command("nft").arg(script).status().unwrap().success());
    nft(&table);
    // Release 0.3, with which the results are compared, ignores the rules.
    let version = Output::of(Command::new(binary("agent")).arg("--version")).stdout;
    let is_copied = || node.run("nft", &["list", "tables"]).contains(".input.bench");
    wait("the rules are copied", || version.starts_with("agent 0.3.") || is_copied());

    let figures =
        (0..report.runs).map(|_| http::rate(&outside.client, outside.to, false)).collect();
    let name = "published port behind a host firewall: connection per request, requests/s";
    report.add(name, figures, None, "");

    nft("delete table inet bench");
    wait("the copy is removed", || !is_copied());
}

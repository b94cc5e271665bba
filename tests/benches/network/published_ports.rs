//! A published port, asked from outside, where the firewall's rules lead on, and on the node's
//! loopback, where a proxy does: the agent, or Docker's own.

use std::net::{Ipv4Addr, SocketAddr};

use shoal_tests::bench_stats::{Report, wait};

use crate::docker::Docker;
use crate::http::{self, Server};
use crate::namespace::Namespace;
use crate::shoal::{PORT, Shoal, TARGET, place};

/// One way to a port.
struct Way {
    client: Namespace,
    to: SocketAddr,
}

impl Way {
    fn new(client: Namespace, address: Ipv4Addr) -> Self {
        Self { client, to: SocketAddr::from((address, PORT)) }
    }

    fn until_open(&self) {
        let to = self.to;
        wait("the port answers", || self.client.run(move || http::get(to).is_ok()));
    }
}

pub(crate) fn measure(report: &mut Report, shoal: &Shoal, docker: Option<&Docker>) {
    let own = place(shoal.manager(), "published");
    let theirs = docker.map(Docker::published);
    // Until the end of this.
    let _servers: Vec<Server> = [Some(&own), theirs.as_ref()]
        .into_iter()
        .flatten()
        .map(|place| Server::start(&place.namespace, TARGET, 1))
        .collect();
    let node = &shoal.manager().host;
    let outside = Way::new(shoal.client(), node.address().parse().unwrap());
    let loopback = Way::new(Namespace::of_host(node), Ipv4Addr::LOCALHOST);
    let docker_outside = docker.map(|docker| Way::new(docker.client(), docker.node().1));
    let docker_loopback = docker.map(|docker| Way::new(docker.node().0, Ipv4Addr::LOCALHOST));
    for (name, own, theirs) in [
        ("from outside", &outside, docker_outside.as_ref()),
        ("by loopback", &loopback, docker_loopback.as_ref()),
    ] {
        own.until_open();
        theirs.into_iter().for_each(Way::until_open);
        for (kind, keep_alive) in [("a connection each", false), ("connections kept", true)] {
            let (mut figures, mut peers) = (Vec::new(), Vec::new());
            for _ in 0..report.runs {
                figures.push(http::rate(&own.client, own.to, keep_alive));
                if let Some(theirs) = theirs {
                    peers.push(http::rate(&theirs.client, theirs.to, keep_alive));
                }
            }
            let name = format!("published port {name}: requests/s, {kind}; beside docker");
            report.add(&name, figures, theirs.map(|_| peers), "");
        }
    }
}

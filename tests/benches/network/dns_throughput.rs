//! Benchmarks DNS under concurrent load against dnsmasq. Covers cluster names and unique external
//! names, which are forwarded to a stub resolver on another host.

use std::net::Ipv4Addr;
use std::path::Path;

use shoal_tests::bench_stats::Report;

use crate::dns::{self, Load, MAX_QUERIES, Resolver};
use crate::kernel_baseline::Bare;
use crate::namespace::Namespace;
use crate::shoal::{NAMES, RESOLVER, Shoal, endpoint, resolver};

/// A client namespace and the DNS server that it queries.
struct DnsTarget {
    client: Namespace,
    server: Ipv4Addr,
}

#[derive(Default)]
struct Samples {
    per_second: Vec<f64>,
    p99: Vec<f64>,
}

impl Samples {
    fn add(&mut self, load: &Load) {
        self.per_second.push(load.per_second);
        self.p99.push(load.p99);
    }
}

/// Runs the DNS benchmarks. `upstream` is the agents' resolver, or `None` if resolv.conf could not
/// be overridden.
pub(crate) fn measure(
    report: &mut Report,
    shoal: &Shoal,
    bare: &Bare,
    scratch: &Path,
    upstream: Option<&str>,
) {
    let resolvers = [&shoal.cluster.switch, &bare.switch].map(|switch| switch.host(RESOLVER));
    let _world: Vec<Resolver> =
        resolvers.iter().map(|host| Resolver::start(&Namespace::of_host(host))).collect();
    let own = DnsTarget {
        client: endpoint(shoal.manager(), "a").namespace,
        server: resolver(shoal.manager(), "a"),
    };
    let dnsmasq = bare.dnsmasq(scratch, &NAMES, resolvers[1].address());
    let peer = dnsmasq.as_ref().map(|dnsmasq| DnsTarget {
        client: bare.same_host().from.namespace,
        server: dnsmasq.address,
    });
    for target in [Some(&own), peer.as_ref()].into_iter().flatten() {
        dns::Prober::start(&target.client, target.server, NAMES[0]).longest_gap();
    }
    let known = |number: usize| NAMES[number % NAMES.len()].to_owned();
    compare(report, "cluster names", &own, peer.as_ref(), |_, number| known(number));
    if upstream.is_none() {
        println!("cannot override resolv.conf: skipping forwarded names");
        return;
    }
    let other = |run: usize, number: usize| format!("n{}.example.test", run * MAX_QUERIES + number);
    compare(report, "forwarded names", &own, peer.as_ref(), other);
}

fn compare(
    report: &mut Report,
    what: &str,
    own: &DnsTarget,
    peer: Option<&DnsTarget>,
    name: impl Fn(usize, usize) -> String,
) {
    let (mut figures, mut theirs) = (Samples::default(), Samples::default());
    for run in 0..report.runs {
        figures.add(&dns::load(&own.client, own.server, |number| name(run, number)));
        if let Some(peer) = peer {
            theirs.add(&dns::load(&peer.client, peer.server, |number| name(run, number)));
        }
    }
    let mut add = |figure: &str, own, theirs| {
        let name = format!("DNS for {what}: {figure}; vs. dnsmasq");
        report.add(&name, own, peer.map(|_| theirs), "");
    };
    add("throughput, responses/s", figures.per_second, theirs.per_second);
    add("latency (p99), ms", figures.p99, theirs.p99);
}

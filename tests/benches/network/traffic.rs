//! Benchmarks container-to-container traffic on one host and across two hosts.

use shoal_tests::bench_stats::Report;

use crate::docker::Docker;
use crate::kernel_baseline::Bare;
use crate::namespace::Pair;
use crate::shoal::Shoal;
use crate::tcp_stream;

pub(crate) fn measure(report: &mut Report, shoal: &Shoal, bare: &Bare, docker: Option<&Docker>) {
    let tracked = Bare::tracked();
    let docker_near = docker.map(Docker::same_host);
    compare(
        report,
        "one host",
        &shoal.same_host(),
        [bare.same_host(), tracked.same_host()],
        docker_near,
    );
    let docker_far = docker.and_then(|docker| {
        docker
            .cross_host()
            .inspect_err(|reason| println!("skipping docker's overlay: {reason}"))
            .ok()
    });
    compare(
        report,
        "two hosts",
        &shoal.cross_host(),
        [bare.cross_host(), tracked.cross_host()],
        docker_far,
    );
}

#[derive(Default)]
struct Samples {
    throughput: Vec<f64>,
    median: Vec<f64>,
    p99: Vec<f64>,
}

impl Samples {
    fn sample(&mut self, pair: &Pair) {
        self.throughput.push(tcp_stream::throughput(pair));
        let (median, p99) = tcp_stream::round_trip(pair);
        self.median.push(median);
        self.p99.push(p99);
    }
}

fn compare(
    report: &mut Report,
    topology: &str,
    shoal: &Pair,
    [bare, tracked]: [Pair; 2],
    docker: Option<Pair>,
) {
    assert!(
        shoal.is_reachable() && bare.is_reachable(),
        "endpoints cannot reach each other: {topology}"
    );
    let peers: Vec<(&str, Pair)> = [
        Some(("bare kernel", bare)),
        Some(("bare kernel with conntrack", tracked)),
        docker.map(|pair| ("Docker", pair)),
    ]
    .into_iter()
    .flatten()
    .collect();
    let mut own = Samples::default();
    let mut theirs: Vec<Samples> = peers.iter().map(|_| Samples::default()).collect();
    for _ in 0..report.runs {
        own.sample(shoal);
        for (figures, (_, pair)) in theirs.iter_mut().zip(&peers) {
            figures.sample(pair);
        }
    }
    for ((peer, _), figures) in peers.iter().zip(theirs) {
        let mut add = |what: &str, own: &[f64], theirs| {
            report.add(&format!("{topology}: {what}; vs. {peer}"), own.to_vec(), Some(theirs), "");
        };
        add("TCP throughput, Gbit/s", &own.throughput, figures.throughput);
        add("TCP round trip, us", &own.median, figures.median);
        add("TCP round trip (p99), us", &own.p99, figures.p99);
    }
}

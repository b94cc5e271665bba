//! Benchmarks container-to-container traffic on one host and across two hosts.

use shoal_tests::bench_stats::Report;

use crate::docker::Docker;
use crate::kernel_baseline::Bare;
use crate::namespace::Pair;
use crate::shoal::Shoal;
use crate::tcp_stream;

pub(crate) fn measure(report: &mut Report, shoal: &Shoal, bare: &Bare, docker: Option<&Docker>) {
    let tracked = Bare::tracked();
    let docker_near = docker.map(Docker::near);
    compare(report, "one host", &shoal.near(), [bare.near(), tracked.near()], docker_near);
    let docker_far = docker.and_then(|docker| {
        docker.far().inspect_err(|reason| println!("skipping docker's overlay: {reason}")).ok()
    });
    compare(report, "two hosts", &shoal.far(), [bare.far(), tracked.far()], docker_far);
}

#[derive(Default)]
struct Figures {
    throughput: Vec<f64>,
    median: Vec<f64>,
    slow: Vec<f64>,
}

impl Figures {
    fn take(&mut self, pair: &Pair) {
        self.throughput.push(tcp_stream::throughput(pair));
        let (median, slow) = tcp_stream::round_trip(pair);
        self.median.push(median);
        self.slow.push(slow);
    }
}

fn compare(
    report: &mut Report,
    place: &str,
    shoal: &Pair,
    [bare, tracked]: [Pair; 2],
    docker: Option<Pair>,
) {
    assert!(shoal.is_joined() && bare.is_joined(), "endpoints cannot reach each other: {place}");
    let peers: Vec<(&str, Pair)> = [
        Some(("bare", bare)),
        Some(("bare with conntrack", tracked)),
        docker.map(|pair| ("docker", pair)),
    ]
    .into_iter()
    .flatten()
    .collect();
    let mut own = Figures::default();
    let mut theirs: Vec<Figures> = peers.iter().map(|_| Figures::default()).collect();
    for _ in 0..report.runs {
        own.take(shoal);
        for (figures, (_, pair)) in theirs.iter_mut().zip(&peers) {
            figures.take(pair);
        }
    }
    for ((peer, _), figures) in peers.iter().zip(theirs) {
        let mut add = |what: &str, own: &[f64], theirs| {
            report.add(&format!("{place}: {what}; vs. {peer}"), own.to_vec(), Some(theirs), "");
        };
        add("TCP, Gbit/s", &own.throughput, figures.throughput);
        add("TCP round trip, us", &own.median, figures.median);
        add("TCP round trip, p99, us", &own.slow, figures.slow);
    }
}

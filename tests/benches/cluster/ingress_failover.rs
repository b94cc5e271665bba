//! Measures how long requests through the HTTP ingress stall when a node is lost.

use shoal_tests::bench_stats::Report;
use shoal_tests::ingress_failover::slowest_requests;

pub(crate) fn measure(runs: usize) {
    let samples = (0..runs).map(|_| slowest_requests());
    let (leader, quorum) = samples.map(|[leader, quorum]| (leader, quorum)).unzip();
    let mut report = Report::new(runs);
    report.add("leader lost: slowest GET request, s", leader, None, "<= 5");
    report.add("node and quorum lost: slowest GET request, s", quorum, None, "<= 5");
    report.print();
}

//! The Docker Engine API: the same CLI and Compose against Shoal's socket and against dockerd.

use std::fs;
use std::path::Path;

use shoal_tests::bench_stats::{Report, seconds};
use shoal_tests::{Agent, DockerCli, current_docker_client, hello_tar};

use crate::SHORT_SAMPLES_PER_RUN;
use crate::docker::Docker;

const IMAGE: &str = "api-bench";
const SERVICES: usize = 10;

pub(crate) fn measure(report: &mut Report, docker: Option<&Docker>) {
    if !current_docker_client("docker").exists() {
        println!("the current Docker CLI is not installed; skipping the Docker API");
        return;
    }
    let agent = Agent::start();
    let sockets = [Some(agent.docker_socket()), docker.map(Docker::socket)];
    let clients: Vec<_> = sockets.iter().flatten().map(|path| DockerCli::current(path)).collect();
    for cli in &clients {
        let command = r#"CMD ["/hello","counter"]"#;
        cli.must(&["import", "--change", command, hello_tar().to_str().unwrap(), IMAGE]);
    }
    let (own, peer) = compare(&clients, report.runs * SHORT_SAMPLES_PER_RUN, |cli| {
        // Without arguments, the program prints its usage and exits.
        seconds(|| assert_eq!(cli.run(&["run", "--rm", IMAGE, "/hello"]).code, 2))
    });
    report.add("Docker CLI: run --rm, ms", own, peer, "<= 0.3 x");
    compose_up(report, &clients, agent.dir());
}

/// Returns interleaved samples in milliseconds for Shoal and dockerd, after one warm-up run.
pub(crate) fn compare(
    clients: &[DockerCli],
    runs: usize,
    sample: impl Fn(&DockerCli) -> f64,
) -> (Vec<f64>, Option<Vec<f64>>) {
    let rounds: Vec<Vec<f64>> = (0..=runs).map(|_| clients.iter().map(&sample).collect()).collect();
    let column = |index: usize| rounds[1..].iter().map(|round| round[index] * 1000.0).collect();
    (column(0), (clients.len() > 1).then(|| column(1)))
}

fn compose_up(report: &mut Report, clients: &[DockerCli], dir: &Path) {
    let services: Vec<_> = (0..SERVICES).map(|n| format!("s{n}: {{image: {IMAGE}}}")).collect();
    let file = dir.join("compose.yaml");
    fs::write(&file, format!("name: api-bench\nservices: {{{}}}\n", services.join(", "))).unwrap();
    let file = file.to_str().unwrap();
    let (own, peer) = compare(clients, report.runs, |cli| {
        let time = seconds(|| drop(cli.must(&["compose", "-f", file, "up", "-d"])));
        cli.must(&["compose", "-f", file, "down", "-t", "0"]);
        time
    });
    report.add("Docker CLI: compose up -d with ten services, ms", own, peer, "<= 0.3 x");
}

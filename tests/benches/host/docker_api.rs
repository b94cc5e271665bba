//! The Docker Engine API: the same CLI and Compose against Shoal's socket and against dockerd.

use std::fs;
use std::path::Path;

use shoal_tests::bench_stats::{Report, seconds};
use shoal_tests::{Agent, DockerCli, current_docker_client, hello_tar};

use crate::docker::Docker;

const IMAGE: &str = "api-bench";
const SERVICES: usize = 10;
/// Default number of containers to list. Override with `SHOAL_BENCH_CONTAINERS`.
const CONTAINERS: usize = 500;
const CONCURRENT_STARTS: usize = 4;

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
    let (own, peer) = compare(&clients, report.runs * 4, |cli| {
        // Without arguments, the program prints its usage and exits.
        seconds(|| assert_eq!(cli.run(&["run", "--rm", IMAGE, "/hello"]).code, 2))
    });
    report.add("Docker CLI: run --rm, ms", own, peer, "<= 0.3 x");
    compose_up(report, &clients, agent.dir());
    list(report, &clients);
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

fn list(report: &mut Report, clients: &[DockerCli]) {
    let count =
        std::env::var("SHOAL_BENCH_CONTAINERS").map_or(CONTAINERS, |text| text.parse().unwrap());
    let names: Vec<String> = (0..count).map(|number| format!("listed-{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    for cli in clients {
        std::thread::scope(|scope| {
            for batch in names.chunks(count.div_ceil(CONCURRENT_STARTS)) {
                scope.spawn(move || {
                    // With a network, dockerd needs several minutes to start this many.
                    for name in batch {
                        cli.must(&["run", "-d", "--network", "none", "--name", name, IMAGE]);
                    }
                });
            }
        });
    }
    let (own, peer) = compare(clients, report.runs * 4, |cli| {
        seconds(|| assert!(cli.must(&["ps"]).lines().count() > count))
    });
    report.add(&format!("Docker CLI: ps with {count} running containers, ms"), own, peer, "<= 1 x");
    for cli in clients {
        cli.must(&[&["rm", "-f"], &names[..]].concat());
    }
}

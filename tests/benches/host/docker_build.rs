//! `docker build`: the same CLI and buildx against Shoal's socket and against dockerd's BuildKit.

use std::cell::Cell;
use std::fs;
use std::path::Path;

use shoal_tests::bench_stats::{Report, seconds};
use shoal_tests::{DockerCli, current_docker_client};

use crate::docker::Docker;
use crate::docker_api::compare;
use crate::shoal::Shoal;

const DOCKERFILE: &str = "\
FROM busybox
WORKDIR /app
COPY lock .
RUN cp lock installed
COPY . .
RUN cat main >built
";
const FILES_PER_DIR: usize = 100;

pub(crate) fn measure(report: &mut Report, shoal: &Shoal, docker: Option<&Docker>) {
    if !current_docker_client("docker").exists() {
        println!("the current Docker CLI is not installed; skipping docker build");
        return;
    }
    let archive = shoal.import_busybox();
    if let Some(docker) = docker {
        docker.must(&["import", &archive, "busybox"]);
    }
    let sockets = [Some(shoal.docker_socket()), docker.map(Docker::socket)];
    let clients: Vec<_> = sockets.iter().flatten().map(|path| DockerCli::current(path)).collect();
    for (label, files, megabytes) in [("20 files", 20, 0), ("5,000 files and 100 MB", 5_000, 100)] {
        let dir = tempfile::Builder::new().prefix("shoal-bench-").tempdir().unwrap();
        write_context(dir.path(), files, megabytes);
        let args = ["buildx", "build", "-t", "cli-bench", dir.path().to_str().unwrap()];
        let mut add = |case: &str, prepare: &dyn Fn(&DockerCli)| {
            let (own, peer) = compare(&clients, report.runs, |cli| {
                prepare(cli);
                seconds(|| drop(cli.must(&args)))
            });
            report.add(&format!("docker build of {label}, {case}, ms"), own, peer, "<= 1 x");
        };
        add("cold", &|cli| {
            let _ = cli.run(&["rmi", "cli-bench"]);
            assert_eq!(cli.request("POST", "/build/prune?all=1", "").0, 200);
        });
        add("cached", &|_| {});
        let edits = Cell::new(0_u32);
        add("one changed file", &|_| {
            fs::write(dir.path().join("main"), edits.replace(edits.get() + 1).to_string()).unwrap();
        });
    }
}

fn write_context(dir: &Path, files: usize, megabytes: usize) {
    for (name, text) in [("Dockerfile", DOCKERFILE), ("lock", "lock"), ("main", "main")] {
        fs::write(dir.join(name), text).unwrap();
    }
    fs::write(dir.join("asset"), b"0123456789".repeat(megabytes * 100_000)).unwrap();
    for number in 0..files {
        let parent = dir.join((number / FILES_PER_DIR).to_string());
        fs::create_dir_all(&parent).unwrap();
        fs::write(parent.join(number.to_string()), format!("line {number}\n").repeat(100)).unwrap();
    }
}

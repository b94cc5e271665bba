//! Compares builds of many small steps (cold and cached) and of slow commands with Docker. The parts
//! `host/docker-build` and `features` measure large contexts.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use shoal_tests::bench_stats::{Report, seconds};

use crate::docker::Docker;
use crate::shoal::Shoal;

const STEPS: usize = 20;

pub(crate) fn measure(report: &mut Report, shoal: &Shoal, docker: Option<&Docker>) {
    let dir = tempfile::Builder::new().prefix("shoal-bench-").tempdir().unwrap();
    let archive = shoal.import_busybox();
    let contexts = Contexts::write(dir.path());
    if let Some(docker) = docker {
        docker.must(&["import", &archive, "busybox"]);
    }
    contexts.measure(report, shoal, docker);
}

/// Build context directories.
struct Contexts {
    small: PathBuf,
    long: PathBuf,
}

impl Contexts {
    fn write(dir: &Path) -> Self {
        let context = |name: &str, dockerfile: &str| {
            let directory = dir.join(name);
            fs::create_dir(&directory).unwrap();
            fs::write(directory.join("Dockerfile"), dockerfile).unwrap();
            directory
        };
        let mut steps = "FROM busybox\nARG TURN\n".to_owned();
        for number in 0..STEPS {
            writeln!(steps, "RUN echo $TURN >/file{number}").unwrap();
        }
        let small = context("small", &steps);
        let commands = "RUN sleep 2; echo $TURN >/a\nRUN sleep 2; echo $TURN >/b\n";
        let long = context("long", &format!("FROM busybox\nARG TURN\n{commands}"));
        Self { small, long }
    }

    fn measure(&self, report: &mut Report, shoal: &Shoal, docker: Option<&Docker>) {
        let runs = report.runs;
        let build_args: Vec<String> = (0..runs).map(|arg| format!("TURN={arg}")).collect();
        let both = |context: &Path, arg: &str| {
            let own = seconds(|| shoal.build(context, arg));
            (own, docker.map(|docker| seconds(|| docker.build(context, arg))))
        };
        let mut add = |label: &str, samples: Vec<(f64, Option<f64>)>, target: &str| {
            let (own, peers): (Vec<f64>, Vec<Option<f64>>) = samples.into_iter().unzip();
            report.add(label, own, peers.into_iter().collect(), target);
        };

        let cold = build_args.iter().map(|arg| both(&self.small, arg)).collect();
        add("build of 20 small steps, s", cold, "<= 0.15 x");
        let cached = build_args.iter().map(|arg| both(&self.small, arg)).collect();
        add("cached rebuild of 20 small steps, s", cached, "<= 0.1 x");

        let long = build_args.iter().map(|arg| both(&self.long, arg)).collect();
        add("a build of commands that take 4 s, s", long, "<= 4.2 s");
    }
}

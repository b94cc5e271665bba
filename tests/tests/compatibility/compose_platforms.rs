//! Runs one unchanged compose file and the same checks on Docker Compose and on Shoal.

#![allow(clippy::print_stderr)] // Names the platform, so that a failure can be attributed.

use std::fs;
use std::process::{Command, Stdio};

use shoal_tests::{Host, Output, TestCluster, images_missing, serial_guard, skip, test_artifact};

use super::docker::engine::Docker;

const PROJECT: &str = "app";

/// A running project named `app`.
pub(crate) enum Deployment<'a> {
    Compose(&'a Docker),
    Shoal(&'a TestCluster),
}

/// Deploys `compose` on Docker Compose, and on a Shoal cluster of each size in `node_counts`. Calls
/// `check` each time that all services are healthy. `images` are names from examples/images.
pub(crate) fn on_each_platform(
    compose: &str,
    images: &[&str],
    node_counts: &[u8],
    check: impl Fn(&Deployment<'_>),
) {
    let _permit = serial_guard();
    if skip() || images_missing(images.iter().copied()) {
        return;
    }
    eprintln!("--- Docker Compose");
    check(&Deployment::Compose(&deploy_on_docker(compose, images)));
    for nodes in node_counts {
        eprintln!("--- Shoal, nodes: {nodes}");
        let cluster = TestCluster::start(1, nodes - 1);
        for agent in cluster.agents() {
            images.iter().for_each(|image| agent.import_packed(image));
        }
        let manager = &cluster.managers[0];
        let file = manager.file("compose.yml", compose);
        manager.must(&["stack", "deploy", "-f", &file, PROJECT, "--timeout", "180s"]);
        check(&Deployment::Shoal(&cluster));
    }
}

fn deploy_on_docker(compose: &str, images: &[&str]) -> Docker {
    let docker = Docker::start().expect("the comparison requires Docker");
    for image in images {
        let archive = test_artifact(&format!("{image}.tar")).display().to_string();
        let import = ["import", "-c", r#"ENTRYPOINT ["/start"]"#, &archive, image];
        succeeded(run(&docker, &shoal_prereq::program("docker"), &import));
    }
    fs::write(docker.dir().join("compose.yml"), compose).unwrap();
    let up = ["-p", PROJECT, "up", "--wait", "--wait-timeout", "180"];
    succeeded(run(&docker, "docker-compose", &up));
    docker
}

fn run(docker: &Docker, program: &str, args: &[&str]) -> Output {
    let output = Command::new(program)
        .args(args)
        .current_dir(docker.dir())
        .env("DOCKER_HOST", format!("unix://{}/docker.sock", docker.dir().display()))
        .env("DOCKER_CONFIG", docker.dir().join("config"))
        .stdin(Stdio::null())
        .output()
        .unwrap_or_else(|error| panic!("cannot run {program}: {error}; use \"make acceptance\""));
    Output {
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

#[track_caller]
fn succeeded(output: Output) -> String {
    assert_eq!(output.code, 0, "{output:#?}");
    output.stdout
}

impl Deployment<'_> {
    /// Runs a shell script in the first container of a service.
    pub(crate) fn exec(&self, service: &str, script: &str) -> Output {
        match self {
            Self::Compose(docker) => run(
                docker,
                "docker-compose",
                &["-p", PROJECT, "exec", "-T", service, "sh", "-c", script],
            ),
            Self::Shoal(cluster) => {
                let container = format!("{PROJECT}_{service}.1");
                cluster.managers[0].ctl(&["exec", &container, "sh", "-c", script])
            }
        }
    }

    /// Runs a script like [`Self::exec`], asserts that it succeeds and returns its stdout.
    #[track_caller]
    pub(crate) fn must(&self, service: &str, script: &str) -> String {
        succeeded(self.exec(service, script))
    }

    /// Returns the hosts. On every platform, 192.0.2.2 is another machine on their LAN.
    pub(crate) fn hosts(&self) -> Vec<&Host> {
        match self {
            Self::Compose(docker) => vec![&docker.host],
            Self::Shoal(cluster) => cluster.agents().into_iter().map(|agent| &agent.host).collect(),
        }
    }
}

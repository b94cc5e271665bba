//! The Docker baseline: a single-node swarm on an isolated host.

use std::fs;
use std::path::{Path, PathBuf};

use shoal_tests::bench_docker::BenchDocker;
use shoal_tests::bench_stats::{self, wait};
use shoal_tests::{BackgroundProcess, Host, hello_tar};

/// Address of a local registry, needed because Swarm contacts the registry for every task.
const REGISTRY: &str = "127.0.0.1:5999";
const IMAGE: &str = "127.0.0.1:5999/hello:latest";
// dnsrr is the only endpoint mode that works without IPVS in the kernel.
const FILE: &str = "services:\n  web:\n    image: 127.0.0.1:5999/hello:latest\n    \
                    command: [/hello, counter]\n    deploy: {endpoint_mode: dnsrr}\n";

pub(crate) struct Docker {
    daemon: BenchDocker,
    _registry: BackgroundProcess,
    host: Host,
}

impl Docker {
    /// Starts the daemon. Returns `None` if Docker is not available.
    pub(crate) fn start() -> Option<Self> {
        if !BenchDocker::is_available() {
            return None;
        }
        let host = Host::new();
        let daemon = BenchDocker::start(&host, "docker");
        let docker = Self { _registry: start_registry(&host, daemon.dir()), daemon, host };

        docker.import();
        docker.must(&["swarm", "init", "--advertise-addr", "127.0.0.1"]);
        Some(docker)
    }

    fn path(&self, name: &str) -> String {
        self.daemon.dir().join(name).display().to_string()
    }

    fn import(&self) {
        let tar = hello_tar();
        let cmd = r#"CMD ["/hello","web"]"#;
        self.must(&["import", "--change", cmd, tar.to_str().unwrap(), IMAGE]);
        self.must(&["push", "-q", IMAGE]);
    }

    pub(crate) fn must(&self, args: &[&str]) -> String {
        self.daemon.must(args)
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.daemon.socket()
    }

    pub(crate) fn pid(&self) -> u32 {
        self.daemon.pid()
    }

    pub(crate) fn host(&self) -> &Host {
        &self.host
    }

    pub(crate) fn version(&self) -> String {
        self.must(&["version", "--format", "{{.Server.Version}}"]).trim().to_owned()
    }

    fn containers(&self) -> usize {
        self.must(&["ps", "-aq", "--filter", "label=com.docker.swarm.service.name=bench_web"])
            .lines()
            .count()
    }

    pub(crate) fn deploy(&self) {
        fs::write(self.path("bench.yml"), format!("version: \"3.8\"\n{FILE}")).unwrap();
        self.must(&["stack", "deploy", "--detach", "-c", &self.path("bench.yml"), "bench"]);
        self.wait_for(1);
    }

    fn wait_for(&self, replicas: u32) {
        let wanted = format!("{replicas}/{replicas}");
        wait("docker's tasks run", || {
            self.must(&["service", "ls", "--format", "{{.Replicas}}"]).trim() == wanted
        });
    }

    pub(crate) fn remove(&self) {
        // Removal sometimes fails right after a deploy.
        wait("docker removes the stack", || self.daemon.run(&["stack", "rm", "bench"]).code == 0);
        wait("docker's stack is gone", || self.containers() == 0);
        wait("the stack's network is removed", || {
            self.must(&["network", "ls", "-q", "--filter", "name=bench_"]).is_empty()
        });
    }

    pub(crate) fn scale(&self, replicas: u32) {
        self.must(&["service", "scale", "-d", &format!("bench_web={replicas}")]);
        self.wait_for(replicas);
        if replicas == 1 {
            wait("docker's other containers are gone", || {
                let running = self.must(&["ps", "-q"]);
                running.lines().count() == 1
            });
        }
    }

    pub(crate) fn build(&self, context: &Path, argument: &str) {
        let context = context.to_str().unwrap();
        self.must(&["build", "-q", "--build-arg", argument, "-t", "bench", context]);
    }

    /// Starts the container used by the exec benchmark.
    pub(crate) fn run_in_background(&self) {
        self.must(&["run", "-d", "--name", "bench", IMAGE, "/hello", "counter"]);
    }

    pub(crate) fn run_to_completion(&self) {
        assert_eq!(self.daemon.run(&["run", "--rm", IMAGE, "/hello"]).code, 2);
    }

    pub(crate) fn exec(&self) {
        assert_eq!(self.daemon.run(&["exec", "bench", "/hello"]).code, 2);
    }

    pub(crate) fn pull(&self, image: &str) {
        self.must(&["pull", "-q", image]);
    }

    pub(crate) fn remove_image(&self, image: &str) {
        self.must(&["image", "rm", image]);
    }

    pub(crate) fn rss_megabytes(&self) -> f64 {
        self.daemon.daemon_megabytes().iter().sum()
    }

    pub(crate) fn shim_private_kilobytes(&self) -> f64 {
        bench_stats::private_kilobytes(&self.daemon.processes("containerd-shim"))
    }

    pub(crate) fn shim_pss_kilobytes(&self) -> f64 {
        bench_stats::proportional_kilobytes(&self.daemon.processes("containerd-shim"))
    }
}

/// Serves a registry at [`REGISTRY`], with its files in `dir`.
fn start_registry(host: &Host, dir: &Path) -> BackgroundProcess {
    let config = format!(
        "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: {REGISTRY}}}\n",
        dir.join("registry").display(),
    );
    let file = dir.join("registry.yml");
    fs::write(&file, config).unwrap();

    let program = shoal_prereq::program("docker-registry");
    let registry = host.start(&program, &["serve", file.to_str().unwrap()]);
    let url = format!("http://{REGISTRY}/v2/");
    wait("the registry responds", || !host.run("curl", &["-s", &url]).is_empty());
    registry
}

//! The Docker baseline: a single-node swarm on an isolated host.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use shoal_tests::{Host, hello_tar};

use shoal_tests::bench_stats::{self, wait};

/// The client packaged with the daemon. Another client on PATH may lack a matching builder.
const CLIENT: &str = "/usr/bin/docker";
/// Address of a local registry, needed because Swarm contacts the registry for every task.
const REGISTRY: &str = "127.0.0.1:5999";
const IMAGE: &str = "127.0.0.1:5999/hello:latest";
// dnsrr is the only endpoint mode that works without IPVS in the kernel.
const FILE: &str = "services:\n  web:\n    image: 127.0.0.1:5999/hello:latest\n    \
                    command: [/hello, counter]\n    deploy: {endpoint_mode: dnsrr}\n";

pub(crate) struct Docker {
    host: Host,
    dir: tempfile::TempDir,
    children: Vec<Child>,
    has_buildkit: bool,
}

impl Docker {
    /// Starts the daemon. Returns `None` if Docker is not installed or comparisons are disabled.
    pub(crate) fn start() -> Option<Self> {
        let needed = [CLIENT, "/usr/sbin/dockerd", "/usr/bin/docker-registry"];
        if crate::is_shoal_only() || !needed.iter().all(|path| Path::new(path).exists()) {
            return None;
        }
        let dir = tempfile::Builder::new().prefix("shoal-bench-").tempdir().unwrap();
        let mut docker = Self { host: Host::new(), dir, children: Vec::new(), has_buildkit: true };
        docker.start_registry();
        docker.start_daemon();
        docker.import();
        docker.find_buildkit();
        docker.must(&["swarm", "init", "--advertise-addr", "127.0.0.1"]);
        Some(docker)
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn start_registry(&mut self) {
        let config = format!(
            "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: {REGISTRY}}}\n",
            self.path("registry"),
        );
        fs::write(self.path("registry.yml"), config).unwrap();
        let mut command = self.host.command("docker-registry");
        command.args(["serve", &self.path("registry.yml")]);
        self.spawn(command, "registry.log");
    }

    fn spawn(&mut self, mut command: Command, log: &str) {
        let log = fs::File::create(self.path(log)).unwrap();
        let child = command
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        self.children.push(child);
    }

    fn start_daemon(&mut self) {
        // No resolver listens on loopback, so DNS lookups fail immediately.
        fs::write(self.path("resolv.conf"), "nameserver 127.0.0.1\n").unwrap();
        let script = format!(
            "mount --bind {0}/resolv.conf /etc/resolv.conf && exec dockerd --data-root {0}/data \
             --exec-root {0}/exec --host unix://{0}/docker.sock --pidfile {0}/pid --log-level error",
            self.dir.path().display()
        );
        let mut command = self.host.command("unshare");
        command.args(["-m", "sh", "-c", &script]);
        self.spawn(command, "daemon.log");
        wait("dockerd responds", || self.docker(&["version"]).is_some());
    }

    fn import(&self) {
        let tar = hello_tar();
        let cmd = r#"CMD ["/hello","web"]"#;
        self.must(&["import", "--change", cmd, tar.to_str().unwrap(), IMAGE]);
        self.must(&["push", "-q", IMAGE]);
    }

    fn docker(&self, args: &[&str]) -> Option<String> {
        let socket = format!("unix://{}", self.path("docker.sock"));
        let output = Command::new(CLIENT)
            .args(["--host", &socket])
            .env("DOCKER_BUILDKIT", if self.has_buildkit { "1" } else { "0" })
            .args(args)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        if !output.status.success() && self.children.len() > 2 {
            eprintln!("docker {args:?}: {}", String::from_utf8_lossy(&output.stderr));
        }
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }

    pub(crate) fn must(&self, args: &[&str]) -> String {
        self.docker(args).unwrap_or_else(|| {
            panic!("docker {args:?}\n{}", fs::read_to_string(self.path("daemon.log")).unwrap())
        })
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.path("docker.sock").into()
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
        self.must(&["stack", "deploy", "-c", &self.path("bench.yml"), "bench"]);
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
        wait("docker removes the stack", || self.docker(&["stack", "rm", "bench"]).is_some());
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

    /// Detects BuildKit support, which requires the buildx plugin since Docker 23.
    fn find_buildkit(&mut self) {
        let context = self.path("empty");
        fs::create_dir(&context).unwrap();
        fs::write(format!("{context}/Dockerfile"), "FROM scratch\nLABEL a=b\n").unwrap();
        self.has_buildkit = self.docker(&["build", "-q", &context]).is_some();
    }

    pub(crate) fn has_buildkit(&self) -> bool {
        self.has_buildkit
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
        assert!(self.exit_code(&["run", "--rm", IMAGE, "/hello"]) == Some(2));
    }

    pub(crate) fn exec(&self) {
        assert!(self.exit_code(&["exec", "bench", "/hello"]) == Some(2));
    }

    /// Runs `docker`, discards its output and returns the exit code.
    fn exit_code(&self, args: &[&str]) -> Option<i32> {
        let socket = format!("unix://{}", self.path("docker.sock"));
        let mut command = Command::new(CLIENT);
        command.args(["--host", &socket]).args(args).stdin(Stdio::null());
        command.output().unwrap().status.code()
    }

    pub(crate) fn pull(&self, image: &str) {
        self.must(&["pull", "-q", image]);
    }

    pub(crate) fn remove_image(&self, image: &str) {
        self.must(&["image", "rm", image]);
    }

    pub(crate) fn rss_megabytes(&self) -> f64 {
        let dir = self.path("");
        let daemon = bench_stats::processes(&["dockerd", &dir]);
        let containerd = bench_stats::processes(&["containerd\0--config", &dir]);
        bench_stats::rss_megabytes(&[daemon, containerd].concat())
    }

    pub(crate) fn shim_private_kilobytes(&self) -> f64 {
        let dir = self.path("exec");
        bench_stats::private_kilobytes(&bench_stats::processes(&["containerd-shim", &dir]))
    }

    pub(crate) fn shim_pss_kilobytes(&self) -> f64 {
        let dir = self.path("exec");
        bench_stats::proportional_kilobytes(&bench_stats::processes(&["containerd-shim", &dir]))
    }
}

impl Drop for Docker {
    fn drop(&mut self) {
        for line in self.docker(&["ps", "-aq"]).unwrap_or_default().lines() {
            self.docker(&["rm", "-f", line]);
        }
        self.docker(&["swarm", "leave", "-f"]);
        for child in &mut self.children {
            let _ = Command::new("kill").arg(child.id().to_string()).status();
            let _ = child.wait();
        }
    }
}

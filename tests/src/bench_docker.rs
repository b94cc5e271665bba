//! Runs the Docker that the benchmarks compare with, which scripts/bench-docker.sh unpacks.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::bench_stats::{processes, rss_megabytes, wait};
use crate::{Host, Output, workspace_root};

/// The address of [`crate::Registry::serve_external`] on host 4 of a switch. Daemons use it without
/// TLS.
pub const REGISTRY: &str = "192.0.2.14:5998";

/// A Docker daemon and its CLI. Dropping it stops the daemon and removes its files.
pub struct BenchDocker {
    hostname: String,
    dir: tempfile::TempDir,
    daemon: Option<Child>,
}

fn unpacked(path: &str) -> PathBuf {
    workspace_root().join("target/bench-docker").join(path)
}

impl BenchDocker {
    /// Returns whether Docker is unpacked and `SHOAL_BENCH_ALONE` is not set. Reports it if not.
    #[must_use]
    pub fn is_available() -> bool {
        let is_enabled = std::env::var_os("SHOAL_BENCH_ALONE").is_none();
        let is_available = is_enabled && unpacked("complete").exists();
        if !is_available {
            println!("Docker is not unpacked or is disabled; skipping the comparison");
        }
        is_available
    }

    /// Starts an empty daemon on `host`, and waits until it responds.
    #[must_use]
    pub fn start(host: &Host, hostname: &str) -> Self {
        let dir = tempfile::Builder::new().prefix("shoal-bench-").tempdir().unwrap();
        // No resolver listens on loopback, so DNS lookups fail immediately.
        fs::write(dir.path().join("resolv.conf"), "nameserver 127.0.0.1\n").unwrap();
        fs::create_dir(dir.path().join("cli")).unwrap();
        symlink(unpacked("config/cli-plugins"), dir.path().join("cli/cli-plugins")).unwrap();

        let mut docker = Self { hostname: hostname.to_owned(), dir, daemon: None };
        docker.spawn(host);
        wait("dockerd responds", || docker.run(&["version"]).code == 0);
        docker
    }

    /// Starts the daemon with its existing data, without waiting.
    pub fn spawn(&mut self, host: &Host) {
        // A private /run hides the host's containerd. It may also hide the target of resolv.conf.
        let script = format!(
            "hostname {hostname} && mount -t tmpfs none /run && \
             {{ [ -e /etc/resolv.conf ] || install -D /dev/null $(readlink -m /etc/resolv.conf); }} && \
             mount --bind {dir}/resolv.conf /etc/resolv.conf && PATH={bin}:$PATH && \
             exec dockerd --data-root {dir}/data --exec-root {dir}/exec --pidfile {dir}/pid \
             --host unix://{dir}/docker.sock --insecure-registry {REGISTRY} --log-level error",
            hostname = self.hostname,
            dir = self.dir().display(),
            bin = unpacked("bin").display(),
        );

        let log = File::options().create(true).append(true).open(self.dir().join("log")).unwrap();
        let mut command = host.command("unshare");
        command.args(["-m", "-u", "sh", "-c", &script]);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.daemon = Some(command.spawn().unwrap());
    }

    /// Stops the daemon and its containers, and discards the files that a reboot would.
    pub fn shut_down(&mut self) {
        let Some(mut daemon) = self.daemon.take() else { return };
        let _ = Command::new("kill").arg(daemon.id().to_string()).status();
        let _ = daemon.wait();
        let _ = fs::remove_dir_all(self.dir().join("exec"));
    }

    /// Returns the daemon's directory, which is on the command line of containerd and the shims too.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the path of the API socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.dir().join("docker.sock")
    }

    /// Returns the PID of the running dockerd.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.daemon.as_ref().expect("dockerd should be running").id()
    }

    /// Returns the PIDs of the daemon's processes whose command line contains `word`.
    #[must_use]
    pub fn processes(&self, word: &str) -> Vec<u32> {
        processes(&[word, &self.dir().to_string_lossy()])
    }

    /// Returns the RSS of dockerd and that of its containerd, in MiB.
    #[must_use]
    pub fn daemon_megabytes(&self) -> [f64; 2] {
        [rss_megabytes(&[self.pid()]), rss_megabytes(&self.processes("containerd\0--config"))]
    }

    /// Runs the CLI.
    #[must_use]
    pub fn run(&self, args: &[&str]) -> Output {
        self.output(Command::new(unpacked("bin/docker")).args(args))
    }

    /// Runs the CLI, and kills it after `seconds`.
    #[must_use]
    pub fn run_within(&self, seconds: u32, args: &[&str]) -> Output {
        let mut command = Command::new("timeout");
        self.output(command.arg(seconds.to_string()).arg(unpacked("bin/docker")).args(args))
    }

    /// Runs the CLI, asserts that it succeeds and returns its stdout.
    pub fn must(&self, args: &[&str]) -> String {
        let output = self.run(args);
        let log = || fs::read_to_string(self.dir().join("log")).unwrap_or_default();
        assert_eq!(output.code, 0, "docker {args:?}: {output:#?}\n{}", log());
        output.stdout
    }

    fn output(&self, command: &mut Command) -> Output {
        command.env("DOCKER_HOST", format!("unix://{}", self.socket().display()));
        command.env("DOCKER_CONFIG", self.dir().join("cli"));
        Output::of(command.env_remove("DOCKER_CONTEXT").env_remove("DOCKER_BUILDKIT"))
    }
}

impl Drop for BenchDocker {
    fn drop(&mut self) {
        // The daemon would wait ten seconds for each container that ignores SIGTERM.
        let containers = self.run_within(10, &["ps", "-q"]).stdout;
        let remove: Vec<&str> = ["rm", "-f"].into_iter().chain(containers.lines()).collect();
        let _ = self.run_within(60, &remove);
        let _ = self.run_within(10, &["swarm", "leave", "-f"]);
        self.shut_down();
    }
}

//! Runs Debian's Docker daemon on a simulated host.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use shoal_prereq::{lacks_program, program};

use crate::{DockerCli, Host, timeout_multiplier};

/// containerd configuration. Like dockerd's default, it disables the CRI plugin, which is slow to
/// start.
const CONTAINERD_CONFIG: &str = "version = 2\ndisabled_plugins = [\"io.containerd.grpc.v1.cri\"]\n";
/// Time to wait for dockerd to respond after starting.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// A Docker daemon. Dropping it removes its containers and files.
pub struct Dockerd {
    dir: tempfile::TempDir,
    containerd: Child,
    daemon: Option<Child>,
}

impl Dockerd {
    /// Starts the daemon, or returns `None` if the test is skipped for lack of Docker.
    #[must_use]
    pub fn start(host: &Host) -> Option<Self> {
        if ["docker", "dockerd", "containerd"].into_iter().any(lacks_program) {
            return None;
        }
        let dir = tempfile::Builder::new().prefix("shoal-docker-").tempdir().unwrap();
        fs::write(dir.path().join("containerd.toml"), CONTAINERD_CONFIG).unwrap();
        // Use a private /run in case another daemon is running. Start containerd separately,
        // because dockerd waits only 15 seconds for one that it manages.
        let script = format!(
            "mount --make-rshared / && mount -t tmpfs none /run && exec {1} --root {0}/containerd \
             --config {0}/containerd.toml --state {0}/state --address {0}/containerd.sock",
            dir.path().display(),
            program("containerd")
        );
        let mut command = host.command("unshare");
        command.args(["-m", "--propagation", "private", "sh", "-c", &script]);
        let mut docker = Self { containerd: spawn(&mut command, dir.path()), dir, daemon: None };
        // From then on, containerd is in the namespaces that dockerd joins.
        docker.wait_until(|| docker.dir().join("containerd.sock").exists());
        docker.restart();
        Some(docker)
    }

    /// Returns the directory that holds the daemon's data and its socket.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the path of the API socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.dir().join("docker.sock")
    }

    /// Restarts the daemon, which then applies the restart policies as it does after a reboot.
    pub fn restart(&mut self) {
        self.daemon.take().iter_mut().for_each(terminate);
        let script = format!(
            "exec {1} --data-root {0}/data --exec-root {0}/exec --containerd {0}/containerd.sock \
             --pidfile {0}/pid --host unix://{0}/docker.sock --log-level error \
             --exec-opt native.cgroupdriver=cgroupfs --cgroup-parent /{2}",
            self.dir().display(),
            program("dockerd"),
            self.cgroup()
        );
        let mut command = Command::new("nsenter");
        command.args(["-m", "-n", "-t", &self.containerd.id().to_string(), "sh", "-c", &script]);
        self.daemon = Some(spawn(&mut command, self.dir()));
        let cli = DockerCli::debian(&self.socket());
        self.wait_until(|| self.socket().exists() && cli.run(&["version"]).code == 0);
    }

    /// Returns the parent cgroup of the daemon's containers.
    fn cgroup(&self) -> String {
        self.dir().file_name().unwrap_or_default().display().to_string()
    }

    fn wait_until(&self, is_ready: impl Fn() -> bool) {
        let deadline = Instant::now() + STARTUP_TIMEOUT * timeout_multiplier();
        while !is_ready() {
            let log = || fs::read_to_string(self.dir().join("log")).unwrap_or_default();
            assert!(Instant::now() < deadline, "Docker failed to start: {}", log());
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

fn spawn(command: &mut Command, dir: &Path) -> Child {
    let log = File::options().create(true).append(true).open(dir.join("log")).unwrap();
    command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()
}

fn terminate(child: &mut Child) {
    let _ = Command::new("kill").arg(child.id().to_string()).status();
    let _ = child.wait();
}

impl Drop for Dockerd {
    fn drop(&mut self) {
        let _ = DockerCli::debian(&self.socket()).shell("docker ps -aq | xargs -r docker rm -f");
        self.daemon.iter_mut().chain([&mut self.containerd]).for_each(terminate);
        let mut find = Command::new("find");
        find.args(["/sys/fs/cgroup", "-depth", "-type", "d", "-path"]);
        let _ =
            find.arg(format!("*/{}*", self.cgroup())).args(["-exec", "rmdir", "{}", ";"]).output();
    }
}

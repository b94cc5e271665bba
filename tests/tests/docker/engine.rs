//! Runs shell commands against the Docker or Shoal CLI.

#![allow(clippy::print_stderr)] // Prints the reason for a skip.

use std::fmt;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use shoal_tests::{Host, patience};

const HELPERS: &str = include_str!("case.sh");
/// Timeout per case, in seconds.
const LIMIT: u32 = 60;
/// containerd configuration. Like dockerd's default, it disables the CRI plugin, which is slow to
/// start.
const CONTAINERD: &str = "version = 2\ndisabled_plugins = [\"io.containerd.grpc.v1.cri\"]\n";
/// Time to wait for dockerd to respond after starting.
const START: Duration = Duration::from_secs(30);

/// The exit code, output and duration of a test case.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) code: Option<i32>,
    pub(super) out: String,
    err: String,
    pub(super) took: Duration,
}

impl Answer {
    /// Returns whether the exit code and stdout equal those of `other`.
    pub(super) fn is_as(&self, other: &Self) -> bool {
        (self.code, &self.out) == (other.code, &other.out)
    }

    /// Returns whether the shell rejected the commands, in which case both engines would match
    /// without being tested.
    pub(super) fn is_misspelt(&self) -> bool {
        self.err.contains("syntax error") || self.err.contains("command not found")
    }

    /// Creates a result from cached values.
    pub(super) fn known(code: i32, out: String) -> Self {
        Self { code: Some(code), out, err: String::new(), took: Duration::ZERO }
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}\n{}{}", self.code, self.out, self.err)
    }
}

/// A container engine under test.
pub(super) struct Engine {
    dir: PathBuf,
}

impl Engine {
    /// Creates an engine whose CLI is invoked as `command`.
    pub(super) fn new(dir: &Path, command: &str) -> Self {
        fs::create_dir_all(dir).unwrap();
        let program = dir.join("x");
        fs::write(&program, format!("#!/bin/sh\nexec {command} \"$@\"\n")).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        Self { dir: dir.to_owned() }
    }

    /// Returns the path of the wrapper script that cases call instead of `docker`.
    pub(super) fn program(&self) -> PathBuf {
        self.dir.join("x")
    }

    /// Runs bash commands in an empty directory.
    pub(super) fn run(&self, commands: &str) -> Answer {
        let (folder, home) = (self.dir.join("case"), self.dir.join("home"));
        let _ = fs::remove_dir_all(&folder);
        fs::create_dir_all(&folder).unwrap();
        let limit = (LIMIT * patience()).to_string();
        let begun = Instant::now();
        let output = Command::new("timeout")
            .args(["-s", "KILL", &limit, "bash", "-c", &format!("{HELPERS}\n{commands}")])
            .current_dir(folder)
            .env("X", self.program())
            .envs([("LANG", "C.UTF-8"), ("NO_COLOR", "1")])
            .env("HOME", home)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        Answer {
            code: output.status.code(),
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
            took: begun.elapsed(),
        }
    }

    /// Runs a case and removes the resources it leaves behind.
    pub(super) fn answer(&self, name: &str, commands: &str) -> Answer {
        let answer = self.run(commands);
        self.run("tidy");
        if patience() > 1 {
            // Print progress on slow, emulated machines.
            eprintln!("{:.0} s: {name} ({})", answer.took.as_secs_f32(), self.dir.display());
        }
        answer
    }
}

/// A Docker daemon on an isolated host.
pub(super) struct Docker {
    pub(super) host: Host,
    dir: tempfile::TempDir,
    daemon: Child,
    /// Parent cgroup of the daemon's containers.
    cgroup: String,
}

impl Docker {
    /// Starts the daemon, or prints a reason and returns `None` if Docker is unavailable. See
    /// [`super`] for when this is a failure.
    pub(super) fn start() -> Option<Self> {
        let programs = ["/usr/bin/docker", "/usr/sbin/dockerd"];
        if let Some(lack) = programs.iter().find(|path| !Path::new(path).exists()) {
            return lacking(&format!("{lack} not found; install the docker.io package"));
        }
        let host = Host::new();
        let dir = tempfile::Builder::new().prefix("shoal-docker-").tempdir().unwrap();
        let cgroup = dir.path().file_name().unwrap_or_default().display().to_string();
        fs::write(dir.path().join("containerd.toml"), CONTAINERD).unwrap();
        // Use a private /run in case another daemon is running. Start containerd separately,
        // because dockerd waits only 15 seconds for one that it manages.
        let script = format!(
            "mount --make-rshared / && mount -t tmpfs none /run || exit
             containerd --config {0}/containerd.toml --root {0}/containerd --state {0}/state --address {0}/containerd.sock &
             echo $! >{0}/containerd.pid
             exec dockerd --data-root {0}/data --exec-root {0}/exec --containerd {0}/containerd.sock \
             --pidfile {0}/pid --host unix://{0}/docker.sock --log-level error \
             --exec-opt native.cgroupdriver=cgroupfs --cgroup-parent /{cgroup}",
            dir.path().display()
        );
        let log = fs::File::create(dir.path().join("log")).unwrap();
        let mut command = host.command("unshare");
        command.args(["-m", "--propagation", "private", "sh", "-c", &script]).stdin(Stdio::null());
        let daemon = command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        let docker = Self { host, dir, daemon, cgroup };
        let begun = Instant::now();
        while docker.engine().run("$X version").code != Some(0) {
            if begun.elapsed() > START * patience() {
                let log = fs::read_to_string(docker.dir.path().join("log")).unwrap_or_default();
                let last = log.lines().last().unwrap_or_default();
                return lacking(&format!("Docker failed to start: {last}"));
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        Some(docker)
    }

    pub(super) fn engine(&self) -> Engine {
        let dir = self.dir.path();
        Engine::new(
            &dir.join("cases"),
            &format!("/usr/bin/docker --host unix://{}/docker.sock", dir.display()),
        )
    }
}

fn lacking(why: &str) -> Option<Docker> {
    assert!(std::env::var_os("SHOAL_DOCKER_CASES").is_none(), "{why}");
    eprintln!("SKIPPED: {why}");
    None
}

impl Drop for Docker {
    fn drop(&mut self) {
        self.engine().run("tidy");
        let _ = Command::new("kill").arg(self.daemon.id().to_string()).status();
        let _ = self.daemon.wait();
        let containerd = fs::read_to_string(self.dir.path().join("containerd.pid"));
        let _ = Command::new("kill").arg(containerd.unwrap_or_default().trim()).status();
        let groups = format!("*/{}*", self.cgroup);
        let find = [
            "/sys/fs/cgroup",
            "-depth",
            "-type",
            "d",
            "-path",
            &groups,
            "-exec",
            "rmdir",
            "{}",
            ";",
        ];
        let _ = Command::new("find").args(find).output();
    }
}

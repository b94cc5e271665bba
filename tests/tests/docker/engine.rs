//! Runs shell commands against the Docker or Shoal CLI.

use std::fmt;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use shoal_prereq::{lacks_program, program};
use shoal_tests::{Host, timeout_multiplier};

const HELPERS: &str = include_str!("case.sh");
/// Timeout per case, in seconds.
const CASE_TIMEOUT_SECS: u32 = 60;
/// containerd configuration. Like dockerd's default, it disables the CRI plugin, which is slow to
/// start.
const CONTAINERD_CONFIG: &str = "version = 2\ndisabled_plugins = [\"io.containerd.grpc.v1.cri\"]\n";
/// Time to wait for dockerd to respond after starting.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The exit code and output of a test case.
#[derive(Debug)]
pub(super) struct CaseResult {
    pub(super) code: Option<i32>,
    pub(super) out: String,
    err: String,
}

impl CaseResult {
    /// Returns whether the exit code and stdout equal those of `other`.
    pub(super) fn matches(&self, other: &Self) -> bool {
        (self.code, &self.out) == (other.code, &other.out)
    }

    /// Returns whether the shell rejected the commands, in which case both engines would match
    /// without being tested.
    pub(super) fn is_shell_error(&self) -> bool {
        self.err.contains("syntax error") || self.err.contains("command not found")
    }

    /// Creates a result from recorded values.
    pub(super) fn recorded(code: i32, out: String) -> Self {
        Self { code: Some(code), out, err: String::new() }
    }
}

impl fmt::Display for CaseResult {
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
    pub(super) fn run(&self, commands: &str) -> CaseResult {
        let (dir, home) = (self.dir.join("case"), self.dir.join("home"));
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(&dir).unwrap();
        let limit = (CASE_TIMEOUT_SECS * timeout_multiplier()).to_string();
        let output = Command::new("timeout")
            .args(["-s", "KILL", &limit, "bash", "-c", &format!("{HELPERS}\n{commands}")])
            .current_dir(dir)
            .env("X", self.program())
            .envs([("LANG", "C.UTF-8"), ("NO_COLOR", "1"), ("TZ", "UTC")])
            .env("HOME", home)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        CaseResult {
            code: output.status.code(),
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Runs a case and removes the resources it leaves behind.
    pub(super) fn run_case(&self, name: &str, commands: &str) -> CaseResult {
        let begun = Instant::now();
        let result = self.run(commands);
        // Each listing starts a client, so look only for what the case can have created.
        let mentions = |words: &[&str]| words.iter().any(|word| commands.contains(word));
        let volumes = mentions(&["volume", "VOLUME", " -v", "--mount", " app"]);
        let networks = mentions(&["network create"]);
        self.run(&format!("tidy {volumes} {networks}"));
        eprintln!("{:.1} s: {name} ({})", begun.elapsed().as_secs_f32(), self.dir.display());
        result
    }
}

/// A Docker daemon on an isolated host.
pub(crate) struct Docker {
    pub(crate) host: Host,
    dir: tempfile::TempDir,
    daemon: Child,
    /// Parent cgroup of the daemon's containers.
    cgroup: String,
}

impl Docker {
    /// Starts the daemon, or returns `None` if the test is skipped for lack of Docker.
    pub(crate) fn start() -> Option<Self> {
        if ["docker", "dockerd", "containerd"].into_iter().any(lacks_program) {
            return None;
        }
        let [dockerd, containerd] = ["dockerd", "containerd"].map(program);
        let host = Host::new();
        let dir = tempfile::Builder::new().prefix("shoal-docker-").tempdir().unwrap();
        let cgroup = dir.path().file_name().unwrap_or_default().display().to_string();
        fs::write(dir.path().join("containerd.toml"), CONTAINERD_CONFIG).unwrap();
        // Use a private /run in case another daemon is running. Start containerd separately,
        // because dockerd waits only 15 seconds for one that it manages.
        let script = format!(
            "mount --make-rshared / && mount -t tmpfs none /run || exit
             {containerd} --config {0}/containerd.toml --root {0}/containerd --state {0}/state --address {0}/containerd.sock &
             echo $! >{0}/containerd.pid
             exec {dockerd} --data-root {0}/data --exec-root {0}/exec --containerd {0}/containerd.sock \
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
            if begun.elapsed() > STARTUP_TIMEOUT * timeout_multiplier() {
                let log = fs::read_to_string(docker.dir.path().join("log")).unwrap_or_default();
                panic!("Docker failed to start: {log}");
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        Some(docker)
    }

    /// Returns the directory that holds the daemon's data and its socket, `docker.sock`.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(super) fn engine(&self) -> Engine {
        let dir = self.dir.path();
        Engine::new(
            &dir.join("cases"),
            &format!("{} --host unix://{}/docker.sock", program("docker"), dir.display()),
        )
    }
}

impl Drop for Docker {
    fn drop(&mut self) {
        self.engine().run("tidy true true");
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

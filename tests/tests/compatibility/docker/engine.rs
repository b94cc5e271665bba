//! Runs shell commands against the Docker or Shoal CLI.

use std::fmt;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use shoal_prereq::program;
use shoal_tests::{Dockerd, Host, timeout_multiplier};

const HELPERS: &str = include_str!("case.sh");
/// Timeout per case, in seconds.
const CASE_TIMEOUT_SECS: u32 = 60;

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
    daemon: Dockerd,
    pub(crate) host: Host,
}

impl Docker {
    /// Starts the daemon, or returns `None` if the test is skipped for lack of Docker.
    pub(crate) fn start() -> Option<Self> {
        let host = Host::new();
        Some(Self { daemon: Dockerd::start(&host)?, host })
    }

    /// Returns the directory that holds the daemon's data and its socket, `docker.sock`.
    pub(crate) fn dir(&self) -> &Path {
        self.daemon.dir()
    }

    pub(super) fn engine(&self) -> Engine {
        let dir = self.dir();
        Engine::new(
            &dir.join("cases"),
            &format!("{} --host unix://{}/docker.sock", program("docker"), dir.display()),
        )
    }
}

//! Inspects a service's container from the host through /proc.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use shoal_tests::Agent;

pub(super) type Outcome = Result<(), String>;

/// Task ID and PID of a project's running containers, by service.
pub(super) type Peers = BTreeMap<String, Vec<(String, u64)>>;

pub(super) struct Container<'a> {
    /// Agent used to query the container.
    pub(super) agent: &'a Agent,
    /// Agents of all nodes.
    pub(super) agents: &'a [&'a Agent],
    pub(super) project: &'a Value,
    pub(super) model: &'a Value,
    pub(super) peers: &'a Peers,
    pub(super) service: &'a str,
    pub(super) task: &'a str,
    /// Host PID of the container's PID 1. Differs from `pid`, the command's PID, if `init` is
    /// enabled.
    pub(super) first: u64,
    pub(super) pid: u64,
}

pub(super) fn check_eq<T: PartialEq + Debug>(actual: &T, expected: &T) -> Outcome {
    match actual == expected {
        true => Ok(()),
        false => Err(format!("the container has {actual:?}, expected {expected:?}")),
    }
}

pub(super) fn check(condition: bool, message: impl FnOnce() -> String) -> Outcome {
    if condition { Ok(()) } else { Err(message()) }
}

pub(super) fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

pub(super) fn texts(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().map(text).collect()
}

/// Reads the NUL-terminated strings in a /proc/PID file.
pub(super) fn proc_strings(pid: u64, file: &str) -> Vec<String> {
    let text = fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let text = String::from_utf8_lossy(&text).into_owned();
    text.split_terminator('\0').map(str::to_owned).collect()
}

/// Returns the PID of the command, which is a child of `first` if the container uses an init.
pub(super) fn command_of(first: u64) -> u64 {
    let is_command = |pid: u64| {
        proc_strings(pid, "cmdline").first().is_some_and(|program| program == "/bin/busybox")
    };
    let children = fs::read_to_string(format!("/proc/{first}/task/{first}/children"));
    let children = children.unwrap_or_default();
    let mut children = children.split_whitespace().filter_map(|pid| pid.parse().ok());
    match is_command(first) {
        true => first,
        false => children.find(|pid| is_command(*pid)).unwrap_or(first),
    }
}

impl Container<'_> {
    /// Returns the host path for a path in the container.
    pub(super) fn path(&self, path: &str) -> PathBuf {
        Path::new(&format!("/proc/{}/root", self.pid)).join(path.trim_start_matches('/'))
    }

    pub(super) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap_or_default()
    }

    /// Returns a field of /proc/PID/status.
    pub(super) fn status(&self, name: &str) -> String {
        let text = fs::read_to_string(format!("/proc/{}/status", self.pid)).unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        line.unwrap_or_default().trim().to_owned()
    }

    /// Returns the identifier of a process's namespace of the given kind.
    pub(super) fn namespace(pid: &str, kind: &str) -> String {
        let link = fs::read_link(format!("/proc/{pid}/ns/{kind}"));
        link.map(|link| link.display().to_string()).unwrap_or_default()
    }

    /// Runs a host command in the given namespaces of the container and returns its output.
    pub(super) fn run_in_namespaces(&self, namespaces: &[&str], command: &[&str]) -> String {
        let pid = self.pid.to_string();
        let mut enter = Command::new("nsenter");
        let output = enter.args(["-t", &pid]).args(namespaces).arg("--").args(command).output();
        String::from_utf8_lossy(&output.unwrap().stdout).trim().to_owned()
    }

    /// Resolves a name to an ID using the container's /etc/passwd or /etc/group. Numbers are
    /// returned unchanged.
    pub(super) fn id(&self, file: &str, name: &str) -> String {
        let names = self.read(file);
        let mut lines = names.lines().map(|line| line.split(':').collect::<Vec<_>>());
        let found = lines.find(|line| line[0] == name).map(|line| line[2].to_owned());
        found.unwrap_or_else(|| name.to_owned())
    }
}

//! A service's container as its host has it: its first process, and what that sees.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use shoal_tests::Agent;

pub(super) type Outcome = Result<(), String>;

/// Containers of a project that run, by their services.
pub(super) type Peers = BTreeMap<String, Vec<(String, u64)>>;

pub(super) struct Container<'a> {
    /// Whoever is asked about it.
    pub(super) agent: &'a Agent,
    /// All nodes.
    pub(super) agents: &'a [&'a Agent],
    pub(super) project: &'a Value,
    pub(super) model: &'a Value,
    pub(super) peers: &'a Peers,
    pub(super) service: &'a str,
    pub(super) task: &'a str,
    /// The container's first process, and that of its command: another one where it has an init.
    pub(super) first: u64,
    pub(super) pid: u64,
}

pub(super) fn same<T: PartialEq + Debug>(seen: &T, wanted: &T) -> Outcome {
    match seen == wanted {
        true => Ok(()),
        false => Err(format!("the container has {seen:?}, the model {wanted:?}")),
    }
}

pub(super) fn is(true_or: bool, words: impl FnOnce() -> String) -> Outcome {
    if true_or { Ok(()) } else { Err(words()) }
}

pub(super) fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

pub(super) fn texts(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().map(text).collect()
}

/// The words that end with a zero each in a file of /proc.
pub(super) fn words(pid: u64, file: &str) -> Vec<String> {
    let text = fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let text = String::from_utf8_lossy(&text).into_owned();
    text.split_terminator('\0').map(str::to_owned).collect()
}

/// Where the command runs under an init, that is its child.
pub(super) fn command_of(first: u64) -> u64 {
    let is_command =
        |pid: u64| words(pid, "cmdline").first().is_some_and(|one| one == "/bin/busybox");
    let children = fs::read_to_string(format!("/proc/{first}/task/{first}/children"));
    let children = children.unwrap_or_default();
    let mut children = children.split_whitespace().filter_map(|pid| pid.parse().ok());
    match is_command(first) {
        true => first,
        false => children.find(|pid| is_command(*pid)).unwrap_or(first),
    }
}

impl Container<'_> {
    /// A path in the container, as the host reaches it.
    pub(super) fn path(&self, path: &str) -> PathBuf {
        Path::new(&format!("/proc/{}/root", self.pid)).join(path.trim_start_matches('/'))
    }

    pub(super) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap_or_default()
    }

    /// A line of /proc/PID/status.
    pub(super) fn status(&self, name: &str) -> String {
        let text = fs::read_to_string(format!("/proc/{}/status", self.pid)).unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        line.unwrap_or_default().trim().to_owned()
    }

    /// A namespace, of whatever process.
    pub(super) fn namespace(pid: &str, kind: &str) -> String {
        let link = fs::read_link(format!("/proc/{pid}/ns/{kind}"));
        link.map(|link| link.display().to_string()).unwrap_or_default()
    }

    /// What a command of the host's prints in some of the container's namespaces.
    pub(super) fn within(&self, namespaces: &[&str], command: &[&str]) -> String {
        let pid = self.pid.to_string();
        let mut enter = Command::new("nsenter");
        let output = enter.args(["-t", &pid]).args(namespaces).arg("--").args(command).output();
        String::from_utf8_lossy(&output.unwrap().stdout).trim().to_owned()
    }

    /// The ids of names or numbers in /etc/passwd or /etc/group of the container's.
    pub(super) fn id(&self, file: &str, name: &str) -> String {
        let names = self.read(file);
        let mut lines = names.lines().map(|line| line.split(':').collect::<Vec<_>>());
        let found = lines.find(|line| line[0] == name).map(|line| line[2].to_owned());
        found.unwrap_or_else(|| name.to_owned())
    }
}

//! A user's machine: an unprivileged user in network, mount and UTS namespaces of its own.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{Host, Output, Sshd, binary};

/// The user and group ID of `nobody`. `ssh` requires a user that exists.
const USER: u32 = 65534;
/// Mounts the home directory on /srv and hides the agents' directories. The binary is mounted
/// because the user may have no access to the build directory.
const ENTER: &str = r#"set -e; mkdir -p /srv; mount --bind "$1" "$0/bin/ctl"; mount --rbind "$0" /srv
mount -t tmpfs tmpfs /tmp; busybox hostname laptop; cd /srv; user=$2; shift 2
exec setpriv --reuid "$user" --regid "$user" --clear-groups "$@""#;

/// A machine without an agent. Its commands run in the user's home directory, /srv.
pub struct Laptop {
    pub host: Host,
    home: tempfile::TempDir,
    environment: BTreeMap<String, String>,
}

impl Laptop {
    #[must_use]
    pub fn new(host: Host) -> Self {
        let home = tempfile::Builder::new().prefix("shoal-laptop-").tempdir().unwrap();
        let mut laptop = Self { host, home, environment: BTreeMap::new() };
        laptop.set_env("HOME", "/srv");
        laptop.set_env("PATH", "/srv/bin:/usr/bin:/bin:/usr/sbin:/sbin");
        laptop.file("bin/ctl", "");
        laptop
    }

    /// Sets a variable for all later commands.
    pub fn set_env(&mut self, name: &str, value: &str) {
        self.environment.insert(name.to_owned(), value.to_owned());
    }

    /// Returns the location at which the test can access a file in the home directory.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Writes a file in the home directory and returns its path on the laptop.
    pub fn file(&self, name: &str, text: &str) -> String {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
        for part in Path::new(name).ancestors() {
            chown(self.home.path().join(part), Some(USER), Some(USER)).unwrap();
        }
        format!("/srv/{name}")
    }

    /// Lets the user log in to `servers`.
    pub fn allow_ssh(&self, servers: &[&Sshd]) {
        for file in Sshd::install_client(servers, &self.path("bin")) {
            chown(file, Some(USER), Some(USER)).unwrap();
        }
    }

    /// Creates a command that runs as the user.
    #[must_use]
    pub fn command(&self, program: &str) -> Command {
        let mut command = self.host.command("unshare");
        command.args(["--mount", "--uts", "sh", "-c", ENTER]).arg(self.home.path());
        command.arg(binary("ctl")).arg(USER.to_string()).arg(program);
        command.env_clear().envs(&self.environment);
        command
    }

    #[must_use]
    pub fn ctl(&self, args: &[&str]) -> Output {
        Output::of(self.command("ctl").args(args))
    }

    /// Runs `ctl`, asserts that it succeeds and returns its stdout.
    pub fn must(&self, args: &[&str]) -> String {
        let output = self.ctl(args);
        assert_eq!(output.code, 0, "ctl {args:?}: {output:#?}");
        output.stdout
    }

    /// Runs a shell script, asserts that each command succeeds and returns the stdout.
    pub fn shell(&self, script: &str) -> String {
        let output = Output::of(self.command("sh").args(["-ec", script]));
        assert_eq!(output.code, 0, "{script}: {output:#?}");
        output.stdout
    }
}

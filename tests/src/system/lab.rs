//! The switch and directory that booted systems share.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use tempfile::TempDir;

use super::System;
use crate::{BackgroundProcess, Output, Switch, binary, busybox_root, skip, until, workspace_root};

/// An isolated network of [`System`]s. They run until the lab and all of them are dropped.
#[derive(Clone)]
pub struct SystemLab(Arc<Resources>);

struct Resources {
    dir: TempDir,
    switch: Switch,
    /// Removes the hosts when its input closes, which also happens if the test is killed.
    cleaner: Child,
}

impl SystemLab {
    /// Address of the hosts' default gateway, where [`Self::outside`] runs programs.
    pub const OUTSIDE: &'static str = "192.0.2.254";

    /// Creates a lab without hosts. Returns `None` if the test must be skipped.
    #[must_use]
    pub fn new() -> Option<Self> {
        if skip() {
            return None;
        }
        let dir = TempDir::with_prefix_in("shoal-hosts-", "/var/tmp").unwrap();
        let switch = Switch::new();
        let mut cleaner = Command::new("sh");
        cleaner.args(["-c", r#"read -r _; "$0" down; rm -rf "$LAB""#]).arg(script_path());
        cleaner.env("LAB", dir.path()).env("SWITCH", &switch.name);
        let cleaner = cleaner.stdin(Stdio::piped()).process_group(0).spawn().unwrap();
        let lab = Self(Arc::new(Resources { dir, switch, cleaner }));
        // A bridge without a fixed MAC address takes that of a port, and each boot replaces one.
        let setup = "ip link set lo up; ip link set br0 address 02:00:00:00:00:fe
            ip address flush dev br0; ip address add $0/24 dev br0";
        assert_eq!(Output::of(lab.outside("sh").args(["-ec", setup, Self::OUTSIDE])).code, 0);
        Some(lab)
    }

    /// Boots `host{number}` with the address `192.0.2.{number}`, without Shoal.
    #[must_use]
    pub fn boot(&self, number: u8) -> System {
        let (name, address) = (format!("host{number}"), format!("192.0.2.{number}"));
        let system = System { lab: self.clone(), number, name, address };
        system.power_on();
        system
    }

    /// Boots hosts from number 1, managers first, and forms a cluster that has the test images.
    #[must_use]
    pub fn cluster(&self, managers: u8, workers: u8) -> Vec<System> {
        let mut systems: Vec<System> = Vec::new();
        for number in 1..=managers + workers {
            let system = self.boot(number);
            system.install();
            match systems.first() {
                None => {
                    system.start_agent();
                    system.set_test_encryption();
                }
                Some(first) if number <= managers => system.join(first, "manager"),
                Some(first) => system.join(first, "worker"),
            }
            system.import_images();
            systems.push(system);
        }
        let nodes = || systems[0].ctl(&["node", "ls"]).stdout;
        until("all nodes", nodes, |nodes| nodes.matches("Ready").count() == systems.len());
        systems
    }

    /// Returns the hosts' switch, for servers that need no booted system.
    #[must_use]
    pub fn switch(&self) -> &Switch {
        &self.0.switch
    }

    /// Creates a command that runs a program of this machine at [`Self::OUTSIDE`].
    #[must_use]
    pub fn outside(&self, program: &str) -> Command {
        self.0.switch.command(program)
    }

    /// Sends an HTTP GET from outside. Returns the body, or `None` on failure.
    #[must_use]
    pub fn get(&self, url: &str) -> Option<String> {
        let output = Output::of(self.outside("curl").args(["-fsS", "--noproxy", "*", "-m5", url]));
        (output.code == 0).then_some(output.stdout)
    }

    /// Serves the text `outside` on port 80 of [`Self::OUTSIDE`].
    #[must_use]
    pub fn serve_outside(&self) -> BackgroundProcess {
        let site = self.dir().join("site");
        fs::create_dir_all(&site).unwrap();
        fs::write(site.join("index.html"), "outside").unwrap();
        let server = self.outside("busybox").args(["httpd", "-f", "-h"]).arg(site).spawn();
        let server = BackgroundProcess(server.unwrap());
        let url = format!("http://{}/", Self::OUTSIDE);
        until("the outside server", || self.get(&url), Option::is_some);
        server
    }

    pub(super) fn dir(&self) -> &Path {
        self.0.dir.path()
    }

    pub(super) fn pack_busybox(&self) -> PathBuf {
        let (root, tar) = (self.dir().join("busybox"), self.dir().join("busybox.tar"));
        busybox_root(&root);
        let packed = Command::new("tar").arg("-cf").arg(&tar).arg("-C").arg(root).arg(".").status();
        assert!(packed.unwrap().success());
        tar
    }

    pub(super) fn script(&self) -> Command {
        let mut command = Command::new(script_path());
        command.env("LAB", self.dir()).env("SWITCH", &self.0.switch.name);
        command.env("BIN", binary("agent").parent().unwrap());
        command
    }
}

impl Drop for Resources {
    fn drop(&mut self) {
        // Waiting closes the input first.
        let _ = self.cleaner.wait();
    }
}

fn script_path() -> PathBuf {
    workspace_root().join("scripts/hosts.sh")
}

//! Debian 13 systems that are booted with systemd, for tests of the package and of host
//! integration. This is a thin wrapper around scripts/hosts.sh.

mod lab;

use std::fs::File;
use std::io::{Seek, Write};
use std::path::Path;
use std::process::Command;

pub use lab::SystemLab;

use crate::{Output, binary, hello_tar, until, workspace_root};

/// A host of a [`SystemLab`]. Prints the end of the agent's journal if the test fails.
pub struct System {
    lab: SystemLab,
    number: u8,
    name: String,
    address: String,
}

impl System {
    /// Path of the Debian package on each host.
    pub const PACKAGE: &'static str = "/media/shoal.deb";

    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Creates a command that runs on the host as root, with a clean environment.
    #[must_use]
    pub fn command(&self, program: &str) -> Command {
        let mut command = self.lab.script();
        command.args(["run", &self.number.to_string(), program]);
        command
    }

    /// Runs a script with `bash -e`.
    pub fn try_sh(&self, script: &str) -> Output {
        Output::of(self.command("bash").args(["-ec", script]))
    }

    /// Runs a script with `bash -e`, asserts that it succeeds and returns its trimmed stdout.
    pub fn sh(&self, script: &str) -> String {
        let output = self.try_sh(script);
        assert_eq!(output.code, 0, "{}: {script}: {output:#?}", self.name);
        output.stdout.trim().to_owned()
    }

    pub fn ctl(&self, args: &[&str]) -> Output {
        Output::of(self.command("ctl").args(args))
    }

    /// Runs `ctl`, asserts that it succeeds and returns its stdout.
    pub fn must(&self, args: &[&str]) -> String {
        let output = self.ctl(args);
        assert_eq!(output.code, 0, "{}: ctl {args:?}: {output:#?}", self.name);
        output.stdout
    }

    /// Writes a file on the host, and creates its parent directories.
    pub fn write(&self, path: &str, text: &str) {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file.rewind().unwrap();
        self.receive(file, path);
    }

    /// Copies a file of this machine to the host, and makes it executable.
    pub fn copy_in(&self, from: &Path, to: &str) {
        self.receive(File::open(from).unwrap(), to);
        self.sh(&format!("chmod +x '{to}'"));
    }

    fn receive(&self, content: File, path: &str) {
        let script = r#"mkdir -p "$(dirname "$0")" && cat >"$0""#;
        let status = self.command("sh").args(["-c", script, path]).stdin(content).status();
        assert!(status.unwrap().success(), "{}: cannot write {path}", self.name);
    }

    /// Installs the package, which does not start the agent.
    pub fn install(&self) {
        self.perform("install");
    }

    /// Packs the test binaries, and publishes them with checksums in a directory of the host.
    pub fn publish(&self, dir: &str, version: &str, format: &str) {
        let out = tempfile::tempdir().unwrap();
        let mut script = Command::new(workspace_root().join("scripts/package.sh"));
        script.env("BINARIES", binary("")).env("OUT", out.path());
        let packed = Output::of(script.env("PROFILE", "dev").env("VERSION", version).arg(format));
        assert_eq!(packed.code, 0, "{packed:#?}");
        let file = Path::new(packed.stdout.trim());
        self.copy_in(file, &format!("{dir}/{}", file.file_name().unwrap().display()));
        self.copy_in(&workspace_root().join("packaging/get-shoal.sh"), "/usr/bin/get-shoal.sh");
        self.sh(&format!("cd {dir}; sha256sum shoal* >SHA256SUMS"));
    }

    /// Enables and starts the unit.
    pub fn start_agent(&self) {
        self.sh("timeout 120 systemctl enable -q --now shoal");
    }

    /// Gives this manager's cluster the encryption setting of all tests. Hosts have no wireguard-go.
    pub fn set_test_encryption(&self) {
        self.must(&["cluster", "update", "--encryption", &crate::agent::encryption()]);
    }

    /// Starts the agent as a `worker` or `manager` in the cluster of `manager`.
    pub fn join(&self, manager: &System, role: &str) {
        manager.set_test_encryption();
        let token = manager.must(&["cluster", "join-token", role, "-q"]);
        let (address, token) = (manager.address(), token.trim());
        let settings = format!(r#"join = ["{address}:2377"]\ntoken = "{token}""#);
        self.sh(&format!("sed -i '1i {settings}' /etc/shoal/agent.toml"));
        self.start_agent();
    }

    /// Waits until the agent has told systemd that it is ready.
    pub fn wait_for_agent(&self) {
        let state = || self.try_sh("systemctl is-active shoal");
        until(&format!("the agent of {}", self.name), state, |state| state.code == 0);
    }

    /// Adds the images `busybox` and `hello`, also named `shoal-hello`. They have the same digests
    /// on all hosts of the lab.
    pub fn import_images(&self) {
        let saved = self.lab.dir().join("images.tar");
        if saved.exists() {
            self.copy_in(&saved, "/media/images.tar");
            self.must(&["load", "-i", "/media/images.tar"]);
            return;
        }
        self.copy_in(&hello_tar(), "/media/hello.tar");
        self.copy_in(&self.lab.pack_busybox(), "/media/busybox.tar");
        self.sh(r#"ctl image import /media/hello.tar hello --cmd '["/hello","web"]'
            ctl image import /media/busybox.tar busybox --cmd '["sh"]'
            ctl tag hello shoal-hello"#);
        let mut save = self.command("ctl");
        save.args(["save", "hello", "shoal-hello", "busybox"]).stdout(File::create(saved).unwrap());
        assert!(save.status().unwrap().success());
    }

    /// Returns the unit's journal of all boots.
    #[must_use]
    pub fn journal(&self) -> String {
        self.try_sh("journalctl --sync; journalctl -u shoal --no-pager -o cat").stdout
    }

    /// Reboots, and waits for the network but not for the agent.
    pub fn reboot(&self) {
        self.perform("reboot");
    }

    /// Like [`Self::reboot`], but keeps /run, the boot ID and the kernel's network state.
    pub fn soft_reboot(&self) {
        self.perform("soft-reboot");
    }

    /// Shuts down cleanly.
    pub fn power_off(&self) {
        self.perform("power-off");
    }

    /// Disconnects the host and kills all its processes. Unsynced writes are not lost.
    pub fn cut_power(&self) {
        self.perform("cut-power");
    }

    /// Boots, and waits for the network but not for the agent.
    pub fn power_on(&self) {
        self.perform("up");
    }

    /// Connects or disconnects the host. It keeps its carrier, and a boot connects it again.
    pub fn plug(&self, plugged: bool) {
        let bridge: &[&str] = if plugged { &["master", "br0"] } else { &["nomaster"] };
        let port = format!("port{}", self.number);
        let output = Output::of(self.lab.outside("ip").args(["link", "set", &port]).args(bridge));
        assert_eq!(output.code, 0, "{output:#?}");
    }

    fn perform(&self, action: &str) {
        let output = Output::of(self.lab.script().args([action, &self.number.to_string()]));
        assert_eq!(output.code, 0, "{}: {action}: {output:#?}", self.name);
    }
}

impl Drop for System {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let journal = self.try_sh("journalctl -u shoal --no-pager -o cat -n 60");
            eprintln!("--- journal of {}\n{}{}", self.name, journal.stdout, journal.stderr);
        }
    }
}

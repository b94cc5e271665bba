//! A mount namespace that gives a test node its own `/srv`.
//!
//! Test nodes otherwise share the machine's file system, which hides every fault that depends on
//! which node has a host path.

use std::io::Read;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// A mount namespace that outlives agent restarts. It is released on drop.
pub(crate) struct PrivateFiles {
    /// A process that keeps the namespace alive until its stdin is closed.
    holder: Child,
}

impl PrivateFiles {
    /// Creates a namespace in which `backing` is mounted on `/srv`.
    pub(crate) fn new(backing: &Path) -> Self {
        std::fs::create_dir_all(backing).unwrap();
        let script = r#"mkdir -p /srv && mount --bind "$0" /srv && echo && exec cat"#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script]).arg(backing);
        let mut holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mounted = holder.stdout.take().unwrap().read_exact(&mut [0]);
        let files = Self { holder };
        mounted.expect("/srv should be mounted");
        files
    }

    /// Returns the `nsenter` option that enters the namespace.
    pub(crate) fn nsenter_option(&self) -> String {
        format!("--mount=/proc/{}/ns/mnt", self.holder.id())
    }
}

impl Drop for PrivateFiles {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}

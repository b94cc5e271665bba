//! Mounts that tests make on the host.

use std::path::PathBuf;
use std::process::Command;

/// What is mounted there is taken away when this is dropped.
#[derive(Debug)]
pub struct Mounted(pub PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

//! Cleanup of host mounts created by tests.

use std::path::PathBuf;
use std::process::Command;

/// A guard that unmounts the path on drop.
#[derive(Debug)]
pub struct MountGuard(pub PathBuf);

impl Drop for MountGuard {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

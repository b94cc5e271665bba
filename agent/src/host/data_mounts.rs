//! Waits for the mounts of the data directory, and orders the agent before them at shutdown.
//!
//! `RequiresMountsFor=` cannot do that: the unit file does not know the configured path, systemd
//! does not follow symlinks, and a failed dependency is never retried
//! (docs/internals/host.md#the-data-directory).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context;
use shoal_engine::host::mount_units::{MountUnit, own_service};
use shoal_engine::host::path_trace::traversed;

use crate::config::Config;
use crate::host::systemd;

/// Parts of the data directory that operators put on disks of their own.
const SUBDIRECTORIES: [&str; 4] = ["volumes", "images", "logs", "raft"];

/// Returns the paths at which a mount would provide the data directory or a part of it.
pub(super) fn possible_mount_points(data_dir: &Path) -> BTreeSet<PathBuf> {
    SUBDIRECTORIES.iter().flat_map(|name| traversed(&data_dir.join(name))).collect()
}

/// Has systemd mount everything that the data directory needs. Does nothing without systemd, or for
/// an agent that was started by hand with another directory than the host's.
///
/// # Errors
///
/// Returns an error if a mount fails or times out.
pub(crate) async fn wait(config: &Config) -> anyhow::Result<()> {
    let is_installed = own_service().is_some() || config.is_host_data_dir;
    if !is_installed || !Path::new("/run/systemd/system").exists() {
        return Ok(());
    }
    // A unit whose condition does not hold stays inactive, so start each one only once.
    let mut started = BTreeSet::new();
    // Query again after each mount, which can reveal a symlink to another disk.
    let units = loop {
        let units = MountUnit::find(&possible_mount_points(&config.data_dir)).await;
        let Some(missing) =
            units.iter().find(|unit| !unit.is_active && started.insert(unit.path.clone()))
        else {
            break units;
        };
        mount(missing).await?;
    };
    for unit in units {
        unit.outlive_agent().await;
    }
    Ok(())
}

async fn mount(unit: &MountUnit) -> anyhow::Result<()> {
    let path = &unit.path;
    tracing::info!(%path, "waiting for the mount of the data directory");
    systemd::notify_status(&format!("Waiting for {path} to be mounted"));
    unit.start().await.with_context(|| {
        format!(
            "cannot mount {path} for the data directory; if its disk is lost, update /etc/fstab \
             or the mount unit and run \"systemctl daemon-reload\""
        )
    })?;
    systemd::notify_status("");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_a_symlink_to_a_disk_that_is_not_mounted() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        std::os::unix::fs::symlink("mnt/disk/shoal", top.join("data")).unwrap();
        let paths = possible_mount_points(&top.join("data"));
        assert!(paths.contains(&top.join("mnt/disk")) && !paths.contains(Path::new("/")));
    }
}

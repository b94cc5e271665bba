//! Restricts the directories that hold container data to root. They can contain setuid-root files
//! created by a container, which would let any local user gain root (CVE-2021-41091). Containers
//! use mounts, which need no access to the parent directories.

use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;

use anyhow::Context;

use crate::config::Config;

const DATA: [&str; 6] = ["agent", "containers", "files", "images", "logs", "volumes"];
const RUN: [&str; 3] = ["containers", "network", "payloads"];
const ROOTS_ALONE: u32 = 0o700;

/// Creates the private directories and restricts existing ones to root.
pub(crate) fn close(config: &Config) -> anyhow::Result<()> {
    let data = DATA.iter().map(|name| config.data_dir.join(name));
    for folder in data.chain(RUN.iter().map(|name| config.run_dir.join(name))) {
        close_one(&folder).with_context(|| format!("cannot restrict {} to root", folder.display()))?;
    }
    Ok(())
}

fn close_one(folder: &Path) -> std::io::Result<()> {
    DirBuilder::new().recursive(true).mode(ROOTS_ALONE).create(folder)?;
    let found = fs::metadata(folder)?;
    if found.mode() & 0o7777 & !ROOTS_ALONE != 0 {
        fs::set_permissions(folder, Permissions::from_mode(ROOTS_ALONE))?;
    }
    Ok(())
}

//! Restricts the directories that hold container data to root. They can contain setuid-root files
//! created by a container, which would let any local user gain root (CVE-2021-41091). Containers
//! use mounts, which need no access to the parent directories.

use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;

use anyhow::Context;

use crate::config::Config;

const DATA: [&str; 7] = ["agent", "containers", "copies", "files", "images", "logs", "volumes"];
const RUN: [&str; 3] = ["containers", "network", "payloads"];
const PRIVATE_MODE: u32 = 0o700;

/// Creates the private directories and restricts existing ones to root.
pub(crate) fn restrict_all(config: &Config) -> anyhow::Result<()> {
    let data = DATA.iter().map(|name| config.data_dir.join(name));
    for dir in data.chain(RUN.iter().map(|name| config.run_dir.join(name))) {
        restrict(&dir).with_context(|| format!("cannot restrict {} to root", dir.display()))?;
    }
    Ok(())
}

fn restrict(dir: &Path) -> std::io::Result<()> {
    DirBuilder::new().recursive(true).mode(PRIVATE_MODE).create(dir)?;
    let found = fs::metadata(dir)?;
    if found.mode() & 0o7777 & !PRIVATE_MODE != 0 {
        fs::set_permissions(dir, Permissions::from_mode(PRIVATE_MODE))?;
    }
    Ok(())
}

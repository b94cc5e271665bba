//! The folders of the agent's that hold what containers have written, or what is for them alone. A file in
//! there may be set-user-id root and do as its container's root likes: who could reach it by its path would
//! be the host's root (CVE-2021-41091). Containers come to theirs by mounts, which ask nothing of the
//! folders above.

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
        close_one(&folder).with_context(|| format!("can't make {} root's", folder.display()))?;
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

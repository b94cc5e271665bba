//! Verifies that only root can modify the agent's directories. The agent trusts their content,
//! which includes privileged container definitions, so a user who could write to them or replace
//! them could gain root.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, bail};
use shoal_engine::host::path_trace::trace_path;

use crate::host::user;

/// Write permission bits for the group and others.
const OTHERS_WRITE: u32 = 0o022;
/// The sticky bit: only an entry's owner can rename or delete it (inode(7)).
const STICKY: u32 = 0o1000;

/// Checks an existing directory and every component of its path. `flag` names the option to suggest
/// in errors.
///
/// # Errors
///
/// Returns an error if a non-root user could modify or replace the directory.
pub(crate) fn check(dir: &Path, flag: &str) -> anyhow::Result<()> {
    let context = || format!("cannot inspect {}", dir.display());
    let (steps, end) = trace_path(dir).with_context(context)?;
    for step in steps {
        let found = fs::symlink_metadata(&step).with_context(context)?;
        let is_open = !found.is_symlink() && found.mode() & OTHERS_WRITE != 0;
        let problem = match found.uid() {
            0 if !is_open || found.mode() & STICKY != 0 && step != end => continue,
            0 => "is writable by non-root users".to_owned(),
            owner => format!("is owned by {}", user::name(owner)),
        };
        bail!(
            "insecure directory: {} {problem}, who could use {} to gain root; use directories that \
             only root can modify, including their parents ({flag})",
            step.display(),
            dir.display()
        );
    }
    Ok(())
}

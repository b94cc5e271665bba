//! Verifies that only root can modify the agent's directories. The agent trusts their content,
//! which includes privileged container definitions, so a user who could write to them or replace
//! them could gain root.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use shoal_files::path_walk::{PathWalk, Step};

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

/// Returns every directory and symlink traversed while resolving `dir`, and the resolved path.
/// Missing components count as directories.
pub(super) fn trace_path(dir: &Path) -> io::Result<(Vec<PathBuf>, PathBuf)> {
    let (mut steps, mut at, mut walk) = (Vec::new(), PathBuf::new(), PathWalk::new(dir));
    while let Some(step) = walk.next() {
        if step == Step::Parent {
            at.pop();
            continue;
        }
        // A root component resets the path.
        let next = at.join(step.as_os_str());
        steps.push(next.clone());
        match fs::read_link(&next) {
            Ok(target) => walk.follow(&target)?,
            // Not a symlink.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => at = next,
            Err(error) if error.kind() == io::ErrorKind::NotFound => at = next,
            Err(error) => return Err(error),
        }
    }
    Ok((steps, at))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn traces_symlinks_and_their_target_dirs() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        fs::create_dir_all(top.join("a/data")).unwrap();
        symlink("../a/./data", top.join("a/near")).unwrap();
        symlink(top.join("a/near"), top.join("far")).unwrap();
        let (steps, end) = trace_path(&top.join("a/../far")).unwrap();
        assert_eq!(end, top.join("a/data"));
        let below: Vec<_> = steps.iter().filter_map(|step| step.strip_prefix(&top).ok()).collect();
        let expected = ["", "a", "far", "", "a", "a/near", "a", "a/data"].map(Path::new);
        assert_eq!(below, expected);
        assert!(steps.starts_with(&["/".into()]));
        symlink("loop", top.join("loop")).unwrap();
        assert!(super::trace_path(&top.join("loop")).is_err());
    }
}

//! Lists the directories and symlinks that a host path depends on.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use shoal_files::path_walk::{PathWalk, Step};

/// Returns every directory and symlink traversed while resolving `dir`, and the resolved path.
/// Missing components count as directories.
///
/// # Errors
///
/// Returns an error for a symlink loop or a component that cannot be inspected.
pub fn trace_path(dir: &Path) -> io::Result<(Vec<PathBuf>, PathBuf)> {
    let mut steps = Vec::new();
    let mut at = PathBuf::new();
    let mut walk = PathWalk::new(dir);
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

/// Returns the paths below the root at which a mount would change what `path` refers to.
pub fn traversed(path: &Path) -> Vec<PathBuf> {
    // Opening the path reports why it cannot be resolved.
    let (mut steps, _) = trace_path(path).unwrap_or_default();
    steps.retain(|step| step.parent().is_some());
    steps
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

//! Keeps what a task writes to its copy of a project file.
//!
//! At the first write, the copy is linked into an anonymous volume for its target. From then on, it has
//! the protection of any written volume: the slot's next task inherits it, backups include it, and a
//! failover leaves it behind instead of deleting it. A copy that is only read has no volume.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, lchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::v1::{Mount, Task};

use super::{FileCopy, copies};
use crate::node::Node;
use crate::span;
use crate::task::mount_changes::is_modified;

/// Number of digits of the deployed file's digest in the name of a kept file.
const VERSION_LEN: usize = 12;

/// Returns the copies whose writes are data. Those of a job belong to one run.
pub(super) fn kept_copies<'a>(
    node: &'a Node,
    task: &'a Task,
) -> impl Iterator<Item = FileCopy<'a>> {
    let container = task.spec().container();
    copies(node, task)
        .filter(move |copy| task.job_iteration == 0 && container.keeps_writes_to(copy.used))
}

/// Returns the modification time and the size of each such copy.
pub(super) fn last_writes(node: &Node, task: &Task) -> Vec<(SystemTime, u64)> {
    let files = kept_copies(node, task).filter_map(|copy| fs::metadata(copy.path).ok());
    files.filter_map(|file| Some((file.modified().ok()?, file.len()))).collect()
}

/// Returns the volume for `copy`, and the file in it. Each deployed version of the project file has its
/// own name there, so that a new version starts afresh and a rollback finds its writes again.
fn location(node: &Node, task: &Task, copy: &FileCopy<'_>) -> (String, PathBuf) {
    let volume = node.volumes.anonymous_at(&task.id, &copy.used.target);
    let name = Path::new(&copy.used.target).file_name().unwrap_or_default().to_string_lossy();
    let version: String =
        copy.used.name.chars().filter(char::is_ascii_alphanumeric).take(VERSION_LEN).collect();
    let file = node.volumes.path(&volume).join(format!("{version}-{name}"));
    (volume, file)
}

/// Returns the volumes in which earlier tasks of the slot have left their writes.
pub(in crate::task) fn inherited_volumes(node: &Node, task: &Task) -> Vec<String> {
    let locations = kept_copies(node, task).map(|copy| location(node, task, &copy));
    locations
        .filter(|(_, file)| file.symlink_metadata().is_ok())
        .map(|(volume, _)| volume)
        .collect()
}

/// Replaces the fresh copies of a task that has not started with those that its slot has written to.
///
/// # Errors
///
/// Fails if such a file cannot be used, because starting without it would look like data loss.
pub(in crate::task) fn restore(node: &Node, task: &Task) -> anyhow::Result<()> {
    for copy in kept_copies(node, task) {
        let (volume, kept) = location(node, task, &copy);
        // A container that is started again has its writes.
        if kept.symlink_metadata().is_err() || is_modified(&copy.path).unwrap_or(false) {
            continue;
        }

        let restored = tokio::task::block_in_place(|| {
            let fresh = fs::metadata(&copy.path)?;
            share(&kept, &copy.path, &copy.path.with_extension("new"))?;
            // The user namespace of the new task may have other IDs.
            lchown(&copy.path, Some(fresh.uid()), Some(fresh.gid()))
        });
        restored.map_err(|error| {
            anyhow::anyhow!("cannot use {} from volume {volume}: {error}", copy.used.target)
        })?;
    }
    Ok(())
}

/// Puts the copies that `task` has written to into their volumes. Returns the names of those volumes,
/// and whether no copy has failed.
pub(in crate::task) async fn keep(node: &Node, task: &Task) -> (Vec<String>, bool) {
    if kept_copies(node, task).next().is_none() {
        return (Vec::new(), true);
    }

    let (node, task) = (node.clone(), task.clone());
    let kept = span::spawn_blocking(move || {
        let mut volumes = Vec::new();
        let mut is_complete = true;
        for copy in kept_copies(&node, &task) {
            match keep_copy(&node, &task, &copy) {
                Ok(volume) => volumes.extend(volume),
                Err(error) => {
                    let path = &copy.used.target;
                    tracing::warn!(task.id = task.id, path, %error, "cannot keep a written file");
                    is_complete = false;
                }
            }
        }
        (volumes, is_complete)
    });
    kept.await.unwrap_or_default()
}

/// Returns the volume that has the writes to `copy`, if there are any.
fn keep_copy(node: &Node, task: &Task, copy: &FileCopy<'_>) -> anyhow::Result<Option<String>> {
    let (volume, kept) = location(node, task, copy);
    // A task that never started has no copy.
    let was_written = is_modified(&copy.path).unwrap_or(false);
    let is_linked = is_same_file(&copy.path, &kept);
    if !was_written && !is_linked {
        return Ok(None);
    }

    let mount = Mount { target: copy.used.target.clone(), ..Mount::default() };
    node.volumes.acquire(&volume, &mount, &task.id)?;
    node.volumes.add_user(&volume, &task.id, &mount)?;
    if !is_linked {
        share(&copy.path, &kept, &node.volumes.dir(&volume).join("file.new"))?;
        // The task may be unassigned before its status names the volume.
        let stack = task.spec().container().labels.get(STACK_LABEL).map(String::as_str);
        node.volumes.keep_data(vec![volume.clone()], &[], stack)?;
    }
    Ok(Some(volume))
}

fn is_same_file(left: &Path, right: &Path) -> bool {
    let [left, right] =
        [left, right].map(|path| path.symlink_metadata().ok().map(|file| (file.dev(), file.ino())));
    left.is_some() && left == right
}

/// Atomically makes `to` a hard link to the regular file `from`. If the volumes are on a disk of their
/// own, it becomes a copy, which each later write renews. Containers must not reach `staged`.
fn share(from: &Path, to: &Path, staged: &Path) -> io::Result<()> {
    match fs::remove_file(staged) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    match fs::hard_link(from, staged) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => copy_file(from, staged)?,
        linked => linked?,
    }

    // A task that writes to the volume could have put a symlink to a file of the host there.
    if !staged.symlink_metadata()?.is_file() {
        return Err(not_regular());
    }
    fs::rename(staged, to)?;
    shoal_files::fsync::sync_entry(to)
}

fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    let (dir, name) = from.parent().zip(from.file_name()).ok_or_else(not_regular)?;
    let opened = shoal_files::SafeDir::from_path(dir)?.open_file_checked(name)?;
    let mut source: File = opened.ok_or_else(not_regular)?;
    let found = source.metadata()?;

    let mut copy = OpenOptions::new().write(true).create_new(true).mode(0o600).open(to)?;
    io::copy(&mut source, &mut copy)?;
    lchown(to, Some(found.uid()), Some(found.gid()))?;
    copy.set_permissions(found.permissions())?;
    copy.sync_all()
}

fn not_regular() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "it is not a regular file")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_file_has_later_writes_and_is_never_a_symlink() {
        let dir = tempfile::tempdir().unwrap();
        let [copy, kept, staged, link] =
            ["copy", "kept", "staged", "link"].map(|name| dir.path().join(name));
        fs::write(&copy, "one").unwrap();
        share(&copy, &kept, &staged).unwrap();
        fs::write(&copy, "two").unwrap();
        assert_eq!(fs::read_to_string(&kept).unwrap(), "two");

        std::os::unix::fs::symlink(&kept, &link).unwrap();
        assert!(share(&link, &copy, &staged).is_err());
        assert!(copy_file(&link, &dir.path().join("other")).is_err());
        assert!(is_same_file(&copy, &kept));
    }
}

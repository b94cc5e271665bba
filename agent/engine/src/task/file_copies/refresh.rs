//! Applies the changes that were made on the deploying node to the copies of a running task.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use prost::Message;
use shoal_files::{remove_file, remove_tree};
use shoal_proto::v1::{FileTree, PayloadReference, Task};
use shoal_proto::volume::file_copy::UpdateName;
use shoal_runtime::IdRange;

use super::{FileCopy, copies};
use crate::node::Node;
use crate::task::{mount_changes, project_files};

/// The IDs of the updates that a task's copies have.
#[derive(Default, PartialEq)]
pub(super) struct Applied(Vec<String>);

impl Applied {
    fn latest(node: &Node, task: &Task) -> Self {
        Self(copies(node, task).filter_map(|copy| update_id(node, task, copy.used)).collect())
    }

    pub(super) fn is_outdated(&self, node: &Node, task: &Task) -> bool {
        *self != Self::latest(node, task)
    }
}

fn update_id(node: &Node, task: &Task, used: &PayloadReference) -> Option<String> {
    node.payloads.update_id(&UpdateName::of(&task.service_id, used).to_string())
}

/// Returns the encoded files that have replaced those of `used` on the deploying node, if any.
pub(in crate::task) fn newer_files(
    node: &Node,
    task: &Task,
    used: &PayloadReference,
) -> Option<Vec<u8>> {
    Some(node.payloads.get(&update_id(node, task, used)?)?.data)
}

/// Gives each copy of `task` its newest files. Blocks on file system access.
pub(super) fn apply(node: &Node, task: &Task) -> Applied {
    let latest = Applied::latest(node, task);
    for copy in copies(node, task) {
        let Some(data) = newer_files(node, task, copy.used) else { continue };
        if let Err(error) = refresh(task, &copy, &data, node.runtime.id_mapping(&task.id)) {
            tracing::warn!(
                task.id = task.id,
                path = copy.used.target,
                %error,
                fix = "restart the service",
                "cannot deliver changed project files"
            );
        }
    }
    latest
}

fn refresh(task: &Task, copy: &FileCopy<'_>, data: &[u8], ids: Option<IdRange>) -> io::Result<()> {
    // A task's own writes win.
    if copy.used.writable && mount_changes::is_modified(&copy.path)? {
        return Ok(());
    }

    let tree = FileTree::decode(data)?;
    let staged = copy.path.with_extension("staged");
    project_files::write(&tree, &staged, ids)?;
    if staged.is_dir() != copy.path.is_dir() {
        return Err(io::Error::other("a mounted file and a directory cannot replace each other"));
    }

    if staged.is_dir() {
        let mount_points = mount_points(task, &copy.used.target);
        merge_dir(&staged, &copy.path, Path::new(""), &mount_points)?;
        return remove_tree(&staged);
    }
    overwrite(&staged, &copy.path)?;
    match copy.used.writable {
        true => fs::rename(staged, mount_changes::original(&copy.path)),
        false => remove_file(&staged),
    }
}

/// Returns the targets of the task's mounts inside `dir`, relative to it.
fn mount_points(task: &Task, dir: &str) -> Vec<PathBuf> {
    let container = task.spec().container();
    let mounts = container.mounts.iter().map(|mount| PathBuf::from(&mount.target));
    let targets = mounts.chain(crate::container::secret_config_paths::targets(container));
    targets.filter_map(|target| Some(target.strip_prefix(dir).ok()?.to_owned())).collect()
}

/// Writes a file in place, because the container has mounted its inode.
fn overwrite(from: &Path, to: &Path) -> io::Result<()> {
    let data = fs::read(from)?;
    if fs::read(to)? != data {
        let mut file = OpenOptions::new().write(true).open(to)?;
        file.write_all(&data)?;
        file.set_len(data.len() as u64)?;
    }
    copy_owner_and_mode(from, to)
}

fn copy_owner_and_mode(from: &Path, to: &Path) -> io::Result<()> {
    let found = fs::metadata(from)?;
    lchown(to, Some(found.uid()), Some(found.gid()))?;
    fs::set_permissions(to, found.permissions())
}

/// Makes the directory `to` equal to `from`, by moving the entries that differ. `name` is its path in the
/// copy. Replacing one of the `mount_points` would unmount it in the container, so they stay.
fn merge_dir(from: &Path, to: &Path, name: &Path, mount_points: &[PathBuf]) -> io::Result<()> {
    let mut file_names = BTreeSet::new();
    for entry in fs::read_dir(from)?.chain(fs::read_dir(to)?) {
        file_names.insert(entry?.file_name());
    }

    for file_name in file_names {
        let [new, old, name] = [from, to, name].map(|dir| dir.join(&file_name));
        let [new_type, old_type] =
            [&new, &old].map(|path| path.symlink_metadata().ok().map(|found| found.file_type()));
        let [is_dir, was_dir] =
            [new_type, old_type].map(|kind| kind.is_some_and(|kind| kind.is_dir()));
        if is_dir && was_dir {
            merge_dir(&new, &old, &name, mount_points)?;
            continue;
        }
        if mount_points.iter().any(|point| point.starts_with(&name)) || is_unchanged(&new, &old) {
            continue;
        }

        // A rename replaces only a file with a file.
        if was_dir {
            remove_tree(&old)?;
        } else if old_type.is_some() && (is_dir || new_type.is_none()) {
            remove_file(&old)?;
        }
        if new_type.is_some() {
            fs::rename(new, old)?;
        }
    }
    copy_owner_and_mode(from, to)
}

/// Returns whether two files or symlinks are equal. Applications that watch a file reload it when it is
/// replaced.
fn is_unchanged(new: &Path, old: &Path) -> bool {
    let describe = |path: &Path| -> io::Result<_> {
        let found = path.symlink_metadata()?;
        let content = match found.is_symlink() {
            true => OsStr::as_bytes(fs::read_link(path)?.as_os_str()).to_vec(),
            false => fs::read(path)?,
        };
        Ok((found.mode(), found.uid(), found.gid(), content))
    };
    matches!((describe(new), describe(old)), (Ok(new), Ok(old)) if new == old)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create(root: &Path, files: &[(&str, &str)]) {
        for (name, text) in files {
            let path = root.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
    }

    #[test]
    fn directory_gets_the_changes_and_keeps_its_other_files_and_mount_points() {
        let dir = tempfile::tempdir().unwrap();
        let [new, old] = ["new", "old"].map(|name| dir.path().join(name));
        let wanted = [("same", "1"), ("a/cert", "renewed"), ("b", "file"), ("c/d", "in a dir")];
        create(&new, &wanted);
        create(&old, &[("same", "1"), ("a/cert", "old"), ("a/gone", ""), ("b/x", ""), ("c", "")]);
        create(&old, &[("e/mounted", "")]);
        let inode = |name: &str| fs::metadata(old.join(name)).unwrap().ino();
        let inodes = ["same", "a", "e/mounted"].map(inode);

        merge_dir(&new, &old, Path::new(""), &["e/mounted".into()]).unwrap();
        for (name, text) in wanted {
            assert_eq!(fs::read_to_string(old.join(name)).unwrap(), text);
        }
        assert!(!old.join("a/gone").exists());
        assert_eq!(["same", "a", "e/mounted"].map(inode), inodes);
    }
}

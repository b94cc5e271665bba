//! Gives a new project volume to the user of its service.
//!
//! With Compose, an operator runs `chown` on the directory before the first start. A project volume
//! has no such step. A marker next to its data instead holds the UID that it was created with.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use rustix::fs::{AtFlags, FileType, Gid, Uid, chownat, fchown};
use shoal_files::{SafeDir, Walk, atomic, kind, remove_file, split};

use super::disk;

const MARKER_FILE: &str = "project-files.new";

/// Returns whether the volume is as the node has created it.
pub(super) fn is_unused(root: &SafeDir) -> io::Result<bool> {
    Ok(root.stat()?.st_uid == 0 && Walk::new(root).next()?.is_none())
}

/// Lets [`claim`] take the volume whose data `root` is in `dir`. A private directory of a user other
/// than root is left alone, because it has its owner on purpose.
pub(super) fn mark_new(dir: &Path, root: &SafeDir) -> io::Result<()> {
    let found = root.stat()?;
    let is_private = found.st_uid != 0 && found.st_mode & 0o004 == 0;
    let marker = dir.join(MARKER_FILE);
    if is_private || marker.exists() {
        return Ok(());
    }
    atomic::replace(&marker, |file| file.write_all(found.st_uid.to_string().as_bytes()))
}

/// Gives `user` the files at `subpath` of a new volume, unless a task has already changed the owner of
/// that path. Does nothing for root, who can write anyway.
pub(super) fn claim(dir: &Path, root: &SafeDir, subpath: &str, user: (u32, u32)) -> io::Result<()> {
    let marker = dir.join(MARKER_FILE);
    let initial = fs::read_to_string(&marker).ok().and_then(|text| text.parse::<u32>().ok());
    // The value -1 is not an ID.
    let is_other_user = user.0 != 0 && user.0 != u32::MAX && user.1 != u32::MAX;
    let Some(initial) = initial.filter(|_| is_other_user) else { return Ok(()) };
    let owner = (Uid::from_raw(user.0), Gid::from_raw(user.1));

    if subpath.is_empty() {
        claim_tree(&root.open_dir_nofollow(Path::new(""))?, initial, owner)?;
        return remove_file(&marker);
    }

    let path = disk::join(subpath, "")?;
    let (parent, name) = split(&path);
    let parent = match disk::create_dirs(root, parent) {
        Ok(parent) => parent,
        // The mount decides about a path through a symlink.
        Err(_) => return Ok(()),
    };
    match parent.lstat(name) {
        Ok(found) if kind(&found) == FileType::Directory => {
            claim_tree(&root.open_dir_nofollow(&path)?, initial, owner)
        }
        Ok(found) if found.st_uid == initial => {
            Ok(chownat(&parent, name, Some(owner.0), Some(owner.1), AtFlags::SYMLINK_NOFOLLOW)?)
        }
        Ok(_) => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            claim_tree(&disk::create_dirs(root, &path)?, initial, owner)
        }
        Err(error) => Err(error),
    }
}

/// Changes the entries of `top` that belong to `initial`. `top` comes last, so that an interrupted
/// change is repeated.
fn claim_tree(top: &SafeDir, initial: u32, (uid, gid): (Uid, Gid)) -> io::Result<()> {
    if top.stat()?.st_uid != initial {
        return Ok(());
    }

    let mut walk = Walk::new(top);
    while let Some(entry) = walk.next()? {
        if entry.stat.st_uid == initial {
            chownat(&*entry.dir, &entry.name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        }
    }
    Ok(fchown(top, Some(uid), Some(gid))?)
}

//! Bind mounts that give data in an untrusted location a trusted path.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rustix::fs::{FileType, fstat};
use shoal_files::platform::fd_path;
use shoal_files::symlink_safe_path::open_no_symlinks;
use shoal_files::{MountTable, kind};
use shoal_proto::volume::SINGLE_FILE;

use crate::volume::external_mount::is_mount_point;

const NONE: Option<&str> = None;
const MS_NOSYMFOLLOW: MsFlags = MsFlags::from_bits_retain(256);

/// Returns the mount points below a resolved path, relative to it and with parents first.
pub(super) fn submounts(path: &Path) -> io::Result<Vec<PathBuf>> {
    let table = MountTable::read()?;
    let points =
        table.entries().iter().filter_map(|entry| entry.mount_point.strip_prefix(path).ok());
    // Another mount may hide a mount point.
    let points =
        points.filter(|point| *point != Path::new("") && is_mount_point(&path.join(point)));
    let mut points: Vec<PathBuf> = points.map(Path::to_owned).collect();
    points.sort();
    Ok(points)
}

/// Mounts a directory read-only at `dir`, or a file in it. Does nothing that is already done.
pub(super) fn mount_source(path: &Path, submounts: &[PathBuf], dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let source = open_no_symlinks(path)?;
    let mut target = dir.canonicalize()?;
    match kind(&fstat(&source)?) {
        FileType::Directory => {}
        FileType::RegularFile => {
            target.push(SINGLE_FILE);
            if !target.exists() {
                File::create_new(&target)?;
            }
        }
        _ => return Err(io::Error::other("not a directory or a regular file")),
    }

    bind_read_only(source, &target)?;
    // Unmounting a recursive bind mount could propagate to the host's own submounts.
    submounts.iter().try_for_each(|point| {
        bind_read_only(open_no_symlinks(&path.join(point))?, &target.join(point))
    })
}

fn bind_read_only(source: impl AsFd, target: &Path) -> io::Result<()> {
    bind(source, target)?;
    let restrictions = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let restrictions = restrictions | MsFlags::MS_NOEXEC | MS_NOSYMFOLLOW;
    change(target, MsFlags::MS_REMOUNT | MsFlags::MS_BIND | restrictions)
}

/// Mounts an open file or directory at the resolved path `target`.
pub(super) fn bind(source: impl AsFd, target: &Path) -> io::Result<()> {
    if !is_mount_point(target) {
        let point = open_no_symlinks(target)?;
        mount(Some(&fd_path(&source)?), &fd_path(&point)?, NONE, MsFlags::MS_BIND, NONE)?;
    }
    change(target, MsFlags::MS_PRIVATE)
}

fn change(target: &Path, flags: MsFlags) -> io::Result<()> {
    let root = open_no_symlinks(target)?;
    Ok(mount(NONE, &fd_path(&root)?, NONE, flags, NONE)?)
}

/// Removes the mounts at and in `dir`, if there are any.
pub(super) fn unmount(dir: &Path) -> io::Result<()> {
    for path in [dir, &dir.join(SINGLE_FILE)] {
        while is_mount_point(path) {
            umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?;
        }
    }
    Ok(())
}

//! Removes the empty files and directories that were created only as mount points, so that a layer
//! contains just the command's changes.
//!
//! The command may have replaced them with symlinks to host paths (CVE-2024-23652). All access
//! therefore stays beneath the upper directory and never follows symlinks.

use std::fs;
use std::io;
use std::path::Path;

use rustix::fs::{AtFlags, FileType, Stat, Timespec, Timestamps, futimens, unlinkat, utimensat};
use rustix::io::Errno;
use shoal_files::{SafeDir, Source, Walk, XattrReader, kind, split};

use crate::build::merged_layers::Tree;
use crate::layer::{OPAQUE, xattr_first_byte};

/// The target of a container's `etc/mtab` symlink.
const MTAB_TARGET: &str = "/proc/mounts";
/// The name prefix of the xattrs that store POSIX ACLs (acl(5)).
const ACL_PREFIX: &[u8] = b"system.posix_acl_";
const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";

/// Removes the mount stubs for `targets` from `upper` and returns whether any changes remain.
/// `image` holds the lower layers.
pub(in crate::build) fn remove_mount_stubs<'a>(
    upper: &Path,
    image: &Tree,
    targets: impl IntoIterator<Item = &'a str>,
) -> io::Result<bool> {
    let top = SafeDir::from_path(upper)?;
    let root = image.root()?;

    for target in targets {
        let target = Path::new(target.trim_start_matches('/'));
        // Do not follow a final symlink, because no stub is created at its target.
        let resolved = match root.resolve(target, image, false) {
            Ok(resolved) => resolved,
            // The command replaced this path, so it is not a stub.
            Err(_) => continue,
        };
        let is_stub = resolved.found.is_none();
        if is_stub && !remove_empty(&top, &resolved.path)? {
            continue;
        }
        // Creating the stub also created its parents or copied them up from the image.
        for dir in resolved.path.ancestors().skip(1) {
            if dir.as_os_str().is_empty() || !remove_if_unchanged(&top, dir, image)? {
                break;
            }
        }
    }

    let upper_root = top.stat()?;
    let image_root = root.stat()?;
    let permissions = |stat: &Stat| (stat.st_mode, stat.st_uid, stat.st_gid);
    let root_changed =
        image_root.is_some_and(|lower| permissions(&lower.stat) != permissions(&upper_root));
    Ok(root_changed || fs::read_dir(upper)?.next().is_some())
}

/// Removes an empty file, an empty directory or the default mtab symlink. Returns whether the path
/// is now absent.
fn remove_empty(top: &SafeDir, path: &Path) -> io::Result<bool> {
    let (parent, name) = split(path);
    let found = top.open_dir_nofollow(parent).and_then(|dir| Ok((dir.lstat(name)?, dir)));
    let (found, dir) = match found {
        Err(error) if is_missing(&error) => return Ok(true),
        found => found?,
    };
    let how = match kind(&found) {
        FileType::Directory => AtFlags::REMOVEDIR,
        FileType::RegularFile if found.st_size == 0 => AtFlags::empty(),
        FileType::Symlink if dir.read_link(name)? == Path::new(MTAB_TARGET) => AtFlags::empty(),
        _ => return Ok(false),
    };
    match unlinkat(&dir, name, how) {
        Err(Errno::NOTEMPTY) => Ok(false),
        removed => Ok(removed.map(|()| true)?),
    }
}

/// Removes an empty parent directory of a stub if it matches the image or was created only for the
/// mount. Returns whether it is now absent.
fn remove_if_unchanged(top: &SafeDir, path: &Path, image: &Tree) -> io::Result<bool> {
    let dir = match top.open_dir_nofollow(path) {
        Err(error) if is_missing(&error) => return Ok(true),
        dir => dir?,
    };
    let upper_stat = dir.stat()?;
    let mut attributes = XattrReader::new();
    let upper_xattrs = attributes.read(&dir)?;
    let resolved = image.root()?.resolve(path, image, false)?;

    let is_untouched = match resolved.found {
        Some(found) => {
            let is_same = (found.stat.st_mode, found.stat.st_uid, found.stat.st_gid)
                == (upper_stat.st_mode, upper_stat.st_uid, upper_stat.st_gid)
                && match image.source(found.layer, &resolved.path, FileType::Directory)? {
                    Source::Dir(lower_dir) => attributes.read(&lower_dir)? == upper_xattrs,
                    _ => false,
                };
            // An opaque directory is a real change, because it hides the image's contents.
            is_same && xattr_first_byte(&dir, OPAQUE)? != Some(b'y')
        }
        // Compare with the metadata of a new mount point, allowing for an inherited group and ACL.
        None => {
            let parent_xattrs = attributes.read(top.open_dir_nofollow(split(path).0)?)?;
            let is_inherited = |name: &Vec<u8>| {
                name.starts_with(ACL_PREFIX)
                    && parent_xattrs.contains_key(DEFAULT_ACL)
                    && parent_xattrs.get(DEFAULT_ACL) == upper_xattrs.get(DEFAULT_ACL)
            };
            matches!(
                (upper_stat.st_uid, upper_stat.st_gid, upper_stat.st_mode & 0o7777),
                (0, 0, 0o755) | (0, _, 0o2755)
            ) && upper_xattrs.keys().all(is_inherited)
        }
    };

    if !is_untouched {
        return Ok(false);
    }
    remove_empty(top, path)
}

/// Returns whether the error means that the path is absent. A path behind a symlink counts as
/// absent.
fn is_missing(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP))
}

/// Clamps the timestamps in a layer to `latest`, in seconds since the Unix epoch
/// (reproducible-builds.org).
pub(in crate::build) fn clamp_timestamps(layer: &Path, latest: i64) -> io::Result<()> {
    let time = Timespec { tv_sec: latest, tv_nsec: 0 };
    let times = Timestamps { last_access: time, last_modification: time };
    let top = SafeDir::from_path(layer)?;
    let mut walk = Walk::new(&top);
    while let Some(entry) = walk.next()? {
        let is_whiteout = kind(&entry.stat) == FileType::CharacterDevice;
        if entry.stat.st_mtime > latest && !is_whiteout {
            utimensat(&entry.dir, &entry.name, &times, AtFlags::SYMLINK_NOFOLLOW)?;
        }
    }
    Ok(futimens(&top, &times)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    #[test]
    fn keeps_mount_parent_with_changed_mode() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("app/.cache")).unwrap();
        rustix::fs::chmod(dir.path().join("app"), rustix::fs::Mode::RWXU).unwrap();
        assert!(remove_mount_stubs(dir.path(), &Tree::empty(), ["/app/.cache"]).unwrap());
        assert!(!dir.path().join("app/.cache").exists());
    }

    #[test]
    fn keeps_mount_parent_with_new_xattr() {
        let [lower, upper] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        fs::create_dir(lower.path().join("app")).unwrap();
        let app = upper.path().join("app");
        fs::create_dir_all(app.join(".cache")).unwrap();
        rustix::fs::setxattr(&app, "user.a", b"b", rustix::fs::XattrFlags::empty()).unwrap();
        let image = Tree::from_layers(&[lower.path().to_owned()]).unwrap();
        assert!(remove_mount_stubs(upper.path(), &image, ["/app/.cache"]).unwrap());
    }

    #[test]
    fn root_mode_change_counts_as_change() {
        let [lower, upper] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let image = Tree::from_layers(&[lower.path().to_owned()]).unwrap();
        assert!(!remove_mount_stubs(upper.path(), &image, []).unwrap());
        rustix::fs::chmod(upper.path(), rustix::fs::Mode::from_raw_mode(0o751)).unwrap();
        assert!(remove_mount_stubs(upper.path(), &image, []).unwrap());
    }

    #[test]
    fn inherited_acl_is_not_a_change() {
        if shoal_prereq::lacks_root() {
            return;
        }
        let upper = tempfile::tempdir().unwrap();
        let app = upper.path().join("app");
        fs::create_dir(&app).unwrap();
        // The ACL format is a version followed by tag, permissions and ID for owner, group and
        // others.
        let entry = |tag: u8, permissions: u8| [tag, 0, permissions, 0, 255, 255, 255, 255];
        let acl = [&[2, 0, 0, 0][..], &entry(1, 7), &entry(4, 5), &entry(32, 5)].concat();
        rustix::fs::setxattr(&app, DEFAULT_ACL, &acl, rustix::fs::XattrFlags::empty()).unwrap();
        fs::create_dir_all(app.join("a/b")).unwrap();
        assert!(remove_mount_stubs(upper.path(), &Tree::empty(), ["/app/a/b"]).unwrap());
        assert!(!app.join("a").exists());
    }

    #[test]
    fn removes_only_mount_stubs() {
        if shoal_prereq::lacks_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let (image, upper) = (dir.path().join("image"), dir.path().join("upper"));
        fs::create_dir_all(image.join("etc")).unwrap();
        for directory in ["etc", "dev", "cache/a", "kept"] {
            fs::create_dir_all(upper.join(directory)).unwrap();
        }
        for file in ["etc/hosts", "kept/file"] {
            fs::write(upper.join(file), "").unwrap();
        }
        symlink(MTAB_TARGET, upper.join("etc/mtab")).unwrap();
        let tree = Tree::from_layers(&[image]).unwrap();
        let targets = ["dev", "etc/hosts", "etc/mtab", "/cache/a", "/kept/file"];
        assert!(remove_mount_stubs(&upper, &tree, targets.into_iter().take(4)).unwrap());
        let left: Vec<_> =
            fs::read_dir(&upper).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["kept"]);
        assert!(!remove_mount_stubs(&upper, &tree, targets).unwrap());
    }

    #[test]
    fn keeps_file_at_target_of_symlinked_mount_point() {
        let dir = tempfile::tempdir().unwrap();
        let (image, upper) = (dir.path().join("image"), dir.path().join("upper"));
        fs::create_dir_all(image.join("etc")).unwrap();
        symlink("../run/resolve/stub", image.join("etc/resolv.conf")).unwrap();
        fs::create_dir_all(upper.join("run/resolve")).unwrap();
        fs::write(upper.join("run/resolve/stub"), "").unwrap();
        assert!(
            remove_mount_stubs(&upper, &Tree::from_layers(&[image]).unwrap(), ["etc/resolv.conf"])
                .unwrap()
        );
        assert!(upper.join("run/resolve/stub").exists());
    }

    #[test]
    fn does_not_remove_through_symlinks() {
        let dir = tempfile::tempdir().unwrap();
        let (host, upper) = (dir.path().join("host"), dir.path().join("upper"));
        fs::create_dir_all(host.join("a/b")).unwrap();
        fs::create_dir(&upper).unwrap();
        for file in ["hosts", "file"] {
            fs::write(host.join(file), "").unwrap();
        }
        for link in ["etc", "mnt"] {
            symlink(&host, upper.join(link)).unwrap();
        }
        let targets = ["etc/hosts", "/mnt/file", "/mnt/a/b", "/mnt"];
        assert!(remove_mount_stubs(&upper, &Tree::empty(), targets).unwrap());
        let count = |directory: &Path| fs::read_dir(directory).unwrap().count();
        assert_eq!((count(&host), count(&host.join("a")), count(&upper)), (3, 1, 2));
    }

    #[test]
    fn keeps_opaque_directory() {
        if shoal_prereq::lacks_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let (image, upper) = (dir.path().join("image"), dir.path().join("upper"));
        for layer in [&image, &upper] {
            fs::create_dir_all(layer.join("app")).unwrap();
        }
        let tree = Tree::from_layers(&[image]).unwrap();
        let tidy = || remove_mount_stubs(&upper, &tree, ["/app/mnt"]).unwrap();
        let new = upper.join("app");
        rustix::fs::lsetxattr(&new, OPAQUE, b"y", rustix::fs::XattrFlags::empty()).unwrap();
        assert!(tidy());
        rustix::fs::lremovexattr(&new, OPAQUE).unwrap();
        assert!(!tidy());
    }

    #[test]
    fn clamps_timestamps() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("new"), "").unwrap();
        clamp_timestamps(dir.path(), 1000).unwrap();
        let time = |path: &Path| fs::metadata(path).unwrap().mtime();
        assert_eq!((time(dir.path()), time(&dir.path().join("new"))), (1000, 1000));
    }
}

//! Lists a container's filesystem changes relative to its image (`docker diff`).
//!
//! The container controls the number and depth of changes, so the walk is iterative and the result
//! is size-limited.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, Stat};
use shoal_files::{Folder, Memory, Walk, kind, split};

use crate::init::mounts::MOUNTS;
use crate::init::nested_mounts::link;
use crate::init_config::Rootfs;

/// Maximum total size of the listed paths in bytes, about 300,000 changes.
const MOST: usize = 32 << 20;

/// Returns the paths that a container has added (`A`), changed (`C`) or deleted (`D`), sorted by
/// path.
///
/// # Errors
///
/// Fails if a directory is unreadable, there are too many changes, or `is_wanted` returns false.
pub fn diff(rootfs: &Rootfs, is_wanted: &dyn Fn() -> bool) -> io::Result<Vec<(char, PathBuf)>> {
    let mut changes = changes(rootfs, MOST, is_wanted).map_err(|error| match error.kind() {
        io::ErrorKind::FileTooLarge => {
            io::Error::other("the container has changed more files than can be listed")
        }
        _ => error,
    })?;
    changes.sort_by(|a, b| a.1.cmp(&b.1));
    let given = mount_points(rootfs)?;
    let is_given = |path: &Path| given.iter().any(|own| path == Path::new("/").join(own));
    let (ours, mut changes): (Vec<_>, Vec<_>) =
        changes.into_iter().partition(|(letter, path)| *letter == 'A' && is_given(path));
    // Omit directories that changed only because the runtime created mount points in them.
    let Rootfs::Overlay { lower, upper, .. } = rootfs;
    let (upper, mut image) = (Folder::at(upper)?, Image::open(lower)?);
    let rights = |found: Stat| (found.st_mode, found.st_uid, found.st_gid);
    for (_, path) in ours {
        for folder in path.ancestors().skip(1) {
            let within = folder.strip_prefix("/").unwrap_or(folder);
            let own = upper.plain(within).and_then(|own| own.stat()).ok();
            if own.map(rights) != image.look(within).map(rights) {
                continue;
            }
            let has_more =
                changes.iter().any(|(_, other)| other != folder && other.starts_with(folder));
            if !has_more {
                changes.retain(|(letter, other)| *letter != 'C' || other != folder);
            }
        }
    }
    Ok(changes)
}

/// Paths, relative to the rootfs, that the runtime creates in every container if the image lacks
/// them.
pub const MOUNT_POINTS: [&str; 8] =
    [".dockerenv", "dev", "proc", "sys", "etc/hostname", "etc/hosts", MTAB, "etc/resolv.conf"];

/// The entry of [`MOUNT_POINTS`] that is a symlink rather than a mount, so a container can replace
/// it.
const MTAB: &str = "etc/mtab";

/// Returns the entries of [`MOUNT_POINTS`] that the runtime created rather than the container.
///
/// # Errors
///
/// Fails if the layers cannot be opened.
pub fn mount_points(rootfs: &Rootfs) -> io::Result<Vec<&'static str>> {
    let Rootfs::Overlay { lower, upper, .. } = rootfs;
    let (folder, name) = split(Path::new(MTAB));
    let target = Folder::at(upper)?.plain(folder).ok().and_then(|folder| link(folder, name));
    let is_given = target.is_some_and(|target| target == Path::new(MOUNTS))
        && Image::open(lower)?.look(Path::new(MTAB)).is_none();
    Ok(MOUNT_POINTS.into_iter().filter(|path| *path != MTAB || is_given).collect())
}

fn changes(
    rootfs: &Rootfs,
    most: usize,
    is_wanted: &dyn Fn() -> bool,
) -> io::Result<Vec<(char, PathBuf)>> {
    let Rootfs::Overlay { lower, upper, .. } = rootfs;
    let upper = Folder::at(upper)?;
    let mut image = Image::open(lower)?;
    let mut changes = Vec::new();
    let mut memory = Memory::new(most);
    let mut walk = Walk::new(&upper);
    // The current opaque directory, which replaces a whole subtree of the image.
    let mut anew: Option<PathBuf> = None;
    while let Some(entry) = walk.next()? {
        if !is_wanted() {
            return Err(io::Error::other("the diff was cancelled"));
        }
        let letter = match is_whiteout(&entry.found) {
            true => 'D',
            false if image.look(&entry.path).is_some() => 'C',
            false => 'A',
        };
        if letter == 'C'
            && kind(&entry.found) == FileType::Directory
            && let Ok(own) = entry.folder.plain(Path::new(&entry.name))
        {
            let is_within = anew.as_ref().is_some_and(|anew| entry.path.starts_with(anew));
            if is_within || is_opaque(&own) {
                if !is_within {
                    anew = Some(entry.path.clone());
                }
                for name in image.lacking(&entry.path, &own, &mut memory)? {
                    changes.push(('D', Path::new("/").join(&entry.path).join(name)));
                }
            }
        }
        memory.take::<(char, PathBuf)>(&entry.path)?;
        changes.push((letter, Path::new("/").join(entry.path)));
    }
    Ok(changes)
}

/// Returns whether the file is an overlayfs whiteout: a 0:0 character device.
fn is_whiteout(found: &Stat) -> bool {
    kind(found) == FileType::CharacterDevice && found.st_rdev == 0
}

/// Returns whether a directory hides its lower layers (overlayfs.rst, "whiteouts and opaque
/// directories").
fn is_opaque(folder: &Folder) -> bool {
    let mut value = [0];
    rustix::fs::fgetxattr(folder, "trusted.overlay.opaque", &mut value[..]).is_ok()
        && value == *b"y"
}

/// A merged view of a container's lower layers.
struct Image {
    layers: Vec<Folder>,
    /// The most recently requested directory, opened in each layer that provides it.
    open: (PathBuf, Vec<Folder>),
    /// The indexes of the visible layers at the root and at each component of that directory's
    /// path.
    seen: Vec<Vec<usize>>,
}

impl Image {
    fn open(layers: &[PathBuf]) -> io::Result<Self> {
        let layers =
            layers.iter().map(|layer| Folder::at(layer)).collect::<io::Result<Vec<_>>>()?;
        let top =
            layers.iter().map(|layer| layer.plain(Path::new(""))).collect::<Result<_, _>>()?;
        let seen = vec![(0..layers.len()).collect()];
        Ok(Self { layers, open: (PathBuf::new(), top), seen })
    }

    /// Opens a directory in each layer that provides it, topmost first.
    fn folders(&mut self, path: &Path) -> &[Folder] {
        if self.open.0 != path {
            let common = path.iter().zip(&self.open.0).take_while(|(a, b)| a == b).count();
            self.seen.truncate(common + 1);
            let mut inner: PathBuf = path.iter().take(common).collect();
            for name in path.iter().skip(common) {
                inner.push(name);
                self.seen.push(self.seen_at(&inner));
            }
            let seen = self.seen.last().into_iter().flatten();
            let there = seen.filter_map(|layer| self.layers[*layer].plain(path).ok());
            self.open = (path.to_owned(), there.collect());
        }
        &self.open.1
    }

    /// Returns the parent's layers that contain the directory, up to the first layer that hides the
    /// rest.
    fn seen_at(&self, path: &Path) -> Vec<usize> {
        let mut seen = Vec::new();
        for &layer in self.seen.last().into_iter().flatten() {
            match self.layers[layer].plain(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(_) => break,
                Ok(folder) => {
                    seen.push(layer);
                    if is_opaque(&folder) {
                        break;
                    }
                }
            }
        }
        seen
    }

    fn look(&mut self, path: &Path) -> Option<Stat> {
        let (folder, name): (&Path, &OsStr) = split(path);
        let found = self.folders(folder).iter().find_map(|folder| folder.look(name).ok());
        found.filter(|found| !is_whiteout(found))
    }

    /// Returns the names in the image's directory `path` that the container's directory `own`
    /// lacks.
    fn lacking(
        &mut self,
        path: &Path,
        own: &Folder,
        memory: &mut Memory,
    ) -> io::Result<Vec<OsString>> {
        let mut known = BTreeMap::new();
        for folder in self.folders(path) {
            let mut walk = Walk::new(folder);
            while let Some(entry) = walk.next()? {
                walk.leave();
                if let Entry::Vacant(new) = known.entry(entry.name) {
                    memory.take::<(char, PathBuf)>(&path.join(new.key()))?;
                    new.insert(!is_whiteout(&entry.found));
                }
            }
        }
        known.retain(|name, is_there| *is_there && own.look(name).is_err());
        Ok(known.into_keys().collect())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn rootfs(dir: &Path) -> Rootfs {
        let [lower, upper, work] = ["lower", "upper", "work"].map(|name| dir.join(name));
        fs::create_dir_all(lower.join("etc")).unwrap();
        fs::create_dir_all(upper.join("etc")).unwrap();
        Rootfs::Overlay { lower: vec![lower], upper, work, is_volatile: false }
    }

    #[test]
    fn distinguishes_changes_from_additions() {
        let dir = tempfile::tempdir().unwrap();
        let rootfs = rootfs(dir.path());
        for file in [
            "lower/etc/old",
            "upper/etc/old",
            "upper/etc/new",
            "upper/etc/hosts",
            "upper/.dockerenv",
        ] {
            fs::write(dir.path().join(file), "").unwrap();
        }
        let expected = [('C', "/etc"), ('A', "/etc/new"), ('C', "/etc/old")];
        assert_eq!(
            diff(&rootfs, &|| true).unwrap(),
            expected.map(|(letter, path)| (letter, path.into()))
        );
    }

    #[test]
    fn opaque_dir_reports_missing_entries_as_deleted() {
        if !rustix::process::geteuid().is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let rootfs = rootfs(dir.path());
        for folder in ["lower/etc/app/sub", "upper/etc/app/sub"] {
            fs::create_dir_all(dir.path().join(folder)).unwrap();
        }
        for file in ["lower/etc/app/old", "lower/etc/app/sub/old", "upper/etc/app/new"] {
            fs::write(dir.path().join(file), "").unwrap();
        }
        let changes = |expected: &[(char, &str)]| {
            let expected: Vec<(char, PathBuf)> =
                expected.iter().map(|(letter, path)| (*letter, path.into())).collect();
            assert_eq!(diff(&rootfs, &|| true).unwrap(), expected);
        };
        changes(&[('C', "/etc"), ('C', "/etc/app"), ('A', "/etc/app/new"), ('C', "/etc/app/sub")]);
        let anew = fs::File::open(dir.path().join("upper/etc/app")).unwrap();
        let flags = rustix::fs::XattrFlags::empty();
        rustix::fs::fsetxattr(&anew, "trusted.overlay.opaque", b"y", flags).unwrap();
        changes(&[
            ('C', "/etc"),
            ('C', "/etc/app"),
            ('A', "/etc/app/new"),
            ('D', "/etc/app/old"),
            ('C', "/etc/app/sub"),
            ('D', "/etc/app/sub/old"),
        ]);
    }

    #[test]
    fn hidden_lower_files_are_not_part_of_image() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        for layer in ["upper", "top", "bottom"] {
            fs::create_dir_all(at(layer).join("p/q")).unwrap();
        }
        fs::create_dir(at("between")).unwrap();
        for file in ["upper/p/q/old", "between/p", "bottom/p/q/old"] {
            fs::write(at(file), "").unwrap();
        }
        let (lower, upper) = (["top", "between", "bottom"].map(at).into(), at("upper"));
        let rootfs = Rootfs::Overlay { lower, upper, work: at("work"), is_volatile: false };
        assert_eq!(diff(&rootfs, &|| true).unwrap().last(), Some(&('A', "/p/q/old".into())));
    }

    #[test]
    fn limits_depth_and_number_of_changes() {
        let dir = tempfile::tempdir().unwrap();
        let rootfs = rootfs(dir.path());
        for number in 0..100 {
            fs::write(dir.path().join(format!("upper/etc/{number}")), "").unwrap();
        }
        assert!(diff(&rootfs, &|| false).is_err());
        let error = changes(&rootfs, 1000, &|| true).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
        // Exceed PATH_MAX by creating each directory relative to its parent.
        let name = "a".repeat(200);
        let mut folder = Folder::at(&dir.path().join("upper")).unwrap();
        for _ in 0..25 {
            rustix::fs::mkdirat(&folder, &name, rustix::fs::Mode::RWXU).unwrap();
            folder = folder.plain(Path::new(&name)).unwrap();
        }
        assert!(diff(&rootfs, &|| true).unwrap_err().to_string().contains("deeper"));
    }
}

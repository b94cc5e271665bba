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
use shoal_files::{MemoryBudget, SafeDir, Walk, kind, split};

use crate::init::mounts::root::MTAB_TARGET;
use crate::init::nested_mounts::read_link;
use crate::init_config::Rootfs;

/// Maximum total size of the listed paths in bytes, about 300,000 changes.
const MAX_DIFF_BYTES: usize = 32 << 20;

/// Returns the paths that a container has added (`A`), changed (`C`) or deleted (`D`), sorted by
/// path.
///
/// # Errors
///
/// Fails if a directory is unreadable, there are too many changes, or `should_continue` returns
/// false.
pub fn diff(
    rootfs: &Rootfs,
    should_continue: &dyn Fn() -> bool,
) -> io::Result<Vec<(char, PathBuf)>> {
    let mut changes =
        changes(rootfs, MAX_DIFF_BYTES, should_continue).map_err(|error| match error.kind() {
            io::ErrorKind::FileTooLarge => {
                io::Error::other("the container has changed more files than can be listed")
            }
            _ => error,
        })?;
    changes.sort_by(|a, b| a.1.cmp(&b.1));

    let stubs = mount_points(rootfs)?;
    let is_stub = |path: &Path| stubs.iter().any(|stub| path == Path::new("/").join(stub));
    let (added_stubs, mut changes): (Vec<_>, Vec<_>) =
        changes.into_iter().partition(|(letter, path)| *letter == 'A' && is_stub(path));

    // Omit directories that changed only because the runtime created mount points in them.
    let Rootfs::Overlay { lower, upper, .. } = rootfs;
    let upper = SafeDir::from_path(upper)?;
    let mut image = Image::open(lower)?;
    let permissions = |stat: Stat| (stat.st_mode, stat.st_uid, stat.st_gid);
    for (_, path) in added_stubs {
        for dir in path.ancestors().skip(1) {
            let relative = dir.strip_prefix("/").unwrap_or(dir);
            let upper_stat = upper.open_dir_nofollow(relative).and_then(|dir| dir.stat()).ok();
            if upper_stat.map(permissions) != image.lookup(relative).map(permissions) {
                continue;
            }
            let has_changes_below =
                changes.iter().any(|(_, other)| other != dir && other.starts_with(dir));
            if !has_changes_below {
                let is_this_dir = |letter: char, other: &Path| letter == 'C' && other == dir;
                changes.retain(|(letter, other)| !is_this_dir(*letter, other));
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
    let (dir, name) = split(Path::new(MTAB));
    let target =
        SafeDir::from_path(upper)?.open_dir_nofollow(dir).ok().and_then(|dir| read_link(dir, name));
    let is_stub = target.is_some_and(|target| target == Path::new(MTAB_TARGET))
        && Image::open(lower)?.lookup(Path::new(MTAB)).is_none();
    Ok(MOUNT_POINTS.into_iter().filter(|path| *path != MTAB || is_stub).collect())
}

/// Lists every entry of the writable layer as a change, including the mount points of the runtime.
fn changes(
    rootfs: &Rootfs,
    max_bytes: usize,
    should_continue: &dyn Fn() -> bool,
) -> io::Result<Vec<(char, PathBuf)>> {
    let Rootfs::Overlay { lower, upper, .. } = rootfs;
    let upper = SafeDir::from_path(upper)?;
    let mut image = Image::open(lower)?;

    let mut changes = Vec::new();
    let mut memory = MemoryBudget::new(max_bytes);
    let mut walk = Walk::new(&upper);
    // The current opaque directory, which replaces a whole subtree of the image.
    let mut opaque_dir: Option<PathBuf> = None;
    while let Some(entry) = walk.next()? {
        if !should_continue() {
            return Err(io::Error::other("the diff was cancelled"));
        }

        let letter = match is_whiteout(&entry.stat) {
            true => 'D',
            false if image.lookup(&entry.path).is_some() => 'C',
            false => 'A',
        };

        // An opaque directory deletes files of the image without a whiteout for each.
        if letter == 'C'
            && kind(&entry.stat) == FileType::Directory
            && let Ok(upper_dir) = entry.dir.open_dir_nofollow(Path::new(&entry.name))
        {
            let is_in_opaque_dir =
                opaque_dir.as_ref().is_some_and(|opaque_dir| entry.path.starts_with(opaque_dir));
            if is_in_opaque_dir || is_opaque(&upper_dir) {
                if !is_in_opaque_dir {
                    opaque_dir = Some(entry.path.clone());
                }
                for name in image.missing_from(&entry.path, &upper_dir, &mut memory)? {
                    changes.push(('D', Path::new("/").join(&entry.path).join(name)));
                }
            }
        }

        memory.reserve::<(char, PathBuf)>(&entry.path)?;
        changes.push((letter, Path::new("/").join(entry.path)));
    }
    Ok(changes)
}

/// Returns whether the file is an overlayfs whiteout: a 0:0 character device.
fn is_whiteout(stat: &Stat) -> bool {
    kind(stat) == FileType::CharacterDevice && stat.st_rdev == 0
}

/// Returns whether a directory hides its lower layers (overlayfs.rst, "whiteouts and opaque
/// directories").
fn is_opaque(dir: &SafeDir) -> bool {
    let mut value = [0];
    rustix::fs::fgetxattr(dir, "trusted.overlay.opaque", &mut value[..]).is_ok() && value == *b"y"
}

/// A merged view of a container's lower layers.
struct Image {
    layers: Vec<SafeDir>,
    /// The most recently requested directory, opened in each layer that provides it.
    open: (PathBuf, Vec<SafeDir>),
    /// The indexes of the visible layers at the root and at each component of that directory's
    /// path.
    visible: Vec<Vec<usize>>,
}

impl Image {
    fn open(layers: &[PathBuf]) -> io::Result<Self> {
        let layers =
            layers.iter().map(|layer| SafeDir::from_path(layer)).collect::<io::Result<Vec<_>>>()?;
        let top = layers
            .iter()
            .map(|layer| layer.open_dir_nofollow(Path::new("")))
            .collect::<Result<_, _>>()?;
        let visible = vec![(0..layers.len()).collect()];
        Ok(Self { layers, open: (PathBuf::new(), top), visible })
    }

    /// Opens a directory in each layer that provides it, topmost first.
    fn dirs(&mut self, path: &Path) -> &[SafeDir] {
        if self.open.0 != path {
            // Reuse what is known about the ancestors that the previous directory shares.
            let common = path.iter().zip(&self.open.0).take_while(|(a, b)| a == b).count();
            self.visible.truncate(common + 1);
            let mut inner: PathBuf = path.iter().take(common).collect();
            for name in path.iter().skip(common) {
                inner.push(name);
                self.visible.push(self.visible_layers(&inner));
            }
            let visible = self.visible.last().into_iter().flatten();
            let opened =
                visible.filter_map(|layer| self.layers[*layer].open_dir_nofollow(path).ok());
            self.open = (path.to_owned(), opened.collect());
        }
        &self.open.1
    }

    /// Returns the parent's layers that contain the directory, up to the first layer that hides the
    /// rest.
    fn visible_layers(&self, path: &Path) -> Vec<usize> {
        let mut visible = Vec::new();
        for &layer in self.visible.last().into_iter().flatten() {
            match self.layers[layer].open_dir_nofollow(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(_) => break,
                Ok(dir) => {
                    visible.push(layer);
                    if is_opaque(&dir) {
                        break;
                    }
                }
            }
        }
        visible
    }

    fn lookup(&mut self, path: &Path) -> Option<Stat> {
        let (dir, name): (&Path, &OsStr) = split(path);
        let stat = self.dirs(dir).iter().find_map(|dir| dir.lstat(name).ok());
        stat.filter(|stat| !is_whiteout(stat))
    }

    /// Returns the names in the image's directory `path` that the container's directory `upper_dir`
    /// lacks.
    fn missing_from(
        &mut self,
        path: &Path,
        upper_dir: &SafeDir,
        memory: &mut MemoryBudget,
    ) -> io::Result<Vec<OsString>> {
        // Whether each name exists in the image. The topmost layer that has the name decides.
        let mut known = BTreeMap::new();
        for dir in self.dirs(path) {
            let mut walk = Walk::new(dir);
            while let Some(entry) = walk.next()? {
                walk.skip_dir();
                if let Entry::Vacant(new) = known.entry(entry.name) {
                    memory.reserve::<(char, PathBuf)>(&path.join(new.key()))?;
                    new.insert(!is_whiteout(&entry.stat));
                }
            }
        }
        known.retain(|name, exists| *exists && upper_dir.lstat(name).is_err());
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
        if shoal_prereq::lacks_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let rootfs = rootfs(dir.path());
        for directory in ["lower/etc/app/sub", "upper/etc/app/sub"] {
            fs::create_dir_all(dir.path().join(directory)).unwrap();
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
        let opaque_dir = fs::File::open(dir.path().join("upper/etc/app")).unwrap();
        let flags = rustix::fs::XattrFlags::empty();
        rustix::fs::fsetxattr(&opaque_dir, "trusted.overlay.opaque", b"y", flags).unwrap();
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
        let mut directory = SafeDir::from_path(&dir.path().join("upper")).unwrap();
        for _ in 0..25 {
            rustix::fs::mkdirat(&directory, &name, rustix::fs::Mode::RWXU).unwrap();
            directory = directory.open_dir_nofollow(Path::new(&name)).unwrap();
        }
        assert!(diff(&rootfs, &|| true).unwrap_err().to_string().contains("deeper"));
    }
}

//! The list of host directories that a node's containers have had write access to. A symlink in
//! such a directory may have been planted by a container, even one that is long gone. Its owner
//! proves nothing, because a container's root user is the host's.
//!
//! The agent extends the list when it prepares a container's mounts, and consults it for mount
//! sources, build contexts and `cp` (docs/internals/runtime.md#container-writable-directories).

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// File name of the record, in the directory of the agent's socket.
pub const FILE: &str = "written";

/// Maximum size of the record in bytes, enough for millions of directories.
pub const MAX_BYTES: u64 = 256 << 20;
/// Maximum number of guarded subpaths tracked per directory. Images and containers control these
/// paths.
const MAX_GUARDED_PATHS: usize = 128;
/// Maximum length in bytes of a guarded subpath, relative to its directory.
const MAX_GUARDED_PATH_LEN: usize = 512;

const DIR: u8 = b'w';
const GUARDED: u8 = b'g';
const SOURCE: u8 = b's';
const PRIOR_LINK: u8 = b'l';
/// Terminates each path in a two-path entry. This byte never occurs in UTF-8 (RFC 3629).
const END_OF_PATH: u8 = 0xff;

/// The host paths that containers have had write access to. Paths are absolute, with symlinks
/// resolved.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct WritableDirs {
    /// Directories that a container had write access to.
    pub dirs: BTreeSet<PathBuf>,
    /// Paths at or below those directories that the container was denied access to, for example by
    /// a mount on top.
    pub guarded: BTreeSet<PathBuf>,
    /// Mount sources that contain symlinks, as `(path as specified, approved resolved path)`
    /// (docs/internals/runtime.md#mount-sources).
    pub sources: BTreeSet<(String, String)>,
    /// Symlinks that existed before their directory was recorded as writable, as `(path, target)`.
    pub prior_links: BTreeSet<(String, String)>,
}

impl WritableDirs {
    /// Loads the record from `file`. A missing file yields an empty record.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable or too large. A partial record would let unsafe symlinks
    /// through.
    pub fn read(file: &Path) -> io::Result<Self> {
        let mut bytes = Vec::new();
        match crate::regular_at(file) {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
            Ok(None) => return Err(ErrorKind::InvalidData.into()),
            Ok(Some(file)) => drop(file.take(MAX_BYTES + 1).read_to_end(&mut bytes)?),
            Err(error) => return Err(error),
        }
        if bytes.len() as u64 > MAX_BYTES {
            return Err(ErrorKind::FileTooLarge.into());
        }
        Ok(Self::decode(&bytes))
    }

    fn decode(bytes: &[u8]) -> Self {
        let mut record = Self::default();
        for entry in bytes.split(|byte| *byte == 0) {
            let path = |bytes| PathBuf::from(OsStr::from_bytes(bytes));
            match entry {
                [DIR, rest @ ..] => record.dirs.insert(path(rest)),
                [GUARDED, rest @ ..] => record.guarded.insert(path(rest)),
                [SOURCE, rest @ ..] => {
                    pair(rest).is_some_and(|source| record.sources.insert(source))
                }
                [PRIOR_LINK, rest @ ..] => {
                    pair(rest).is_some_and(|link| record.prior_links.insert(link))
                }
                _ => continue,
            };
        }
        record
    }

    /// Serializes the record. Each entry starts with a NUL byte, so appending is safe even after an
    /// entry that a full disk truncated.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (kind, paths) in [(DIR, &self.dirs), (GUARDED, &self.guarded)] {
            for path in paths {
                bytes.extend([0, kind]);
                // Cut the path at a NUL byte, which would otherwise inject another entry.
                bytes.extend(path.as_os_str().as_bytes().iter().take_while(|byte| **byte != 0));
            }
        }
        for (kind, pairs) in [(SOURCE, &self.sources), (PRIOR_LINK, &self.prior_links)] {
            for (first, second) in pairs.iter().filter(|(first, _)| !first.contains('\0')) {
                bytes.extend([0, kind]);
                for path in [first, second] {
                    bytes.extend(path.bytes().chain([END_OF_PATH]));
                }
            }
        }
        bytes
    }

    /// Returns the entries that `other` lacks. If a directory would get too many guarded subpaths,
    /// or one that is too long, the whole directory is guarded instead.
    #[must_use]
    pub fn additions_to(&self, other: &Self) -> Self {
        let mut guarded = BTreeSet::new();
        for part in self.guarded.difference(&other.guarded) {
            let exceeds_limits = |dir: &&Path| {
                let mut known = below(&other.guarded, dir).chain(below(&guarded, dir));
                known.nth(MAX_GUARDED_PATHS - 1).is_some()
                    || part.as_os_str().len() > dir.as_os_str().len() + MAX_GUARDED_PATH_LEN
            };
            let innermost = part.ancestors().find(|dir| self.dirs.contains(*dir));
            guarded.insert(innermost.filter(exceeds_limits).unwrap_or(part).to_owned());
        }
        // If `other` already lists the directory, a container may have created the symlink before
        // the scan.
        let prior = self
            .prior_links
            .iter()
            .filter(|(link, _)| other.enclosing_dir(link.as_ref()).is_none());
        Self {
            prior_links: prior.cloned().collect(),
            dirs: &self.dirs - &other.dirs,
            guarded: &guarded - &other.guarded,
            sources: &self.sources - &other.sources,
        }
    }

    /// Returns the entries below `dir`, with paths relative to it.
    #[must_use]
    pub fn within(&self, dir: &Path) -> Self {
        let relative = |paths: &BTreeSet<PathBuf>| {
            below(paths, dir)
                .filter(|rest| !rest.as_os_str().is_empty())
                .map(Path::to_owned)
                .collect()
        };
        Self { dirs: relative(&self.dirs), guarded: relative(&self.guarded), ..Self::default() }
    }

    /// Returns whether `link` may resolve to `target`: any container that could have created the
    /// symlink must already have had full access to the target. Neither path may pass through a
    /// symlink.
    #[must_use]
    pub fn allows_symlink(&self, link: &Path, target: &Path) -> bool {
        let overlaps = |part: &PathBuf| target.starts_with(part) || part.starts_with(target);
        self.enclosing_dir(link)
            .is_none_or(|dir| target.starts_with(dir) && !self.guarded.iter().any(overlaps))
    }

    /// Returns the innermost writable directory that contains `path`.
    #[must_use]
    pub fn enclosing_dir<'a>(&self, path: &'a Path) -> Option<&'a Path> {
        path.ancestors().skip(1).find(|dir| self.dirs.contains(*dir))
    }

    /// Adds all entries of `other`.
    pub fn extend(&mut self, other: Self) {
        self.dirs.extend(other.dirs);
        self.guarded.extend(other.guarded);
        self.sources.extend(other.sources);
        self.prior_links.extend(other.prior_links);
    }

    /// Returns the total number of entries.
    #[must_use]
    pub fn count(&self) -> usize {
        let paths = [&self.dirs, &self.guarded];
        paths.map(BTreeSet::len).iter().sum::<usize>() + self.sources.len() + self.prior_links.len()
    }
}

/// Decodes a two-path entry. Returns `None` if it is truncated, because a truncated path could name
/// an ancestor of the real target.
fn pair(bytes: &[u8]) -> Option<(String, String)> {
    let mut paths = bytes.strip_suffix(&[END_OF_PATH])?.split(|byte| *byte == END_OF_PATH);
    let mut next = || String::from_utf8(paths.next()?.to_vec()).ok();
    Some((next()?, next()?))
}

/// Returns the paths at or below `dir`, relative to it.
fn below<'a>(paths: &'a BTreeSet<PathBuf>, dir: &Path) -> impl Iterator<Item = &'a Path> {
    paths.range(dir.to_owned()..).map_while(move |path| path.strip_prefix(dir).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_guarded_paths_guard_whole_dir() {
        let mut list = WritableDirs::default();
        for start in 0..5 {
            let guarded = (0..100).map(|part| format!("/srv/{start}/{part}").into()).collect();
            let new =
                WritableDirs { dirs: ["/srv".into()].into(), guarded, ..WritableDirs::default() };
            list.extend(new.additions_to(&list));
            let allows = |target| list.allows_symlink(Path::new("/srv/link"), Path::new(target));
            assert_eq!(allows("/srv/4/99"), start == 0);
        }
        assert_eq!(list.guarded.len(), MAX_GUARDED_PATHS + 1);
        let guarded = [Path::new("/opt").join("a".repeat(MAX_GUARDED_PATH_LEN))].into();
        let new = WritableDirs { dirs: ["/opt".into()].into(), guarded, ..WritableDirs::default() }
            .additions_to(&list);
        assert_eq!(new.guarded, new.dirs);
    }

    #[test]
    fn symlink_in_recorded_dir_is_not_preexisting() {
        let links = |paths: &[&str]| paths.iter().map(|&path| (path.into(), "/".into())).collect();
        let list = WritableDirs { dirs: ["/srv/app/in".into()].into(), ..WritableDirs::default() };
        let prior_links = links(&["/srv/app/data", "/srv/app/in/data"]);
        let new = WritableDirs {
            dirs: ["/srv/app".into()].into(),
            prior_links,
            ..WritableDirs::default()
        };
        let read = WritableDirs::decode(&new.additions_to(&list).encode());
        assert_eq!(read.prior_links, links(&["/srv/app/data"]));
    }

    #[test]
    fn rejects_oversized_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(MAX_BYTES + 1).unwrap();
        assert_eq!(WritableDirs::read(file.path()).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }

    #[test]
    fn reads_entries_appended_after_torn_write() {
        let of = |dir: &str| WritableDirs {
            dirs: [dir.into()].into(),
            guarded: [Path::new(dir).join("a\nb")].into(),
            sources: [("/link".to_owned(), dir.to_owned())].into(),
            ..WritableDirs::default()
        };
        let whole = of("/srv/one").encode();
        for length in 0..whole.len() {
            assert_eq!(WritableDirs::decode(&whole[..length]).sources, [].into());
        }
        let bytes = [&of("/srv/one").encode()[..7], &of("/srv/two").encode()].concat();
        let read = WritableDirs::decode(&bytes);
        assert_eq!(of("/srv/two").additions_to(&read), WritableDirs::default());
    }
}

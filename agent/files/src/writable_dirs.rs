//! The list of host directories that a node's containers have had write access to. A symlink in such a directory may
//! have been planted by a container, even one that is long gone. Its owner proves nothing, because a container's
//! root user is the host's.
//!
//! The agent extends the list when it prepares a container's mounts, and consults it for mount sources, build contexts
//! and `cp` (docs/decisions/0034).

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Its name, beside the agent's socket.
pub const FILE: &str = "written";

/// Bytes that it may have: millions of folders.
pub const MOST_BYTES: u64 = 256 << 20;
/// Guarded parts of one folder that are told apart. Images and containers choose them.
const MOST_PARTS: usize = 128;
/// Bytes of such a part, from its folder.
const LONGEST_PART: usize = 512;

const FOLDER: u8 = b'w';
const GUARDED: u8 = b'g';
const SOURCE: u8 = b's';
const PRIOR_LINK: u8 = b'l';
/// After each half of such an entry. No text has it (RFC 3629).
const END_OF_PATH: u8 = 0xff;

/// Absolute paths without links.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Written {
    /// Those that a container could write to.
    pub folders: BTreeSet<PathBuf>,
    /// Parts of them, or all of one, that it was kept from, as by a mount over them.
    pub guarded: BTreeSet<PathBuf>,
    /// Sources of mounts that have links on their way, as they were written, each with a place that it was let lead to
    /// (docs/decisions/0037).
    pub sources: BTreeSet<(String, String)>,
    /// Links that were there before the folders around them were listed, each with what it said.
    pub prior_links: BTreeSet<(String, String)>,
}

impl Written {
    /// What a file has; nothing where there is none.
    ///
    /// # Errors
    /// It can't be read, or is too large: a part of it would let links through.
    pub fn read(file: &Path) -> io::Result<Self> {
        let mut bytes = Vec::new();
        match crate::regular_at(file) {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
            // Beside a forwarded socket anything may have that name.
            Ok(None) => {}
            Ok(Some(file)) => drop(file.take(MOST_BYTES + 1).read_to_end(&mut bytes)?),
            Err(error) => return Err(error),
        }
        if bytes.len() as u64 > MOST_BYTES {
            return Err(ErrorKind::FileTooLarge.into());
        }
        Ok(Self::decode(&bytes))
    }

    fn decode(bytes: &[u8]) -> Self {
        let mut written = Self::default();
        for entry in bytes.split(|byte| *byte == 0) {
            let path = |bytes| PathBuf::from(OsStr::from_bytes(bytes));
            match entry {
                [FOLDER, rest @ ..] => written.folders.insert(path(rest)),
                [GUARDED, rest @ ..] => written.guarded.insert(path(rest)),
                [SOURCE, rest @ ..] => pair(rest).is_some_and(|one| written.sources.insert(one)),
                [PRIOR_LINK, rest @ ..] => {
                    pair(rest).is_some_and(|one| written.prior_links.insert(one))
                }
                _ => continue,
            };
        }
        written
    }

    /// As a file has it. Each entry begins with a zero, so more can be appended, also behind one that a full disk has cut off.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (kind, paths) in [(FOLDER, &self.folders), (GUARDED, &self.guarded)] {
            for path in paths {
                bytes.extend([0, kind]);
                // No path has a zero, and what follows one would be another entry.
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

    /// What has to be added to the other. A folder that would have too many guarded parts there, or too long a one, is guarded as a whole.
    #[must_use]
    pub fn additions_to(&self, other: &Self) -> Self {
        let mut guarded = BTreeSet::new();
        for part in self.guarded.difference(&other.guarded) {
            let is_full = |folder: &&Path| {
                let mut known = below(&other.guarded, folder).chain(below(&guarded, folder));
                known.nth(MOST_PARTS - 1).is_some()
                    || part.as_os_str().len() > folder.as_os_str().len() + LONGEST_PART
            };
            let innermost = part.ancestors().find(|folder| self.folders.contains(*folder));
            guarded.insert(innermost.filter(is_full).unwrap_or(part).to_owned());
        }
        // Where the other has the folder, a container may have come before whoever has looked.
        let prior =
            self.prior_links.iter().filter(|(link, _)| other.around(link.as_ref()).is_none());
        Self {
            prior_links: prior.cloned().collect(),
            folders: &self.folders - &other.folders,
            guarded: &guarded - &other.guarded,
            sources: &self.sources - &other.sources,
        }
    }

    /// Those that lie within a folder, by their paths from there.
    #[must_use]
    pub fn within(&self, folder: &Path) -> Self {
        let of = |paths: &BTreeSet<PathBuf>| {
            below(paths, folder)
                .filter(|rest| !rest.as_os_str().is_empty())
                .map(Path::to_owned)
                .collect()
        };
        Self { folders: of(&self.folders), guarded: of(&self.guarded), ..Self::default() }
    }

    /// Whether whoever may have made a link had all of the place that it leads to. Neither path passes a link.
    #[must_use]
    pub fn lets_lead(&self, link: &Path, place: &Path) -> bool {
        let is_kept = |part: &PathBuf| place.starts_with(part) || part.starts_with(place);
        self.around(link)
            .is_none_or(|folder| place.starts_with(folder) && !self.guarded.iter().any(is_kept))
    }

    /// The innermost of the folders that something is in.
    #[must_use]
    pub fn around<'a>(&self, path: &'a Path) -> Option<&'a Path> {
        path.ancestors().skip(1).find(|folder| self.folders.contains(*folder))
    }

    /// Takes in what the other has.
    pub fn extend(&mut self, other: Self) {
        self.folders.extend(other.folders);
        self.guarded.extend(other.guarded);
        self.sources.extend(other.sources);
        self.prior_links.extend(other.prior_links);
    }

    /// Paths of all kinds.
    #[must_use]
    pub fn count(&self) -> usize {
        let paths = [&self.folders, &self.guarded];
        paths.map(BTreeSet::len).iter().sum::<usize>() + self.sources.len() + self.prior_links.len()
    }
}

/// None for an entry that was cut off: its place would be a folder around the real one.
fn pair(bytes: &[u8]) -> Option<(String, String)> {
    let mut paths = bytes.strip_suffix(&[END_OF_PATH])?.split(|byte| *byte == END_OF_PATH);
    let mut next = || String::from_utf8(paths.next()?.to_vec()).ok();
    Some((next()?, next()?))
}

/// A folder and what is in it, by the paths from there.
fn below<'a>(paths: &'a BTreeSet<PathBuf>, folder: &Path) -> impl Iterator<Item = &'a Path> {
    paths.range(folder.to_owned()..).map_while(move |path| path.strip_prefix(folder).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ever_new_parts_of_a_folder_are_guarded_and_take_no_more_room() {
        let mut list = Written::default();
        for start in 0..5 {
            let guarded = (0..100).map(|part| format!("/srv/{start}/{part}").into()).collect();
            let new = Written { folders: ["/srv".into()].into(), guarded, ..Written::default() };
            list.extend(new.additions_to(&list));
            let lets_lead = |place| list.lets_lead(Path::new("/srv/link"), Path::new(place));
            assert_eq!(lets_lead("/srv/4/99"), start == 0);
        }
        assert_eq!(list.guarded.len(), MOST_PARTS + 1);
        let guarded = [Path::new("/opt").join("a".repeat(LONGEST_PART))].into();
        let new = Written { folders: ["/opt".into()].into(), guarded, ..Written::default() }
            .additions_to(&list);
        assert_eq!(new.guarded, new.folders);
    }

    #[test]
    fn no_link_is_prior_that_is_found_in_a_listed_folder() {
        let links = |paths: &[&str]| paths.iter().map(|&path| (path.into(), "/".into())).collect();
        let list = Written { folders: ["/srv/app/in".into()].into(), ..Written::default() };
        let prior_links = links(&["/srv/app/data", "/srv/app/in/data"]);
        let new =
            Written { folders: ["/srv/app".into()].into(), prior_links, ..Written::default() };
        let read = Written::decode(&new.additions_to(&list).encode());
        assert_eq!(read.prior_links, links(&["/srv/app/data"]));
    }

    #[test]
    fn one_that_is_too_large_is_not_read_in_part() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(MOST_BYTES + 1).unwrap();
        assert_eq!(Written::read(file.path()).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }

    #[test]
    fn what_is_appended_behind_a_torn_entry_is_read() {
        let of = |folder: &str| Written {
            folders: [folder.into()].into(),
            guarded: [Path::new(folder).join("a\nb")].into(),
            sources: [("/link".to_owned(), folder.to_owned())].into(),
            ..Written::default()
        };
        let whole = of("/srv/one").encode();
        for length in 0..whole.len() {
            assert_eq!(Written::decode(&whole[..length]).sources, [].into());
        }
        let bytes = [&of("/srv/one").encode()[..7], &of("/srv/two").encode()].concat();
        let read = Written::decode(&bytes);
        assert_eq!(of("/srv/two").additions_to(&read), Written::default());
    }
}

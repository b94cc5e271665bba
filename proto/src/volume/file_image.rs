//! The format of the images that hold large project paths
//! (docs/internals/project-files.md#large-paths).
//!
//! Each version of a path adds one layer. The layer of version `N` has the file `changes/N`, a
//! sequence of length-delimited [`VolumeFile`] messages, and `contents/DIGEST` for each content that
//! no earlier version has. Deployers can build such images, so readers trust nothing in them.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use prost::Message;

use crate::stable_hash;
use crate::v1::{ContainerSpec, VolumeFile};

/// The directory with the list of changes of each version.
pub const CHANGES_DIR: &str = "changes";
/// The directory with the contents of regular files.
pub const CONTENTS_DIR: &str = "contents";
/// The start of the digest of a symlink.
pub const LINK_PREFIX: &str = "link:";
/// The data of a payload whose files are in an image. It is not a valid message, so that a reference
/// which has lost its image fails instead of deleting every file.
pub const PAYLOAD_DATA: &[u8] = b"\0The files are in an image.";
/// Maximum [`list_bytes`] of one version, which is enough for about 150,000 files.
pub const MAX_LIST_BYTES: usize = 32 << 20;
/// Maximum [`list_bytes`] of the changes of all versions.
pub const MAX_HISTORY_BYTES: usize = 2 * MAX_LIST_BYTES;
/// Maximum number of versions in one image. An image can have 127 layers.
pub const MAX_VERSIONS: usize = 120;
/// Number of groups in which a deploy compares files with a volume.
pub const GROUPS: u32 = 256;
/// Bytes that a file adds to a list besides its strings.
const ENTRY_OVERHEAD: usize = 96;
/// Bytes of obsolete contents that an image may have regardless of its current files.
const MIN_OBSOLETE_BYTES: u64 = 64 << 20;

/// Returns the repository of the images with a stack's project files.
#[must_use]
pub fn repository(stack: &str) -> String {
    format!("{}-project-files", stack.to_lowercase())
}

/// Returns the size that `file` counts toward the limits of lists.
#[must_use]
pub fn list_bytes(file: &VolumeFile) -> usize {
    ENTRY_OVERHEAD + file.path.len() + file.digest.len() + file.link.len()
}

/// Returns the group of the file with this path relative to its mount.
#[must_use]
pub fn group_of(path: &str) -> u32 {
    (stable_hash(path) % u64::from(GROUPS)) as u32
}

/// Returns a checksum for each group of `files`, which are given in any order as their path, digest
/// and executable bit.
pub fn group_checksums<'a>(files: impl Iterator<Item = (&'a str, &'a str, bool)>) -> Vec<u64> {
    let mut checksums = vec![0_u64; GROUPS as usize];
    for (path, digest, is_executable) in files {
        let checksum = &mut checksums[group_of(path) as usize];
        *checksum = checksum.wrapping_add(stable_hash(format!("{path}\0{digest}{is_executable}")));
    }
    checksums
}

impl ContainerSpec {
    /// Returns the images that hold the container's project files.
    pub fn file_images(&self) -> impl Iterator<Item = &str> {
        self.payloads.iter().map(|used| used.image.as_str()).filter(|image| !image.is_empty())
    }
}

impl VolumeFile {
    /// Returns whether this is a regular file.
    #[must_use]
    pub fn is_regular(&self) -> bool {
        self.link.is_empty() && !self.is_dir && !self.is_deleted
    }

    /// Returns whether the owner may execute the file.
    #[must_use]
    pub fn is_executable(&self) -> bool {
        self.mode & 0o100 != 0
    }
}

/// The versions of a project path in one image.
#[derive(Debug, Default)]
pub struct FileHistory {
    /// The files of the latest version, by path.
    files: BTreeMap<String, VolumeFile>,
    /// The version whose layer has each content, by digest.
    contents: BTreeMap<String, usize>,
    content_bytes: u64,
    list_bytes: usize,
    versions: usize,
}

impl FileHistory {
    /// Adds a version from the contents of its file in [`CHANGES_DIR`].
    ///
    /// # Errors
    /// Fails if `encoded` is malformed, or the history exceeds [`MAX_HISTORY_BYTES`].
    pub fn add_version(&mut self, mut encoded: &[u8]) -> io::Result<()> {
        while !encoded.is_empty() {
            let mut file = VolumeFile::decode_length_delimited(&mut encoded)
                .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
            file.content = None;
            self.list_bytes += list_bytes(&file);
            if self.list_bytes > MAX_HISTORY_BYTES {
                return Err(io::Error::new(ErrorKind::InvalidData, "it lists too many files"));
            }

            if file.is_regular() && !self.contents.contains_key(&file.digest) {
                self.contents.insert(file.digest.clone(), self.versions);
                self.content_bytes = self.content_bytes.saturating_add(file.size);
            }
            if file.is_deleted {
                self.files.remove(&file.path);
            } else {
                self.files.insert(file.path.clone(), file);
            }
        }
        self.versions += 1;
        Ok(())
    }

    /// Returns the number of versions, which is also the number of the next version.
    #[must_use]
    pub fn versions(&self) -> usize {
        self.versions
    }

    /// Returns the files of the latest version, sorted by path.
    pub fn files(&self) -> impl Iterator<Item = &VolumeFile> {
        self.files.values()
    }

    /// Returns the version whose layer has the contents with this digest.
    #[must_use]
    pub fn version_with(&self, digest: &str) -> Option<usize> {
        self.contents.get(digest).copied()
    }

    /// Returns the changes that make `files` the latest version.
    #[must_use]
    pub fn changes_to(&self, files: &[VolumeFile]) -> Vec<VolumeFile> {
        let mut remaining: BTreeMap<&String, &VolumeFile> = self.files.iter().collect();
        let mut changes = Vec::new();
        for file in files {
            if remaining.remove(&file.path) != Some(file) {
                changes.push(file.clone());
            }
        }

        for path in remaining.into_keys() {
            changes.push(VolumeFile { path: path.clone(), is_deleted: true, ..Default::default() });
        }
        changes
    }

    /// Returns whether `files` should become another version, rather than start a new image.
    #[must_use]
    pub fn has_room_for(&self, files: &[VolumeFile]) -> bool {
        let added_bytes: usize = self.changes_to(files).iter().map(list_bytes).sum();
        let current_bytes = files.iter().map(|file| file.size).fold(0, u64::saturating_add);
        let obsolete_bytes = self.content_bytes.saturating_sub(current_bytes);
        self.versions < MAX_VERSIONS
            && self.list_bytes + added_bytes <= MAX_HISTORY_BYTES
            && obsolete_bytes <= current_bytes.max(MIN_OBSOLETE_BYTES)
    }
}

/// Encodes the changes of one version for [`FileHistory::add_version`].
#[must_use]
pub fn encode_changes(changes: &[VolumeFile]) -> Vec<u8> {
    changes.iter().flat_map(Message::encode_length_delimited_to_vec).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{FileTree, VolumeFiles};

    fn file(path: &str, digest: &str, size: u64) -> VolumeFile {
        VolumeFile { path: path.into(), digest: digest.into(), size, ..VolumeFile::default() }
    }

    fn add(history: &mut FileHistory, files: &[VolumeFile]) -> usize {
        let changes = history.changes_to(files);
        history.add_version(&encode_changes(&changes)).unwrap();
        assert!(history.files().eq(files));
        changes.len()
    }

    #[test]
    fn version_lists_only_changes_and_reuses_earlier_contents() {
        let mut history = FileHistory::default();
        assert_eq!(add(&mut history, &[file("a", "1", 1), file("b", "2", 1)]), 2);
        assert_eq!(add(&mut history, &[file("a", "3", 1), file("b", "2", 1)]), 1);
        assert_eq!(add(&mut history, &[file("a", "3", 1), file("renamed", "2", 1)]), 2);

        let versions = ["2", "3", "4"].map(|digest| history.version_with(digest));
        assert_eq!(versions, [Some(0), Some(1), None]);
    }

    #[test]
    fn new_image_starts_after_many_versions_or_obsolete_contents() {
        let (large, small) = ([file("a", "1", 1 << 30)], [file("a", "2", 1)]);
        let mut history = FileHistory::default();
        add(&mut history, &large);
        assert!(history.has_room_for(&large) && !history.has_room_for(&small));

        for _ in 1..MAX_VERSIONS {
            add(&mut history, &large);
        }
        assert!(!history.has_room_for(&large));
    }

    #[test]
    fn list_of_empty_entries_is_limited() {
        let encoded = vec![0; MAX_HISTORY_BYTES / ENTRY_OVERHEAD + 1];
        assert!(FileHistory::default().add_version(&encoded).is_err());
    }

    #[test]
    fn payload_without_its_image_is_not_an_empty_directory() {
        assert!(VolumeFiles::decode(PAYLOAD_DATA).is_err());
        assert!(FileTree::decode(PAYLOAD_DATA).is_err());
    }
}

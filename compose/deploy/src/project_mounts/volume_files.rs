//! Lists the project's version of a mounted path, and decides whether a payload can hold it.

use std::collections::{BTreeSet, BinaryHeap};
use std::io::{self, Read};
use std::path::Path;

use prost::Message;
use sha2::{Digest, Sha256};
use shoal_compose::Stack;
use shoal_proto::v1::{VolumeFile, VolumeFiles};
use shoal_proto::volume::file_image::{LINK_PREFIX, MAX_LIST_BYTES, list_bytes};

use super::remote::HashWriter;
use crate::{MAX_TREE_SIZE, ProjectEntry, ProjectSource};

/// Maximum number of files in a payload.
const MAX_PAYLOAD_FILES: usize = 4000;
/// Maximum size in bytes of a writable path outside Git. A larger path is probably a service's data,
/// which every deploy would hash and every manager would store.
const MAX_WRITABLE_BYTES: u64 = 1 << 30;
/// Upper bound in bytes on a file's encoding, without its path and contents.
const FILE_OVERHEAD: usize = 88;
/// Name suffixes of SQLite's journals, which would corrupt any other copy of their database.
const JOURNAL_SUFFIXES: [&str; 3] = ["-wal", "-shm", "-journal"];

/// How tasks receive the files of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    /// As a read-only copy.
    Copy,
    /// As changes to a volume.
    Merge,
}

/// The entries of a path.
pub(super) struct Listing {
    /// The entries, sorted by path. The smallest files have their contents, as far as these fit in a
    /// payload.
    files: Vec<VolumeFile>,
}

/// Collects the entries of a [`Listing`].
struct Lister {
    purpose: Purpose,
    files: Vec<VolumeFile>,
    /// The size and index of each file that has its contents.
    by_size: BinaryHeap<(usize, usize)>,
    payload_bytes: usize,
    list_bytes: usize,
    /// Number of bytes of contents that may still be read.
    remaining_bytes: u64,
}

impl Lister {
    fn new(purpose: Purpose, max_bytes: u64) -> Self {
        Self {
            purpose,
            files: Vec::new(),
            by_size: BinaryHeap::new(),
            payload_bytes: 0,
            list_bytes: 0,
            remaining_bytes: max_bytes,
        }
    }

    fn add(&mut self, path: &Path, entry: ProjectEntry<'_>) -> io::Result<()> {
        if self.purpose == Purpose::Merge && path.iter().any(|part| part == ".git") {
            return Ok(());
        }

        let mut file = match entry {
            ProjectEntry::Dir if self.purpose == Purpose::Merge => return Ok(()),
            ProjectEntry::Dir => VolumeFile { is_dir: true, ..VolumeFile::default() },
            ProjectEntry::Symlink(target) => {
                let link = text_of(target)?;
                let digest = format!("{LINK_PREFIX}{}", hex::encode(Sha256::digest(&link)));
                VolumeFile { digest, link, ..VolumeFile::default() }
            }
            ProjectEntry::File { mode, size, digest: Some(digest), .. }
                if self.would_omit_contents(size) =>
            {
                VolumeFile { digest: hex::encode(digest), mode, size, ..VolumeFile::default() }
            }
            ProjectEntry::File { mode, size, reader, .. } => self.read_file(mode, size, reader)?,
        };
        file.path = text_of(path)?;

        self.list_bytes += list_bytes(&file);
        if self.list_bytes > MAX_LIST_BYTES {
            return Err(io::Error::other(format!("it has more than {} files", self.files.len())));
        }
        if file.is_regular() {
            self.payload_bytes += FILE_OVERHEAD + file.path.len() + file.content().len();
            self.by_size.push((file.content().len(), self.files.len()));
        }
        self.files.push(file);

        while self.payload_bytes > MAX_TREE_SIZE
            && let Some((size, largest)) = self.by_size.pop()
        {
            self.files[largest].content = None;
            self.payload_bytes -= size;
        }
        Ok(())
    }

    /// Returns whether a further file of `size` bytes would be the first to lose its contents.
    fn would_omit_contents(&self, size: u64) -> bool {
        let largest = self.by_size.peek().map_or(0, |(largest, _)| *largest);
        let total = size.saturating_add(self.payload_bytes as u64);
        size >= largest as u64 && total > MAX_TREE_SIZE as u64
    }

    fn read_file(&mut self, mode: u32, size: u64, reader: &mut dyn Read) -> io::Result<VolumeFile> {
        self.remaining_bytes = self.remaining_bytes.checked_sub(size).ok_or_else(|| {
            io::Error::other(format!("it has more than {} GiB", MAX_WRITABLE_BYTES >> 30))
        })?;

        let mut content = Vec::new();
        (&mut *reader).take(MAX_TREE_SIZE as u64).read_to_end(&mut content)?;
        let mut hasher = HashWriter(Sha256::new_with_prefix(&content));
        let size = content.len() as u64 + io::copy(reader, &mut hasher)?;

        let digest = hex::encode(hasher.0.finalize());
        Ok(VolumeFile { digest, mode, size, content: Some(content), ..VolumeFile::default() })
    }
}

fn text_of(path: &Path) -> io::Result<String> {
    let text = path.to_str().map(str::to_owned);
    text.ok_or_else(|| io::Error::other(format!("the name {path:?} is not valid UTF-8")))
}

impl Listing {
    /// Lists and hashes the entries at `path`.
    pub(super) fn read(
        source: &impl ProjectSource,
        stack: &Stack,
        path: &str,
        purpose: Purpose,
    ) -> io::Result<Self> {
        // A commit has already passed the limits of its source.
        let is_limited = purpose == Purpose::Merge && source.git_sync().is_none();
        let max_bytes = if is_limited { MAX_WRITABLE_BYTES } else { u64::MAX };
        let mut lister = Lister::new(purpose, max_bytes);
        let walk = source.walk_files(stack, path)?;
        walk(&mut |path, entry| lister.add(path, entry))?;

        let mut files = lister.files;
        if purpose == Purpose::Merge {
            remove_journals(&mut files);
        }
        files.sort_by(|left, right| left.path.cmp(&right.path));
        Ok(Self { files })
    }

    /// Returns whether a payload can hold all entries with their contents.
    pub(super) fn fits_payload(&self) -> bool {
        self.files.len() <= MAX_PAYLOAD_FILES
            && self.files.iter().all(|file| file.content.is_some())
    }

    /// Returns the files of a listing that [fits a payload](Self::fits_payload).
    pub(super) fn for_payload(&self) -> VolumeFiles {
        let files = self.files.iter().map(|file| VolumeFile { size: 0, ..file.clone() });
        VolumeFiles { files: files.collect() }
    }

    /// Returns all entries without their contents.
    pub(super) fn for_image(&self) -> VolumeFiles {
        let files = self.files.iter().map(|file| VolumeFile { content: None, ..file.clone() });
        VolumeFiles { files: files.collect() }
    }
}

/// Removes the journals of the databases among `files`.
fn remove_journals(files: &mut Vec<VolumeFile>) {
    let paths: BTreeSet<String> = files.iter().map(|file| file.path.clone()).collect();
    files.retain(|file| {
        let mut databases = JOURNAL_SUFFIXES.iter().filter_map(|end| file.path.strip_suffix(end));
        !databases.any(|database| paths.contains(database))
    });
}

/// Returns the name of the payload that holds `files`.
pub(super) fn payload_digest(files: &VolumeFiles) -> String {
    digest("volume files", files)
}

/// Returns the name of the payload that stands for an image with `files`.
pub(super) fn image_digest(files: &VolumeFiles) -> String {
    digest("file image", files)
}

/// Hashes `files` in a way that is the same for every checkout and umask.
fn digest(prefix: &str, files: &VolumeFiles) -> String {
    let mut hasher = Sha256::new_with_prefix(prefix);
    for VolumeFile { path, digest, mode, .. } in &files.files {
        let version = VolumeFile {
            path: path.clone(),
            digest: digest.clone(),
            mode: mode & 0o100,
            ..VolumeFile::default()
        };
        hasher.update(version.encode_length_delimited_to_vec());
    }
    hex::encode(hasher.finalize())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists files of these sizes in kB. Also returns the number of files that were read.
    fn list(sizes: &[usize], knows_digests: bool) -> (Vec<VolumeFile>, usize) {
        let mut lister = Lister::new(Purpose::Merge, u64::MAX);
        let mut reads = 0;
        for (number, kilobytes) in sizes.iter().enumerate() {
            let data = vec![1_u8; kilobytes * 1000];
            let hash: [u8; 32] = Sha256::digest(&data).into();
            let digest = knows_digests.then_some(hash);
            let size = data.len() as u64;

            let mut reader = data.as_slice();
            let entry = ProjectEntry::File { mode: 0o644, size, digest, reader: &mut reader };
            lister.add(Path::new(&number.to_string()), entry).unwrap();
            reads += usize::from(reader.is_empty());
        }
        (lister.files, reads)
    }

    #[test]
    fn file_with_known_digest_is_read_only_if_a_payload_can_hold_it() {
        let sizes = [2000, 600, 600, 500, 1, 700];
        let (files, reads) = list(&sizes, true);
        assert_eq!(reads, 3);
        assert!(files == list(&sizes, false).0);
    }
}

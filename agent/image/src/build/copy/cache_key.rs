//! Computes the cache key of a COPY or ADD layer.

use std::collections::HashMap;
use std::os::unix::ffi::OsStrExt;

use rustix::fs::FileType;
use sha2::{Digest as _, Sha256};
use shoal_files::{Source, XattrReader};

use super::hash_cache::{self, FileHash, HashCache};
use super::plan::{Content, CopyPlan, Item};
use crate::build::error::CopyError;

impl CopyPlan {
    /// Returns the hash of the item at index `number`. Only available after [`Self::key`].
    pub(in crate::build) fn sum(&self, number: usize) -> Option<&FileHash> {
        self.sums.get()?.get(&number)
    }

    /// Computes the cache key from paths, modes, owners and contents. Timestamps are ignored.
    pub(in crate::build) fn key(&self, hashes: &HashCache) -> Result<FileHash, CopyError> {
        let sums = self.sums(hashes)?;
        let sums = self.sums.get_or_init(|| sums);
        let mut hasher = Sha256::new();
        for (number, (path, item)) in self.items.iter().enumerate() {
            let mut add = |bytes: &[u8]| {
                hasher.update((bytes.len() as u64).to_le_bytes());
                hasher.update(bytes);
            };
            add(path.as_os_str().as_bytes());
            let kind = item.kind.as_raw_mode();
            let numbers = [kind, item.mode, item.owner.0, item.owner.1];
            add(&numbers.map(u32::to_le_bytes).concat());
            // Tag the bytes with their kind so that inline text cannot collide with a path or a
            // hash.
            let device = item.device.to_le_bytes();
            let (tag, bytes): (&str, &[u8]) = match (&item.content, item.kind) {
                (Content::ImplicitDir { .. }, _) => ("nothing", &[]),
                (Content::Inline(text), _) => ("text", text),
                (Content::HardLink(first), _) => ("name", first.as_os_str().as_bytes()),
                (
                    Content::Copied { .. },
                    FileType::RegularFile | FileType::Symlink | FileType::Directory,
                ) => ("hash", sums.get(&number).map_or(&[], |sum| sum)),
                (Content::Copied { .. }, _) => ("device", &device),
            };
            add(tag.as_bytes());
            add(bytes);
        }
        Ok(hasher.finalize().into())
    }

    /// Hashes the modification times, which [`Self::key`] ignores.
    pub(in crate::build) fn times_key(&self) -> FileHash {
        let mut hasher = Sha256::new();
        for item in self.items.values() {
            hasher.update(item.modified.0.to_le_bytes());
            hasher.update(item.modified.1.to_le_bytes());
        }
        hasher.finalize().into()
    }

    /// Returns the content hashes by item index. Uncached items are hashed in parallel.
    fn sums(&self, hashes: &HashCache) -> Result<HashMap<usize, FileHash>, CopyError> {
        let mut sums = HashMap::new();
        let mut unknown = Vec::new();
        for (number, item) in self.items.values().enumerate() {
            let Content::Copied { identity, origin, .. } = &item.content else { continue };
            match item.kind {
                FileType::RegularFile => match hashes.find(identity) {
                    Some(sum) => drop(sums.insert(number, sum)),
                    None => unknown.push((number, item)),
                },
                FileType::Symlink => unknown.push((number, item)),
                // Xattrs of context directories are ignored.
                FileType::Directory if self.origins[*origin].keeps_owners => {
                    unknown.push((number, item));
                }
                _ => {}
            }
        }
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let read = std::thread::scope(|scope| {
            let parts = unknown.chunks(unknown.len().div_ceil(cores).max(1));
            let parts: Vec<_> =
                parts.map(|part| scope.spawn(|| self.hash_items(part, hashes))).collect();
            let read = parts.into_iter().map(|part| part.join().unwrap_or(Err(CopyError::Stopped)));
            read.collect::<Result<Vec<_>, _>>()
        });
        sums.extend(read?.into_iter().flatten());
        Ok(sums)
    }

    fn hash_items(
        &self,
        items: &[(usize, &Item)],
        hashes: &HashCache,
    ) -> Result<Vec<(usize, FileHash)>, CopyError> {
        let mut attributes = XattrReader::new();
        let mut sums = Vec::with_capacity(items.len());
        for (number, item) in items {
            self.stop().check().map_err(|_| CopyError::Stopped)?;
            let Content::Copied { origin, layer, path, .. } = &item.content else { continue };
            let origin = &self.origins[*origin];
            let source =
                origin.tree.source(*layer, path, item.kind).map_err(CopyError::at(path))?;
            let attributes = origin.keeps_owners.then_some(&mut attributes);
            let sum = match source {
                Source::File(file) => hashes.hash_file(&file, attributes, self.stop()),
                Source::Symlink(target) => Ok(hash_cache::hash_symlink(&target)),
                Source::Dir(dir) => hash_cache::hash_dir(&dir, attributes),
                Source::Special | Source::Vanished => return Err(CopyError::Changed(path.clone())),
            };
            sums.push((*number, sum.map_err(CopyError::at(path))?));
        }
        Ok(sums)
    }
}

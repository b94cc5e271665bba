//! Caches file hashes by device, inode, size, mtime and ctime. Users cannot set ctime, so a
//! modified file misses the cache.
//!
//! This requires a filesystem that also updates ctime on mmap writes, and even then a dirty page
//! can change again unnoticed. A cached hash therefore only avoids reading a file: data copied into
//! a layer is hashed again (see `write`).

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::{Stat, fstat};
use sha2::{Digest as _, Sha256};
use shoal_files::{SafeDir, XattrReader, has_holes, has_reliable_ctime, next_data};
use shoal_lock::Mutex;

use crate::concurrency::cancel::CancelToken;

/// Maximum number of entries per generation. Both generations together use about 30 MB.
const MAX_ENTRIES: usize = 200_000;
/// Minimum age of a ctime for the hash to be cached. File timestamps are coarse and clocks differ
/// between hosts, so two quick changes can get the same ctime.
const MIN_CTIME_AGE: Duration = Duration::from_secs(2);
const CHUNK_SIZE: usize = 128 << 10;
static ZEROS: [u8; CHUNK_SIZE] = [0; CHUNK_SIZE];

/// SHA-256 of a file's content and attributes.
pub(in crate::build) type FileHash = [u8; 32];

/// Metadata that identifies one version of one file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(in crate::build) struct FileVersion {
    device: u64,
    inode: u64,
    size: i64,
    modified: (i64, i64),
    changed: (i64, i64),
}

impl FileVersion {
    #[allow(clippy::unnecessary_cast)] // the stat field types vary by platform
    pub(in crate::build) fn from_stat(stat: &Stat) -> Self {
        Self {
            device: stat.st_dev as u64,
            inode: stat.st_ino as u64,
            size: stat.st_size as i64,
            modified: (stat.st_mtime as i64, stat.st_mtime_nsec as i64),
            changed: (stat.st_ctime as i64, stat.st_ctime_nsec as i64),
        }
    }

    /// Returns the device and inode.
    pub(in crate::build) fn file(&self) -> (u64, u64) {
        (self.device, self.inode)
    }

    /// Returns whether the ctime is old enough that any further change would alter it.
    fn is_old(&self) -> bool {
        let (seconds, nanos) = self.changed;
        let changed = Duration::new(seconds.max(0).unsigned_abs(), nanos as u32);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        now.saturating_sub(changed) > MIN_CTIME_AGE
    }
}

/// A file hash cache with two generations. When the young generation is full, it replaces the old.
#[derive(Default)]
pub(crate) struct HashCache {
    generations: Mutex<Generations>,
}

#[derive(Default)]
struct Generations {
    young: HashMap<FileVersion, FileHash>,
    old: HashMap<FileVersion, FileHash>,
}

impl HashCache {
    /// Returns the cached hash of a file, and moves it to the young generation.
    pub(in crate::build) fn find(&self, identity: &FileVersion) -> Option<FileHash> {
        let mut generations = self.generations.lock();
        let Generations { young, old } = &mut *generations;
        if let Some(sum) = young.get(identity) {
            return Some(*sum);
        }
        let sum = old.remove(identity)?;
        young.insert(*identity, sum);
        Some(sum)
    }

    /// Hashes a file, including its xattrs if `attributes` is given, and caches the result if that
    /// is safe.
    pub(in crate::build) fn hash_file(
        &self,
        file: &File,
        attributes: Option<&mut XattrReader>,
        stop: &CancelToken,
    ) -> io::Result<FileHash> {
        let before = FileVersion::from_stat(&fstat(file)?);
        let is_cacheable = before.is_old() && has_reliable_ctime(file)?;
        let mut hasher = Sha256::new();
        add_content(&mut hasher, file, stop)?;
        if let Some(attributes) = attributes {
            add_attributes(&mut hasher, file, attributes)?;
        }
        let sum = hasher.finalize().into();
        if is_cacheable && FileVersion::from_stat(&fstat(file)?) == before {
            self.insert(before, sum);
        }
        Ok(sum)
    }

    /// Caches the hash of a file that is not being modified.
    pub(in crate::build) fn insert(&self, identity: FileVersion, sum: FileHash) {
        let mut generations = self.generations.lock();
        if generations.young.len() >= MAX_ENTRIES {
            generations.old = std::mem::take(&mut generations.young);
        }
        generations.young.insert(identity, sum);
    }

    /// Re-keys a cached hash after a new hard link changed the file's ctime.
    pub(in crate::build) fn rekey(
        &self,
        before: &FileVersion,
        identity: FileVersion,
        sum: FileHash,
    ) {
        self.invalidate(before);
        self.insert(identity, sum);
    }

    /// Removes a stale hash so that the file is read again.
    pub(in crate::build) fn invalidate(&self, identity: &FileVersion) {
        let mut generations = self.generations.lock();
        generations.young.remove(identity);
        generations.old.remove(identity);
    }
}

/// Hashes a file's contents without xattrs, bypassing the cache.
pub(in crate::build) fn hash_content(file: &File, stop: &CancelToken) -> io::Result<FileHash> {
    let mut hasher = Sha256::new();
    add_content(&mut hasher, file, stop)?;
    Ok(hasher.finalize().into())
}

/// Returns what [`hash_content`] returns for a file that has `data`.
pub(in crate::build) fn hash_data(data: &[u8]) -> FileHash {
    let mut hasher = Sha256::new();
    for (at, chunk) in (0..).step_by(CHUNK_SIZE).zip(data.chunks(CHUNK_SIZE)) {
        add_chunk(&mut hasher, at, chunk);
    }
    add_size(&mut hasher, data.len() as u64);
    hasher.finalize().into()
}

/// Hashes a symlink target.
pub(in crate::build) fn hash_symlink(target: &Path) -> FileHash {
    Sha256::digest(target.as_os_str().as_bytes()).into()
}

/// Hashes a directory's xattrs.
pub(in crate::build) fn hash_dir(
    dir: &SafeDir,
    attributes: Option<&mut XattrReader>,
) -> io::Result<FileHash> {
    let mut hasher = Sha256::new();
    if let Some(attributes) = attributes {
        add_attributes(&mut hasher, dir, attributes)?;
    }
    Ok(hasher.finalize().into())
}

/// Hashes each non-zero chunk with its offset. Holes and explicit zeros therefore hash the same,
/// and both are cheap.
fn add_content(hasher: &mut Sha256, file: &File, stop: &CancelToken) -> io::Result<()> {
    let stat = fstat(file)?;
    let size = u64::try_from(stat.st_size).unwrap_or(0);
    let is_sparse = has_holes(&stat);
    // The extra byte lets the first iteration detect the end of a small file.
    let mut chunk =
        vec![0; usize::try_from(size).map_or(CHUNK_SIZE, |size| CHUNK_SIZE.min(size + 1))];
    let mut at = 0;
    loop {
        stop.check().map_err(io::Error::other)?;
        if is_sparse {
            let next = next_data(file, at, size).start;
            // Align chunks as they would be in a file without holes.
            at = (next - next % CHUNK_SIZE as u64).max(at);
        }
        let length = fill(file, &mut chunk, at)?;
        add_chunk(hasher, at, &chunk[..length]);
        at += length as u64;
        if length < chunk.len() {
            break;
        }
    }
    add_size(hasher, at);
    Ok(())
}

fn add_chunk(hasher: &mut Sha256, at: u64, data: &[u8]) {
    if data != &ZEROS[..data.len()] {
        for number in [at, data.len() as u64] {
            hasher.update(number.to_le_bytes());
        }
        hasher.update(data);
    }
}

/// Ends with an impossible offset and the file size, so that trailing zeros affect the hash.
fn add_size(hasher: &mut Sha256, size: u64) {
    for number in [u64::MAX, size] {
        hasher.update(number.to_le_bytes());
    }
}

/// Reads until `chunk` is full or the file ends.
pub(super) fn fill(file: &File, chunk: &mut [u8], at: u64) -> io::Result<usize> {
    let mut length = 0;
    while length < chunk.len() {
        match file.read_at(&mut chunk[length..], at + length as u64) {
            Ok(0) => break,
            Ok(count) => length += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(length)
}

fn add_attributes(
    hasher: &mut Sha256,
    file: impl AsFd,
    attributes: &mut XattrReader,
) -> io::Result<()> {
    for (name, value) in attributes.read(file)? {
        for part in [name, value] {
            hasher.update((part.len() as u64).to_le_bytes());
            hasher.update(part);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn file(path: &Path, text: &str) -> File {
        fs::write(path, text).unwrap();
        File::options().read(true).write(true).open(path).unwrap()
    }

    #[test]
    fn rehashes_changed_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let own = file(&path, "one");
        let identity = |file: &File| FileVersion::from_stat(&fstat(file).unwrap());
        let hashes = HashCache::default();
        let read = |file: &File| hashes.hash_file(file, None, &CancelToken::default()).unwrap();
        let first = read(&own);
        assert_eq!(hashes.find(&identity(&own)), None, "recently changed files must not be cached");
        let memory = tempfile::tempdir_in("/dev/shm").ok();
        let mapped = memory.as_ref().map(|memory| file(&memory.path().join("file"), "one"));
        std::thread::sleep(MIN_CTIME_AGE + Duration::from_millis(100));
        if let Some(mapped) = mapped {
            assert_eq!((read(&mapped), hashes.find(&identity(&mapped))), (first, None));
        }
        if !has_reliable_ctime(&own).unwrap() {
            return shoal_prereq::skip("the temporary directory has no reliable ctime");
        }
        assert_eq!((read(&own), hashes.find(&identity(&own))), (first, Some(first)));
        let times = fs::metadata(&path).unwrap().modified().unwrap();
        fs::write(&path, "two").unwrap();
        own.set_modified(times).unwrap();
        assert_eq!(
            hashes.find(&identity(&own)),
            None,
            "restoring the mtime must not hide a change"
        );
        assert_ne!(read(&own), first);
    }

    #[test]
    fn holes_hash_like_zeros() {
        let dir = tempfile::tempdir().unwrap();
        let sum = |file: &File| hash_content(file, &CancelToken::default()).unwrap();
        let (holes, zeros) = (file(&dir.path().join("a"), ""), file(&dir.path().join("b"), ""));
        let length = 3 * CHUNK_SIZE + 5;
        zeros.write_all_at(&vec![0; length], 0).unwrap();
        holes.set_len(length as u64).unwrap();
        for file in [&holes, &zeros] {
            file.write_all_at(b"data", CHUNK_SIZE as u64 + 7).unwrap();
        }
        assert_eq!(sum(&holes), sum(&zeros));
        let first = sum(&holes);
        holes.write_all_at(b"data", 2 * CHUNK_SIZE as u64 + 7).unwrap();
        assert_ne!(sum(&holes), first);
        zeros.set_len(length as u64 + 1).unwrap();
        assert_ne!(sum(&zeros), first);
        // Hashing terabytes of holes must be fast.
        holes.set_len(3_000_000_000_000).unwrap();
        sum(&holes);
    }

    #[test]
    fn data_hashes_like_a_file() {
        let dir = tempfile::tempdir().unwrap();
        for text in ["", "\0\0", "text", &"a".repeat(CHUNK_SIZE), &"a".repeat(CHUNK_SIZE + 1)] {
            let hashed = hash_content(&file(&dir.path().join("a"), text), &CancelToken::default());
            assert_eq!(hash_data(text.as_bytes()), hashed.unwrap(), "{} bytes", text.len());
        }
    }

    #[test]
    fn hashing_can_be_cancelled() {
        let dir = tempfile::tempdir().unwrap();
        let stop = CancelToken::default();
        drop(stop.drop_guard());
        assert!(hash_content(&file(&dir.path().join("a"), "text"), &stop).is_err());
    }
}

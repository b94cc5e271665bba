//! Change detection. A stamp identifies the version of a file that was copied, and a file with an
//! empty stamp is always copied again.
//!
//! Where possible, the stamp is the inode number and the ctime, which a process cannot set. Two
//! kinds of write leave the ctime unchanged, and [`Pass::online`] rules out both. On filesystems
//! without a reliable ctime, the stamp is a hash of the contents and attributes.

use std::io::{self, Write};
use std::time::{Duration, SystemTime};

use rustix::fs::Stat;
use sha2::{Digest, Sha256};

use crate::SafeDir;

/// Minimum age of a ctime that is used as a stamp. A write within the same clock tick leaves the
/// ctime unchanged, and the coarsest tick is one second.
const MIN_CTIME_AGE: Duration = Duration::from_secs(1);
/// Length in bytes of a stamp that is a hash.
pub(super) const HASH_LEN: usize = 32;

/// One pass over a tree.
#[derive(Debug, Clone, Copy)]
pub struct Pass {
    /// Only earlier ctimes, in seconds since the Unix epoch, are used as stamps.
    pub(super) cutoff: i64,
}

impl Pass {
    /// The last pass, over a tree that is no longer being modified.
    pub const FINAL: Self = Self { cutoff: i64::MIN };

    /// Prepares a pass over a tree that may be modified meanwhile.
    ///
    /// A write through mmap(2) updates the ctime only if the page was clean, so this function
    /// flushes the filesystem. A page that is dirtied again gives its file a ctime after the cutoff.
    ///
    /// # Errors
    ///
    /// Returns any error from syncfs(2).
    pub fn online(root: &SafeDir) -> io::Result<Self> {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        rustix::fs::syncfs(root)?;
        Ok(Self { cutoff: now.saturating_sub(MIN_CTIME_AGE).as_secs().cast_signed() })
    }

    pub(super) fn is_final(self) -> bool {
        self.cutoff == Self::FINAL.cutoff
    }

    /// Returns the stamp for a file whose metadata was read before its contents.
    pub(super) fn stamp(self, stat: &Stat) -> Vec<u8> {
        if stat.st_ctime < self.cutoff { from_metadata(stat) } else { Vec::new() }
    }
}

#[allow(clippy::unnecessary_cast)] // the types of the fields vary by platform
pub(super) fn from_metadata(stat: &Stat) -> Vec<u8> {
    let (seconds, nanos) = (stat.st_ctime as u64, stat.st_ctime_nsec as u64);
    [stat.st_dev, stat.st_ino, seconds, nanos, stat.st_size as u64].map(u64::to_le_bytes).concat()
}

/// Returns the hash of the bytes that `write` sends to `output`.
pub(super) fn hash(
    output: &mut dyn Write,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<Vec<u8>> {
    let mut writer = HashingWriter { output, hash: Sha256::new() };
    write(&mut writer)?;
    Ok(writer.hash.finalize().to_vec())
}

struct HashingWriter<'a> {
    output: &'a mut dyn Write,
    hash: Sha256,
}

impl Write for HashingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.output.write(bytes)?;
        self.hash.update(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

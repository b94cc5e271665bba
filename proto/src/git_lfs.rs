//! The pointer files that a Git repository has in place of large files (Git LFS specification, "The
//! Pointer").

use std::path::PathBuf;

/// The first line of a pointer file.
pub const POINTER_PREFIX: &str = "version https://git-lfs.github.com/spec/v1\n";
/// A pointer file is smaller than this.
pub const MAX_POINTER_BYTES: u64 = 1024;
const SHA256_DIGITS: usize = 64;

/// The contents that a pointer file refers to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LfsObject {
    oid: String,
    size: u64,
}

/// A pointer file in a commit.
#[derive(Debug, Clone)]
pub struct LfsFile {
    /// The path from the root of the outermost repository.
    pub path: PathBuf,
    /// The permission bits.
    pub mode: u32,
    /// The contents.
    pub object: LfsObject,
}

impl LfsObject {
    /// Parses a pointer file. Returns `None` if it is malformed, or needs an extension.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let fields = text.strip_prefix(POINTER_PREFIX)?.strip_prefix("oid sha256:")?;
        let (oid, size) = fields.trim_end().split_once("\nsize ")?;
        let is_hash = oid.len() == SHA256_DIGITS
            && oid.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        let size = size.parse().ok()?;
        is_hash.then(|| Self { oid: oid.to_owned(), size })
    }

    /// Returns the SHA-256 hash of the contents in hexadecimal, which is safe as a file name.
    #[must_use]
    pub fn oid(&self) -> &str {
        &self.oid
    }

    /// Returns the size of the contents in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_pointers_with_a_hash_are_accepted() {
        let hash = "a".repeat(64);
        for (fields, size) in [
            (format!("oid sha256:{hash}\nsize 12\n"), Some(12)),
            (format!("oid sha256:{hash}\nsize -1\n"), None),
            (format!("oid sha256:../{}\nsize 1\n", &hash[3..]), None),
            (format!("ext-0-zip sha256:{hash}\noid sha256:{hash}\nsize 1\n"), None),
        ] {
            let object = LfsObject::parse(&format!("{POINTER_PREFIX}{fields}"));
            assert_eq!(object.map(|object| object.size()), size, "{fields}");
        }
    }
}

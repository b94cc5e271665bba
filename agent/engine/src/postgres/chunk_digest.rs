//! The digest of a part's chunks, which its signature covers.
//!
//! It is a hash chain over the files in the order of their names, which is the order of the log. An
//! upload thus reads only the new files, and a restore finds where the signed files end.

use std::io;
use std::path::Path;

use sha2::{Digest as _, Sha256};
use shoal_files::SafeDir;

use super::PostgresError;
use super::data_dir::{names, open};

/// The digest of the first chunks of one directory.
#[derive(Debug, Default)]
pub(crate) struct ChunkDigest {
    value: String,
    last_name: String,
}

impl ChunkDigest {
    /// Adds the new files of `dir` whose names precede `next_chunk`, and returns the digest.
    pub(crate) fn extend(&mut self, dir: &Path, next_chunk: &str) -> io::Result<String> {
        let dir = SafeDir::from_path(dir)?;
        for name in sorted_names(&dir)? {
            if name > self.last_name && name.as_str() < next_chunk {
                self.add(&dir, &name)?;
            }
        }
        Ok(self.value.clone())
    }

    fn add(&mut self, dir: &SafeDir, name: &str) -> io::Result<()> {
        let mut hasher = Sha256::new_with_prefix(format!("{}/{name}/", self.value));
        if let Some(mut file) = open(dir, name)? {
            io::copy(&mut file, &mut hasher)?;
        }
        self.value = hex::encode(hasher.finalize());
        name.clone_into(&mut self.last_name);
        Ok(())
    }
}

/// Returns the names of the files in `dir` that have the digest `expected`. Later files are omitted.
pub(super) fn signed_names(dir: &SafeDir, expected: &str) -> Result<Vec<String>, PostgresError> {
    let mut digest = ChunkDigest::default();
    let mut names = sorted_names(dir)?;
    for (index, name) in names.iter().enumerate() {
        digest.add(dir, name)?;
        if digest.value == expected {
            names.truncate(index + 1);
            return Ok(names);
        }
    }
    Err(PostgresError::Changed)
}

fn sorted_names(dir: &SafeDir) -> io::Result<Vec<String>> {
    let mut names = names(dir, usize::MAX)?;
    names.sort_unstable();
    Ok(names)
}

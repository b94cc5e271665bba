//! FNV-1a checksum over the `.proto` files and the generated code, used to detect stale generated
//! code.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// Computes the checksum for the crate directory `root`.
pub(crate) fn sum(root: &Path) -> io::Result<String> {
    let mut files = Vec::new();
    for dir in ["proto/shoal/v1", "src/generated"] {
        for entry in fs::read_dir(root.join(dir))? {
            files.push(entry?.path());
        }
    }
    files.retain(|file| file.file_name() != file_of(root).file_name());
    files.sort();
    let mut sum = 0xcbf2_9ce4_8422_2325_u64;
    for file in files {
        for byte in fs::read(file)? {
            sum = (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    Ok(format!("{sum:016x}\n"))
}

/// Returns the path of the file in which the generator stores the checksum.
pub(crate) fn file_of(root: &Path) -> PathBuf {
    root.join("src/generated/sum")
}

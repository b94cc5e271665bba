//! Versioning of the data directory. An agent refuses to use a directory with another format
//! version, which it would misinterpret.

use std::ffi::OsStr;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, bail};

/// Current format version. Increment on every change to the on-disk or Raft log format.
const FORMAT: &str = "8";
const FILE: &str = "format";
/// Entries that may exist in an otherwise unused data directory.
const IGNORED_ENTRIES: [&str; 2] = ["agent.lock", "lost+found"];

/// Checks that the data directory is unused or has the current format.
///
/// # Errors
///
/// Returns an error if it has another format or cannot be read.
pub(crate) fn check(data_dir: &Path) -> anyhow::Result<()> {
    let entries = match fs::read_dir(data_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.with_context(|| format!("cannot read {}", data_dir.display()))?,
    };
    let is_ours = |name: &OsStr| IGNORED_ENTRIES.iter().all(|other| name != *other);
    let is_used = entries.flatten().any(|entry| is_ours(&entry.file_name()));
    let found = match fs::read_to_string(data_dir.join(FILE)) {
        Ok(text) => text.trim().to_owned(),
        Err(error) if error.kind() == ErrorKind::NotFound => "1".to_owned(),
        Err(error) => return Err(error).context("cannot read the data format version"),
    };
    if is_used && found != FORMAT {
        bail!(
            "{} holds data from another version of Shoal (format {found}, expected {FORMAT}); \
             run the version that wrote it, or move the directory away to start from scratch",
            data_dir.display()
        );
    }
    Ok(())
}

/// Writes the format version file if it is missing.
pub(crate) fn write_version(data_dir: &Path) -> anyhow::Result<()> {
    let path = data_dir.join(FILE);
    if path.exists() {
        return Ok(());
    }
    shoal_files::atomic::write(&path, format!("{FORMAT}\n"))
        .with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_other_format_version() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        check(&data).unwrap();
        fs::create_dir(&data).unwrap();
        fs::write(data.join("agent.lock"), "7\n").unwrap();
        check(&data).unwrap();
        write_version(&data).unwrap();
        fs::create_dir(data.join("raft")).unwrap();
        check(&data).unwrap();
        fs::write(data.join(FILE), "99\n").unwrap();
        let error = check(&data).unwrap_err().to_string();
        assert!(
            error.contains("format 99") && error.contains("move the directory away"),
            "{error}"
        );
        fs::remove_file(data.join(FILE)).unwrap();
        assert!(
            check(&data).unwrap_err().to_string().contains("format 1"),
            "a missing version file means format 1"
        );
    }
}

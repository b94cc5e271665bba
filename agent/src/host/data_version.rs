//! Which format the data folder has. An agent that meets another says so and touches nothing: read as
//! its own, what is in there would say something else.

use std::ffi::OsStr;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, bail};

/// Raised with each change of what agents keep on disk or in the replicated log.
const FORMAT: &str = "6";
const FILE: &str = "format";
/// What a folder may have before an agent has used it.
const OTHERS: [&str; 2] = ["agent.lock", "lost+found"];

/// Whether this agent can use the folder.
///
/// # Errors
/// It holds data of another format, or can't be read.
pub(crate) fn check(data_dir: &Path) -> anyhow::Result<()> {
    let entries = match fs::read_dir(data_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.with_context(|| format!("can't read {}", data_dir.display()))?,
    };
    let is_ours = |name: &OsStr| OTHERS.iter().all(|other| name != *other);
    let is_used = entries.flatten().any(|entry| is_ours(&entry.file_name()));
    let found = match fs::read_to_string(data_dir.join(FILE)) {
        Ok(text) => text.trim().to_owned(),
        Err(error) if error.kind() == ErrorKind::NotFound => "1".to_owned(),
        Err(error) => return Err(error).context("can't read the data's format"),
    };
    if is_used && found != FORMAT {
        bail!(
            "{} holds data of another version of Shoal (format {found}, this agent's is {FORMAT}); \
             run the version that wrote them, or move them away to begin anew",
            data_dir.display()
        );
    }
    Ok(())
}

/// Says in the folder which format it has from now on.
pub(crate) fn keep(data_dir: &Path) -> anyhow::Result<()> {
    let path = data_dir.join(FILE);
    if path.exists() {
        return Ok(());
    }
    shoal_files::atomic::write(&path, format!("{FORMAT}\n"))
        .with_context(|| format!("can't write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_of_another_format_are_refused_and_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        check(&data).unwrap();
        fs::create_dir(&data).unwrap();
        fs::write(data.join("agent.lock"), "7\n").unwrap();
        check(&data).unwrap();
        keep(&data).unwrap();
        fs::create_dir(data.join("raft")).unwrap();
        check(&data).unwrap();
        fs::write(data.join(FILE), "99\n").unwrap();
        let error = check(&data).unwrap_err().to_string();
        assert!(error.contains("format 99") && error.contains("move them away"), "{error}");
        fs::remove_file(data.join(FILE)).unwrap();
        assert!(check(&data).unwrap_err().to_string().contains("format 1"), "from before the file");
    }
}

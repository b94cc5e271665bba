//! The files in a task's log directory: the record, `log`, and the older `log.1` to `log.N`.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use shoal_files::{atomic, reclaim, remove_tree};

use super::TaskLog;

const RECORD: &str = "task.json";

pub(super) fn load(dir: &Path) -> Option<TaskLog> {
    let log = serde_json::from_slice(&fs::read(dir.join(RECORD)).ok()?).ok()?;
    Some(TaskLog { bytes: size(dir), ..log })
}

/// Writes the record. Like the log itself, it is not synced, and a full disk fails no task.
pub(super) fn save(dir: &Path, log: &TaskLog) {
    let path = dir.join(RECORD);
    let write = || atomic::replace_unsynced(&path, serde_json::to_vec(log)?);
    let saved = fs::create_dir_all(dir).and_then(|()| reclaim::file(&path, write));
    if let Err(error) = saved {
        tracing::warn!(dir = %dir.display(), %error, "the log may not survive an agent restart");
    }
}

/// Returns the log files and their sizes, newest first.
fn list(dir: &Path) -> Vec<(PathBuf, u64)> {
    let files = fs::read_dir(dir).into_iter().flatten().flatten().filter_map(|file| {
        let age: u32 = match file.file_name().to_str()? {
            "log" => 0,
            name => name.strip_prefix("log.")?.parse().ok()?,
        };
        Some((age, (file.path(), file.metadata().ok()?.len())))
    });
    let mut files: Vec<_> = files.collect();
    files.sort_unstable();
    files.into_iter().map(|(_, file)| file).collect()
}

/// Returns the size of the log in bytes.
pub(super) fn size(dir: &Path) -> u64 {
    list(dir).iter().map(|(_, bytes)| bytes).sum()
}

/// Keeps the lines in the last `bytes` bytes of a finished log. Deletes the directory if that is 0.
pub(super) fn trim(dir: &Path, mut bytes: u64) -> io::Result<()> {
    if bytes == 0 {
        return reclaim::dir(dir, || remove_tree(dir));
    }
    for (path, size) in list(dir) {
        if size > bytes {
            // Delete a file that cannot be shortened.
            let is_shortened = bytes > 0 && drop_start(&path, size - bytes).is_ok();
            if !is_shortened {
                fs::remove_file(&path)?;
            }
        }
        bytes = bytes.saturating_sub(size);
    }
    Ok(())
}

/// Removes the first `bytes` bytes of a file, and the rest of that line.
fn drop_start(path: &Path, bytes: u64) -> io::Result<()> {
    let mut old = BufReader::new(File::open(path)?);
    old.seek(SeekFrom::Start(bytes))?;
    old.skip_until(b'\n')?;
    let start = old.stream_position()?;
    match atomic::replace(path, |new| io::copy(&mut old, new).map(drop)) {
        // A full disk has no space for a copy, so move the lines within the file.
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            old.seek(SeekFrom::Start(start))?;
            let mut same = File::options().write(true).open(path)?;
            let length = io::copy(&mut old, &mut same)?;
            same.set_len(length)
        }
        replaced => replaced,
    }
}

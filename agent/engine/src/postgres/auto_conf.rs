//! Adds and removes Shoal's `wal_keep_size` in `postgresql.auto.conf`.
//!
//! `ALTER SYSTEM` rewrites that file without its comments. A custom setting with the same value
//! therefore marks the line as Shoal's.
//!
//! The server's lock on the file is in its shared memory, out of the node's reach. An edit therefore
//! takes effect only if the file is still the one that was read.

use std::io::{self, Write};
use std::path::Path;

use rustix::fs::{RenameFlags, renameat, renameat_with};
use rustix::io::Errno;

use super::DataDir;

pub(crate) const AUTO_CONF: &str = "postgresql.auto.conf";
const TEMPORARY: &str = "postgresql.auto.conf.shoal";
const MARKER_PREFIX: &[u8] = b"shoal.";
const SETTING: &str = "wal_keep_size";
const MAX_ATTEMPTS: usize = 10;

/// Sets Shoal's value, or removes it. The user's own lines stay. Returns whether the file has changed.
pub(crate) fn set_keep_size(data: &DataDir, mebibytes: Option<u64>) -> io::Result<bool> {
    update(data, |old| edited(old, mebibytes))
}

/// Applies `edit` to the file, and starts over if the server has replaced the file meanwhile. Returns
/// whether the file has changed.
fn update(data: &DataDir, mut edit: impl FnMut(&[u8]) -> Vec<u8>) -> io::Result<bool> {
    for _ in 0..MAX_ATTEMPTS {
        let old = data.read(AUTO_CONF)?;
        let text = old.as_deref().unwrap_or_default();
        let new = edit(text);
        if new == text {
            return Ok(false);
        }

        let replaced = replace(data, old.as_deref(), &new);
        data.remove(TEMPORARY)?;
        if replaced? {
            return Ok(true);
        }
    }
    Err(io::Error::other(format!("{AUTO_CONF} keeps changing")))
}

/// Replaces the file with `new` if it still has the content `old`. Returns whether it has done so.
/// May leave the temporary file behind.
fn replace(data: &DataDir, old: Option<&[u8]>, new: &[u8]) -> io::Result<bool> {
    let mut file = data.create(&data.dir, TEMPORARY)?;
    file.write_all(new)?;
    file.sync_all()?;
    // The sync can take seconds on a busy disk.
    if data.read(AUTO_CONF)?.as_deref() != old {
        return Ok(false);
    }

    // Unlike a rename, an exchange keeps a file that has arrived since that check.
    let exchange =
        || renameat_with(&data.dir, TEMPORARY, &data.dir, AUTO_CONF, RenameFlags::EXCHANGE);
    match exchange() {
        Ok(()) => {}
        // There is no file yet, or the filesystem cannot exchange files.
        Err(Errno::NOENT | Errno::INVAL) => {
            renameat(&data.dir, TEMPORARY, &data.dir, AUTO_CONF)?;
            return Ok(true);
        }
        Err(error) => return Err(error.into()),
    }

    let was_unchanged = data.read(TEMPORARY).is_ok_and(|displaced| displaced.as_deref() == old);
    if !was_unchanged {
        exchange()?;
    }
    Ok(was_unchanged)
}

/// Removes Shoal's value from the new copy of a volume at `root`, if that has a database. Nothing would
/// lower it there when the disk fills.
pub(crate) fn reset_copy(root: &Path) -> io::Result<()> {
    let Ok(data) = DataDir::find(root) else { return Ok(()) };
    set_keep_size(&data, None).map(drop)
}

fn edited(text: &[u8], mebibytes: Option<u64>) -> Vec<u8> {
    let mut lines: Vec<&[u8]> = text.split_inclusive(|byte| *byte == b'\n').collect();
    let marked = |line: &[u8]| {
        let setting = line.strip_prefix(MARKER_PREFIX)?;
        setting.starts_with(SETTING.as_bytes()).then(|| setting.to_vec())
    };
    let own = lines.iter().rev().find_map(|line| marked(line));
    lines.retain(|line| marked(line).is_none());
    if let Some(index) = lines.iter().rposition(|line| Some(*line) == own.as_deref()) {
        lines.remove(index);
    }

    let mut text = lines.concat();
    if let Some(size) = mebibytes {
        if text.last().is_some_and(|byte| *byte != b'\n') {
            text.push(b'\n');
        }
        let line = format!("{SETTING} = '{size}MB'\n");
        text.extend([MARKER_PREFIX, line.as_bytes(), line.as_bytes()].concat());
    }
    text
}

#[cfg(test)]
mod tests {
    use std::fs;

    use shoal_files::SafeDir;

    use super::*;

    #[test]
    fn edit_keeps_what_the_server_writes_meanwhile() {
        let own = "shoal.wal_keep_size = '64MB'\nwal_keep_size = '64MB'\n";
        // The file, the number of edits that ALTER SYSTEM overtakes, and the file afterwards.
        for (before, races, after) in [
            (None, 0, own.to_owned()),
            (None, 1, format!("a = 1\n{own}")),
            (Some("a = 0\n"), 0, format!("a = 0\n{own}")),
            (Some("a = 0\n"), 2, format!("a = 2\n{own}")),
            (Some("a = 0\n"), MAX_ATTEMPTS, format!("a = {MAX_ATTEMPTS}\n")),
        ] {
            let root = tempfile::tempdir().unwrap();
            let path = root.path().join(AUTO_CONF);
            if let Some(text) = before {
                fs::write(&path, text).unwrap();
            }
            let data = DataDir { dir: SafeDir::from_path(root.path()).unwrap(), path: ".".into() };

            let mut values = 1..=races;
            let result = update(&data, |old| {
                if let Some(value) = values.next() {
                    fs::write(&path, format!("a = {value}\n")).unwrap();
                }
                edited(old, Some(64))
            });

            assert_eq!(result.is_ok(), races < MAX_ATTEMPTS, "{before:?}, {races}");
            assert_eq!(fs::read_to_string(&path).unwrap(), after);
            assert!(!data.has(TEMPORARY));
        }
    }

    #[test]
    fn only_the_marked_line_is_replaced_or_removed() {
        let own = "shoal.wal_keep_size = '64MB'\nwal_keep_size = '64MB'\n";
        let users = "wal_keep_size = '16MB'\nwork_mem = '1MB'\n";
        // ALTER SYSTEM has replaced the line, and has kept the marker.
        let overruled = "shoal.wal_keep_size = '64MB'\nwal_keep_size = '5GB'\n";
        for (before, size, after) in [
            ("", Some(64), own.to_owned()),
            ("a = 1", Some(64), format!("a = 1\n{own}")),
            (own, Some(64), own.to_owned()),
            (own, Some(32), own.replace("64", "32")),
            (users, Some(64), format!("{users}{own}")),
            (&format!("{users}{own}b = 2\n"), None, format!("{users}b = 2\n")),
            (overruled, None, "wal_keep_size = '5GB'\n".to_owned()),
            ("wal_keep_size = '64MB'\n", None, "wal_keep_size = '64MB'\n".to_owned()),
        ] {
            assert_eq!(edited(before.as_bytes(), size), after.as_bytes(), "{before:?}");
        }
    }
}

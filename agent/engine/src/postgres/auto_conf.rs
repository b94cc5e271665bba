//! Adds and removes Shoal's `wal_keep_size` in `postgresql.auto.conf`.
//!
//! `ALTER SYSTEM` rewrites that file without its comments. A custom setting with the same value
//! therefore marks the line as Shoal's.

use std::io::{self, Write};
use std::path::Path;

use super::DataDir;

pub(crate) const AUTO_CONF: &str = "postgresql.auto.conf";
const TEMPORARY: &str = "postgresql.auto.conf.shoal";
const MARKER_PREFIX: &[u8] = b"shoal.";
const SETTING: &str = "wal_keep_size";

/// Sets Shoal's value, or removes it. The user's own lines stay. Returns whether the file has changed.
pub(crate) fn set_keep_size(data: &DataDir, mebibytes: Option<u64>) -> io::Result<bool> {
    let old = data.read(AUTO_CONF)?.unwrap_or_default();
    let new = edited(&old, mebibytes);
    if new == old {
        return Ok(false);
    }

    let mut file = data.create(&data.dir, TEMPORARY)?;
    let written = file.write_all(&new).and_then(|()| file.sync_all());
    if let Err(error) = written {
        data.remove(TEMPORARY)?;
        return Err(error);
    }
    rustix::fs::renameat(&data.dir, TEMPORARY, &data.dir, AUTO_CONF)?;
    Ok(true)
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
    use super::*;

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

//! Validates the top directory of a mirror's filesystem, which the other node may have written.
//!
//! The volume store opens the entries of that directory by path, so a symlink there would expose
//! this host's files. Containers cannot reach the directory, so one check per mount is enough.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;
use std::{fs, io};

use shoal_mirror::drbd::{data_dir, mount_point};

use crate::volume::MAX_RECORD_BYTES;

/// How long the supervisor waits for a check, which blocks if the device becomes suspended.
const WAIT_TIMEOUT: Duration = Duration::from_millis(200);

/// The check of one mount.
#[derive(Default)]
pub(super) enum LayoutCheck {
    #[default]
    Due,
    Running(Receiver<io::Result<()>>),
    Passed,
}

impl LayoutCheck {
    /// Advances the check of the mounted device in `dir`, and returns whether it has passed. A
    /// check that has failed starts again with the next call.
    pub(super) fn poll(&mut self, dir: &Path) -> io::Result<bool> {
        if let Self::Due = self {
            let (sender, receiver) = mpsc::channel();
            let dir = dir.to_owned();
            shoal_spawn::blocking(move || drop(sender.send(validate(&dir))));
            *self = Self::Running(receiver);
        }
        let Self::Running(receiver) = self else { return Ok(true) };
        let result = match receiver.recv_timeout(WAIT_TIMEOUT) {
            Err(RecvTimeoutError::Timeout) => return Ok(false),
            received => received.map_err(io::Error::other).flatten(),
        };
        *self = if result.is_ok() { Self::Passed } else { Self::Due };
        result.map(|()| true)
    }
}

fn validate(dir: &Path) -> io::Result<()> {
    let invalid = |path: &Path, expected: &str| {
        let path = path.to_string_lossy();
        Err(io::Error::other(format!(
            "the mirror is damaged or was tampered with: {path:?} must be {expected}"
        )))
    };
    let data = data_dir(dir);
    let rescued = mount_point(dir).join("lost+found");
    let is_missing = fs::symlink_metadata(&data).is_err();
    if is_missing && fs::symlink_metadata(&rescued).is_ok_and(|found| found.is_dir()) {
        return Err(io::Error::other(format!(
            "the mirror has lost the directory {data:?}; create it, and move in the files that a \
             repair has put into {rescued:?}"
        )));
    }
    if !fs::symlink_metadata(&data).is_ok_and(|found| found.is_dir()) {
        return invalid(&data, "a directory");
    }
    for entry in fs::read_dir(mount_point(dir))? {
        let entry = entry?;
        let found = entry.metadata()?;
        // A container could change the file through a second link.
        let is_plain =
            found.is_file() && found.nlink() == 1 && found.len() <= MAX_RECORD_BYTES as u64;
        if !is_plain && !found.is_dir() {
            return invalid(&entry.path(), "a small regular file");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn is_valid_after(change: impl FnOnce(&Path, &Path) -> io::Result<()>) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let data = data_dir(dir.path());
        fs::create_dir_all(&data).unwrap();
        fs::write(data.join("file"), "").unwrap();
        change(&data, &data.with_file_name("labels.json")).unwrap();
        validate(dir.path()).is_ok()
    }

    #[test]
    fn peer_cannot_redirect_the_data_or_the_metadata() {
        assert!(is_valid_after(|_, labels| fs::write(labels, "{}")));
        assert!(!is_valid_after(
            |data, _| fs::remove_dir_all(data).and_then(|()| symlink("..", data))
        ));
        assert!(!is_valid_after(|data, labels| symlink(data.join("file"), labels)));
        assert!(!is_valid_after(|data, labels| fs::hard_link(data.join("file"), labels)));
        assert!(!is_valid_after(|_, labels| fs::File::create(labels)?.set_len(1 << 30)));
    }
}

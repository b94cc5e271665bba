//! Stops the agent when its data directory is unmounted, covered by a mount, moved or emptied.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Context;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use shoal_files::MountTable;

use crate::host::dir_lock;

/// Interval between checks for changes other than mounts, which are noticed at once.
const CHECK_INTERVAL: Timespec = Timespec { tv_sec: 2, tv_nsec: 0 };

/// Starts a thread that exits the process once `data_dir` no longer holds the file of `lock`.
pub(crate) fn spawn(data_dir: &Path, lock: &dir_lock::Lock) -> anyhow::Result<()> {
    let failed = || format!("cannot watch {}", data_dir.display());
    let mounts = File::open(MountTable::FILE).with_context(failed)?;
    let (dir, locked) = (data_dir.to_owned(), lock.metadata().with_context(failed)?);
    let watch = move || {
        while !is_replaced(&locked, fs::metadata(dir.join(dir_lock::FILE))) {
            // A signal only causes an early check.
            let _ = poll(&mut [PollFd::new(&mounts, PollFlags::PRI)], Some(&CHECK_INTERVAL));
        }
        tracing::error!(
            path = %dir.display(),
            "the data directory was unmounted, replaced or emptied; exiting; containers keep running"
        );
        // An orderly stop would write this agent's state into the other directory.
        std::process::exit(1);
    };
    std::thread::Builder::new()
        .name("data-watch".to_owned())
        .spawn::<_, ()>(watch)
        .with_context(failed)?;
    Ok(())
}

fn is_replaced(locked: &fs::Metadata, found: io::Result<fs::Metadata>) -> bool {
    match found {
        Ok(found) => (found.dev(), found.ino()) != (locked.dev(), locked.ino()),
        // Other errors come from a failing disk, which the node reports while it keeps running.
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}

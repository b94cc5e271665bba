//! Writes the access log on its own thread, so that a slow disk does not delay requests.

use std::fs::File;
use std::io::{self, Write};
use std::sync::mpsc::{self, Receiver, SyncSender};

use shoal_lock::RwLock;

/// Number of queued lines beyond which lines are dropped.
const MAX_QUEUED_LINES: usize = 1024;

#[derive(Default)]
pub(super) struct AccessLog(RwLock<Option<SyncSender<String>>>);

impl AccessLog {
    /// Sends further lines to `file`. The previous file's thread exits when its queue is empty.
    pub(super) fn open(&self, file: File) -> io::Result<()> {
        let (sender, lines) = mpsc::sync_channel(MAX_QUEUED_LINES);
        std::thread::Builder::new().spawn(move || write_lines(file, &lines))?;
        *self.0.write() = Some(sender);
        Ok(())
    }

    pub(super) fn push(&self, line: String) {
        if let Some(sender) = &*self.0.read() {
            let _ = sender.try_send(line);
        }
    }
}

fn write_lines(mut file: File, lines: &Receiver<String>) {
    for first in lines {
        let batch = std::iter::once(first).chain(lines.try_iter().take(MAX_QUEUED_LINES));
        // Lines are lost while the disk is full.
        let _ = file.write_all(batch.map(|line| line + "\n").collect::<String>().as_bytes());
    }
}

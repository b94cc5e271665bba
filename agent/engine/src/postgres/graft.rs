//! Adds saved chunks of the log to a restored snapshot, and ends the log at the wanted commit.
//!
//! PostgreSQL treats a damaged log like one that ends, and then starts without an error. Every record
//! up to the cut is therefore verified here.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::SystemTime;

use shoal_files::SafeDir;
use shoal_proto::v1::WalCursor;

use super::chunk_digest::signed_names;
use super::data_dir::{names, open, remove};
use super::{Control, DataDir, Parameters, PostgresError, Reader, RecordKind, Unsupported};

/// A restored data directory that receives more of its log.
pub(crate) struct Graft {
    pub(crate) data: DataDir,
    pub(crate) control: Control,
    wal: SafeDir,
    /// The end of the snapshot's own log. Its files may have any change before that position, so a
    /// cut before it would corrupt the database.
    base: WalCursor,
    parameters: Parameters,
}

/// The result of [`Graft::cut`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cut {
    /// The end of the log.
    pub(crate) position: u64,
    /// The settings for the replay.
    pub(crate) parameters: Parameters,
}

impl Graft {
    /// Opens the snapshot that has been restored to `root`.
    pub(crate) fn open(root: &Path) -> Result<Self, PostgresError> {
        let data = DataDir::find(root)?;
        let control = data.supported_control()?;

        let mut reader = Reader::open(&data, control)?;
        let mut base = control.checkpoint_cursor();
        let mut parameters = control.parameters;
        while let Some(record) = reader.next(&mut base)? {
            apply(&mut parameters, record.kind)?;
        }
        if base.last_record == 0 {
            return Err(Unsupported::UnreadableLog.into());
        }
        Ok(Self { wal: data.wal()?, data, control, base, parameters })
    }

    /// Writes the chunks in `dir` that have `digest` to their segments, and deletes them. Ignores all
    /// other files.
    pub(crate) fn add_chunks(&self, dir: &Path, digest: &str) -> Result<(), PostgresError> {
        let segments = self.control.segments;
        let dir = SafeDir::from_path(dir)?;
        for name in signed_names(&dir, digest)? {
            let Some(start) = segments.chunk_start(&name) else { continue };
            let Some(mut chunk) = open(&dir, &name)? else { continue };

            // The snapshot's own log is never overwritten.
            let known_bytes = self.base.end.saturating_sub(start);
            let length = chunk.metadata()?.len().min(segments.bytes - segments.offset(start));
            if known_bytes < length {
                let mut segment = self.open_segment(start + known_bytes)?;
                chunk.seek(SeekFrom::Start(known_bytes))?;
                io::copy(&mut chunk.take(length - known_bytes), &mut segment)?;
            }
            remove(&dir, &name)?;
        }
        Ok(())
    }

    /// Ends the log after the last commit up to `time`, or at `end` without a time.
    ///
    /// # Errors
    ///
    /// Fails if the log ends before it reaches either `end` or a commit after `time`.
    pub(crate) fn cut(&self, end: u64, time: Option<SystemTime>) -> Result<Cut, PostgresError> {
        let mut reader = Reader::open(&self.data, self.control)?;
        let mut cursor = self.base;
        let mut parameters = self.parameters;
        let mut cut = Cut { position: cursor.end, parameters };

        while cursor.end < end {
            let damaged = PostgresError::Damaged { found: cursor.end, expected: end };
            let record = reader.next(&mut cursor)?.ok_or(damaged)?;
            // What follows the last wanted commit is dropped too. The start of a DROP DATABASE, for
            // example, would leave the database invalid.
            let is_wanted = match (&record.kind, time) {
                (RecordKind::Commit(at), Some(time)) if *at > time => break,
                (RecordKind::Commit(_), _) | (_, None) => true,
                _ => false,
            };
            apply(&mut parameters, record.kind)?;
            if is_wanted {
                cut = Cut { position: record.end, parameters };
            }
        }

        self.erase_from(cut.position)?;
        Ok(cut)
    }

    /// Zeroes the rest of the segment from `position` on, and deletes the later segments.
    fn erase_from(&self, position: u64) -> io::Result<()> {
        let segments = self.control.segments;
        for name in names(&self.wal, usize::MAX)? {
            if segments.start(&name).is_some_and(|start| start >= position) {
                remove(&self.wal, &name)?;
            }
        }

        if segments.offset(position) > 0 {
            let segment = self.open_segment(position)?;
            segment.set_len(segments.offset(position))?;
            segment.set_len(segments.bytes)?;
        }
        Ok(())
    }

    /// Opens or creates the segment that has `position`, for writing there.
    fn open_segment(&self, position: u64) -> io::Result<File> {
        let segments = self.control.segments;
        let name = segments.name(position);
        let mut segment = match open(&self.wal, &name)? {
            Some(checked) => File::options()
                .write(true)
                .open(format!("/proc/self/fd/{}", checked.as_raw_fd()))?,
            None => self.data.create(&self.wal, &name)?,
        };
        segment.set_len(segments.bytes)?;
        segment.seek(SeekFrom::Start(segments.offset(position)))?;
        Ok(segment)
    }
}

/// Updates the settings that a replay of the record needs.
fn apply(parameters: &mut Parameters, kind: RecordKind) -> Result<(), Unsupported> {
    match kind {
        RecordKind::Unsupported(reason) => return Err(reason),
        RecordKind::Parameters(new) => {
            let max_prepared_transactions =
                new.max_prepared_transactions.max(parameters.max_prepared_transactions);
            *parameters = Parameters { max_prepared_transactions, ..new };
        }
        RecordKind::Commit(_) | RecordKind::Switch | RecordKind::Other => {}
    }
    Ok(())
}

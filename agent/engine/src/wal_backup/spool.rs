//! Holds the log on the node's disk until it has been uploaded.
//!
//! The spool has one directory for each part. Every upload saves the whole directory, so the last
//! snapshot of a part replaces the earlier ones. The files only grow, and hold only verified records,
//! so restic may read them at any time.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use shoal_files::free_space::spare_bytes;
use shoal_proto::v1::WalCursor;

use crate::helper::scratch::Scratch;
use crate::postgres::{Reader, Segments};

const MAX_SPOOL_BYTES: u64 = 2 << 30;
/// The spool takes at most this fraction of the disk.
const DISK_DIVISOR: u64 = 20;
/// The spool takes at most this fraction of the space that is left, which the database may need.
const SPARE_DIVISOR: u64 = 4;
/// A part is complete at this fraction of the spool's limit, which is at most 256 MiB.
const PART_DIVISOR: u64 = 8;
/// A part is also complete at this age. A restore runs restic once for each part.
const MAX_PART_AGE: Duration = Duration::from_secs(3600);

/// How far a chain has been read or saved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) chain: String,
    pub(super) cursor: WalCursor,
    /// All commits up to this time precede the cursor.
    pub(super) until: SystemTime,
}

/// The state of a part at the start of its upload.
#[derive(Debug, Clone)]
pub(super) struct Upload {
    pub(super) dir: PathBuf,
    pub(super) start: u64,
    pub(super) progress: Progress,
    /// The name of the first file that is not part of this upload. Earlier files no longer change.
    pub(super) next_chunk: String,
}

struct Part {
    /// Deletes `dir` when it is dropped.
    _scratch: Scratch,
    dir: PathBuf,
    start: u64,
    progress: Progress,
    /// The name of a chunk that begins at the end of `progress`.
    next_chunk: String,
    bytes: u64,
    opened_at: Instant,
    /// Whether the part gets no more log.
    is_complete: bool,
    /// The positions in the file that the next bytes may extend.
    open_chunk: Option<Range<u64>>,
    /// The end of the last successful upload.
    saved_end: u64,
}

impl Part {
    fn is_saved(&self) -> bool {
        self.saved_end == self.progress.cursor.end
    }

    /// Adds `range`, which must be within one segment.
    fn add(&mut self, reader: &Reader, segments: Segments, range: Range<u64>) -> io::Result<()> {
        let is_same_segment = segments.offset(range.start) > 0;
        let extended = self.open_chunk.take().filter(|chunk| chunk.end == range.start);
        let first = extended.filter(|_| is_same_segment).map_or(range.start, |chunk| chunk.start);

        let path = self.dir.join(segments.chunk_name(first));
        let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
        file.seek(SeekFrom::Start(range.start - first))?;
        if let Err(error) = reader.copy(range.clone(), &mut file) {
            file.set_len(range.start - first)?;
            return Err(error);
        }

        self.bytes += range.end - range.start;
        self.open_chunk = Some(first..range.end);
        Ok(())
    }
}

/// The parts that are open or not yet saved, oldest first.
pub(super) struct Spool {
    data_dir: PathBuf,
    parts: VecDeque<Part>,
}

impl Spool {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.to_owned(), parts: VecDeque::new() }
    }

    fn used_bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.bytes).sum()
    }

    fn max_bytes(&self) -> io::Result<u64> {
        let disk = rustix::fs::statvfs(&self.data_dir)?;
        let of_disk = disk.f_blocks.saturating_mul(disk.f_frsize) / DISK_DIVISOR;
        let of_spare = (spare_bytes(&self.data_dir)? + self.used_bytes()) / SPARE_DIVISOR;
        Ok(MAX_SPOOL_BYTES.min(of_disk).min(of_spare))
    }

    /// Completes the open part if it is large or old. Returns how many bytes to append next, which is
    /// 0 if the spool is full.
    pub(super) fn make_room(&mut self) -> io::Result<u64> {
        let max_bytes = self.max_bytes()?;
        let max_part_bytes = max_bytes / PART_DIVISOR;
        if let Some(part) = self.parts.back_mut() {
            part.is_complete |=
                part.bytes >= max_part_bytes || part.opened_at.elapsed() >= MAX_PART_AGE;
        }
        self.parts.retain(|part| !(part.is_complete && part.is_saved()));
        Ok(max_bytes.saturating_sub(self.used_bytes()).min(max_part_bytes))
    }

    /// Returns whether the disk can spare `bytes`. One record may exceed the spool's limit, because the
    /// chain could not pass it otherwise.
    pub(super) fn can_take(&self, bytes: u64) -> io::Result<bool> {
        Ok(bytes <= spare_bytes(&self.data_dir)? / 2)
    }

    /// Appends the `ranges` of the log, with which a chain advances from `start` to `progress`.
    pub(super) fn append(
        &mut self,
        (reader, segments): (&Reader, Segments),
        start: u64,
        ranges: &[Range<u64>],
        progress: &Progress,
    ) -> io::Result<()> {
        let part = self.open_part(start, progress)?;
        for range in ranges {
            let mut position = range.start;
            while position < range.end {
                let end = range.end.min((position + 1).next_multiple_of(segments.bytes));
                part.add(reader, segments, position..end)?;
                position = end;
            }
        }
        part.progress = progress.clone();
        part.next_chunk = segments.chunk_name(progress.cursor.end);
        Ok(())
    }

    /// Returns the part that continues the chain of `progress` at `start`, creating it if necessary.
    fn open_part(&mut self, start: u64, progress: &Progress) -> io::Result<&mut Part> {
        if let Some(last) = self.parts.back_mut() {
            last.is_complete |= last.progress.chain != progress.chain;
        }
        if self.parts.back().is_none_or(|last| last.is_complete) {
            let scratch = Scratch::new(&self.data_dir);
            let cursor = WalCursor { end: start, ..progress.cursor };
            self.parts.push_back(Part {
                dir: scratch.subdir("wal").map_err(io::Error::other)?,
                _scratch: scratch,
                start,
                progress: Progress { cursor, ..progress.clone() },
                next_chunk: String::new(),
                bytes: 0,
                opened_at: Instant::now(),
                is_complete: false,
                open_chunk: None,
                saved_end: start,
            });
        }
        self.parts.back_mut().ok_or_else(|| io::Error::other("the spool has no part"))
    }

    /// Records that the chain has had no further commit until the time in `progress`.
    pub(super) fn extend_time(&mut self, progress: &Progress) {
        let last = self.parts.back_mut().filter(|part| part.progress.chain == progress.chain);
        if let Some(part) = last {
            part.progress.until = progress.until;
        }
    }

    /// Returns whether a complete part waits for its upload.
    pub(super) fn has_backlog(&self) -> bool {
        self.parts.iter().any(|part| part.is_complete && !part.is_saved())
    }

    /// Returns the parts with unsaved log. Later log goes to new files, so that restic need not read
    /// the present files again.
    pub(super) fn begin_uploads(&mut self) -> Vec<Upload> {
        let mut uploads = Vec::new();
        for part in self.parts.iter_mut().filter(|part| !part.is_saved()) {
            part.open_chunk = None;
            uploads.push(Upload {
                dir: part.dir.clone(),
                start: part.start,
                progress: part.progress.clone(),
                next_chunk: part.next_chunk.clone(),
            });
        }
        uploads
    }

    pub(super) fn mark_saved(&mut self, upload: &Upload) {
        if let Some(part) = self.parts.iter_mut().find(|part| part.dir == upload.dir) {
            part.saved_end = upload.progress.cursor.end;
        }
    }
}

//! Reads records from the segments in `pg_wal` (PostgreSQL's `access/xlog_internal.h`).
//!
//! PostgreSQL reuses old segments, and may be writing the last page. The log therefore ends before the
//! first record that lacks the right page addresses, link to its predecessor, or CRC.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use shoal_files::SafeDir;
use shoal_proto::v1::WalCursor;

use super::record::{Assembly, Record};
use super::segment::PAGE_BYTES;
use super::{Control, DataDir, PostgresError, RecordKind, bytes_at, data_dir, u32_at, u64_at};

/// How much is read at once. It divides every segment size.
const BLOCK_BYTES: u64 = 8 * PAGE_BYTES;
/// No log comes near this position, so a sum with any length cannot overflow.
const MAX_POSITION: u64 = 1 << 62;

/// `XLP_FIRST_IS_CONTRECORD`: the page begins with the rest of a record.
const CONTINUES: u16 = 0x1;
/// `XLP_LONG_HEADER`: the page is the first of its segment.
const HAS_LONG_HEADER: u16 = 0x2;
/// `XLP_FIRST_IS_OVERWRITE_CONTRECORD`: a crash has cut off the record before the page.
const OVERWRITES: u16 = 0x8;
const SHORT_HEADER_BYTES: u64 = 24;
const LONG_HEADER_BYTES: u64 = 40;

/// A page whose header has the expected address.
struct Page<'a>(&'a [u8]);

impl Page<'_> {
    fn has(&self, flag: u16) -> bool {
        u16::from_ne_bytes(bytes_at(self.0, 2)) & flag != 0
    }

    /// Returns the length of the rest of the record with which the page begins.
    fn continued_bytes(&self) -> usize {
        if self.has(CONTINUES) { u32_at(self.0, 16) as usize } else { 0 }
    }

    fn header_bytes(&self) -> u64 {
        if self.has(HAS_LONG_HEADER) { LONG_HEADER_BYTES } else { SHORT_HEADER_BYTES }
    }
}

/// Reads the log as it was when each block was first needed.
pub(crate) struct Reader {
    wal: SafeDir,
    control: Control,
    /// The open segment, after its first position.
    segment: Option<(u64, File)>,
    /// The position of `block`, if that has been read.
    block_start: Option<u64>,
    block: Vec<u8>,
}

impl Reader {
    pub(crate) fn open(data: &DataDir, control: Control) -> Result<Self, PostgresError> {
        let block = vec![0; BLOCK_BYTES as usize];
        Ok(Self { wal: data.wal()?, control, segment: None, block_start: None, block })
    }

    /// Returns the record at `cursor` and moves past it, or returns `None` at the end of the log.
    pub(crate) fn next(&mut self, cursor: &mut WalCursor) -> io::Result<Option<Record>> {
        let is_linked = |record: &Record| [0, record.previous].contains(&cursor.last_record);
        let Some(record) = self.record_at(cursor.end)?.filter(is_linked) else { return Ok(None) };

        cursor.last_record = record.start;
        cursor.last_checksum = record.checksum;
        cursor.end = match record.kind {
            RecordKind::Switch => record.end.next_multiple_of(self.control.segments.bytes),
            _ => record.end,
        };
        Ok(Some(record))
    }

    /// Returns whether this is the log that `cursor` has been reading, and not a copy that has diverged.
    pub(crate) fn is_log_of(&mut self, cursor: &WalCursor) -> io::Result<bool> {
        let Control { system_id, segments, .. } = self.control;
        if (cursor.system_id, cursor.timeline) != (system_id, segments.timeline) {
            return Ok(false);
        }

        match self.record_at(cursor.last_record)? {
            Some(record) => Ok(record.checksum == cursor.last_checksum),
            // A later checkpoint may have removed that segment. The next record must then link to it.
            None => Ok(self.next(&mut { *cursor })?.is_some()),
        }
    }

    /// Makes `range`, which must be within one segment, durable and appends it to `target`. A power
    /// cut could otherwise take back records that a backup has.
    pub(crate) fn copy(&self, range: Range<u64>, target: &mut File) -> io::Result<()> {
        let segments = self.control.segments;
        let name = segments.name(range.start);
        let removed = || io::Error::new(ErrorKind::NotFound, format!("{name} was removed"));
        let mut segment = data_dir::open(&self.wal, &name)?.ok_or_else(removed)?;
        segment.sync_data()?;

        let length = range.end - range.start;
        segment.seek(SeekFrom::Start(segments.offset(range.start)))?;
        let copied = io::copy(&mut segment.take(length), target)?;
        // PostgreSQL renames a segment before it writes another part of the log to it.
        let is_intact = copied == length && self.wal.lstat(name.as_ref()).is_ok();
        if is_intact { Ok(()) } else { Err(removed()) }
    }

    fn record_at(&mut self, mut position: u64) -> io::Result<Option<Record>> {
        let mut partial: Option<Assembly> = None;
        loop {
            let Some(page) = self.page(position)? else { return Ok(None) };
            if position.is_multiple_of(PAGE_BYTES) {
                if page.has(OVERWRITES) {
                    partial = None;
                }
                if page.continued_bytes() != partial.as_ref().map_or(0, Assembly::missing_bytes) {
                    return Ok(None);
                }
                position += page.header_bytes();
            }

            let bytes = &page.0[(position % PAGE_BYTES) as usize..];
            let assembly = partial.take().or_else(|| Assembly::begin(position, bytes));
            let Some(mut assembly) = assembly else { return Ok(None) };
            position += assembly.push(bytes) as u64;
            if assembly.missing_bytes() == 0 {
                return Ok(assembly.finish(position));
            }
            partial = Some(assembly);
        }
    }

    /// Returns the page that has `position`, unless it has not been written.
    fn page(&mut self, position: u64) -> io::Result<Option<Page<'_>>> {
        let address = position - position % PAGE_BYTES;
        let offset = address % BLOCK_BYTES;
        if position >= MAX_POSITION || !self.load_block(address - offset)? {
            return Ok(None);
        }

        let page = Page(&self.block[offset as usize..][..PAGE_BYTES as usize]);
        let is_current = u16::from_ne_bytes(bytes_at(page.0, 0)) == self.control.version.page_magic
            && u64_at(page.0, 8) == address;
        let is_foreign = page.has(HAS_LONG_HEADER) && u64_at(page.0, 24) != self.control.system_id;
        Ok((is_current && !is_foreign).then_some(page))
    }

    /// Reads the block at `start`. Returns whether it exists.
    fn load_block(&mut self, start: u64) -> io::Result<bool> {
        if self.block_start == Some(start) {
            return Ok(true);
        }
        self.block_start = None;

        let segments = self.control.segments;
        let offset = segments.offset(start);
        if self.segment.as_ref().is_none_or(|(first, _)| *first != start - offset) {
            let file = data_dir::open(&self.wal, &segments.name(start))?;
            self.segment = file.map(|file| (start - offset, file));
        }
        let Some((_, file)) = &self.segment else { return Ok(false) };

        match file.read_exact_at(&mut self.block, offset) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(false),
            read => read?,
        }
        self.block_start = Some(start);
        Ok(true)
    }
}

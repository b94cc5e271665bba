//! Verifies and classifies one record of the log (PostgreSQL's `access/xlogrecord.h`).

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::{Parameters, Unsupported, WalLevel, bytes_at, u32_at, u64_at};

/// `SizeOfXLogRecord`.
pub(super) const HEADER_BYTES: usize = 24;
/// The offset of the CRC, which is the header's last field.
const CHECKSUM_OFFSET: usize = 20;
/// How much of a record is kept. It covers the fields of the records that are classified.
const HEAD_BYTES: usize = 80;
/// PostgreSQL counts time from the year 2000.
const EPOCH_OFFSET: Duration = Duration::from_secs(946_684_800);

/// The resource managers (`access/rmgrlist.h`).
const XLOG: u8 = 0;
const TRANSACTION: u8 = 1;
const TABLESPACE: u8 = 5;
const FIRST_CUSTOM: u8 = 128;

/// The meaning of a record for a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RecordKind {
    /// A transaction has committed at this time.
    Commit(SystemTime),
    /// The log continues in the next segment.
    Switch,
    /// The server has started with other settings.
    Parameters(Parameters),
    /// The record cannot be replayed on a snapshot.
    Unsupported(Unsupported),
    Other,
}

/// A complete record with a correct CRC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    /// The position of the header.
    pub(crate) start: u64,
    /// The position after the record and its padding.
    pub(crate) end: u64,
    /// The position of the preceding record.
    pub(super) previous: u64,
    pub(super) checksum: u32,
    pub(crate) kind: RecordKind,
}

/// Collects a record from the pages that it spans.
pub(super) struct Assembly {
    start: u64,
    head: [u8; HEAD_BYTES],
    length: usize,
    received: usize,
    /// The CRC of the received bytes after the header.
    checksum: u32,
}

impl Assembly {
    /// Begins the record at `start`, where a page has `bytes`. Returns `None` if there is none.
    pub(super) fn begin(start: u64, bytes: &[u8]) -> Option<Self> {
        let length = u32_at(bytes, 0) as usize;
        let assembly = Self { start, head: [0; HEAD_BYTES], length, received: 0, checksum: 0 };
        (length >= HEADER_BYTES).then_some(assembly)
    }

    pub(super) fn missing_bytes(&self) -> usize {
        self.length - self.received
    }

    /// Takes what belongs to the record from the start of `bytes`, and returns its length.
    pub(super) fn push(&mut self, bytes: &[u8]) -> usize {
        let bytes = &bytes[..bytes.len().min(self.missing_bytes())];
        if let Some(head) = self.head.get_mut(self.received..) {
            let count = head.len().min(bytes.len());
            head[..count].copy_from_slice(&bytes[..count]);
        }

        let body = bytes.get(HEADER_BYTES.saturating_sub(self.received)..).unwrap_or_default();
        self.checksum = crc32c::crc32c_append(self.checksum, body);
        self.received += bytes.len();
        bytes.len()
    }

    /// Returns the record, whose last byte precedes `position`, unless its CRC is wrong.
    pub(super) fn finish(&self, position: u64) -> Option<Record> {
        let checksum = crc32c::crc32c_append(self.checksum, &self.head[..CHECKSUM_OFFSET]);
        (checksum == u32_at(&self.head, CHECKSUM_OFFSET)).then(|| Record {
            start: self.start,
            end: position.next_multiple_of(8),
            previous: u64_at(&self.head, 8),
            checksum,
            kind: classify(&self.head),
        })
    }
}

fn classify(head: &[u8; HEAD_BYTES]) -> RecordKind {
    let [info, manager] = bytes_at(head, 16);
    let data = || main_data(&head[HEADER_BYTES..]);
    match (manager, info & 0xF0) {
        // `XLOG_XACT_COMMIT` and `XLOG_XACT_COMMIT_PREPARED`, each with and without `HAS_INFO`.
        (TRANSACTION, 0x00 | 0x80 | 0x30 | 0xB0) => {
            let micros = u64::try_from(i64::from_ne_bytes(bytes_at(data(), 0))).unwrap_or(0);
            RecordKind::Commit(UNIX_EPOCH + EPOCH_OFFSET + Duration::from_micros(micros))
        }
        // `XLOG_SWITCH`.
        (XLOG, 0x40) => RecordKind::Switch,
        // `XLOG_PARAMETER_CHANGE`, whose data is an `xl_parameter_change`.
        (XLOG, 0x60) => match WalLevel::from_number(u32_at(data(), 20)) {
            WalLevel::Minimal => RecordKind::Unsupported(Unsupported::MinimalLevel),
            wal_level => RecordKind::Parameters(Parameters {
                wal_level,
                max_prepared_transactions: u32_at(data(), 12),
                track_commit_timestamp: bytes_at(data(), 25) != [0],
            }),
        },
        // `XLOG_TBLSPC_CREATE`.
        (TABLESPACE, 0x00) => RecordKind::Unsupported(Unsupported::Tablespace),
        (FIRST_CUSTOM.., _) => RecordKind::Unsupported(Unsupported::CustomRecords(manager)),
        _ => RecordKind::Other,
    }
}

/// Skips the headers in the body of a record that refers to no block.
fn main_data(mut body: &[u8]) -> &[u8] {
    loop {
        body = match body {
            // `XLR_BLOCK_ID_DATA_SHORT` and `XLR_BLOCK_ID_DATA_LONG` come last.
            [255, _, data @ ..] | [254, _, _, _, _, data @ ..] => return data,
            // `XLR_BLOCK_ID_ORIGIN` and `XLR_BLOCK_ID_TOPLEVEL_XID`.
            [253, _, _, rest @ ..] | [252, _, _, _, _, rest @ ..] => rest,
            _ => return &[],
        };
    }
}

//! Parses `global/pg_control` (`ControlFileData` in PostgreSQL's `catalog/pg_control.h`).

use shoal_proto::v1::WalCursor;

use super::segment::PAGE_BYTES;
use super::{PostgresError, Segments, Unsupported, bytes_at, u32_at, u64_at};

/// The constants that differ between PostgreSQL's major versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) major: u32,
    /// `PG_CONTROL_VERSION`.
    control: u32,
    /// The offset of the control file's CRC.
    checksum_offset: usize,
    /// `XLOG_PAGE_MAGIC`.
    pub(super) page_magic: u16,
}

const VERSIONS: [Version; 6] = [
    Version { major: 13, control: 1300, checksum_offset: 288, page_magic: 0xD106 },
    Version { major: 14, control: 1300, checksum_offset: 288, page_magic: 0xD10D },
    Version { major: 15, control: 1300, checksum_offset: 288, page_magic: 0xD110 },
    Version { major: 16, control: 1300, checksum_offset: 288, page_magic: 0xD113 },
    Version { major: 17, control: 1700, checksum_offset: 288, page_magic: 0xD116 },
    Version { major: 18, control: 1800, checksum_offset: 292, page_magic: 0xD118 },
];

/// The offsets of the fields, which are equal in all of [`VERSIONS`] on 64-bit hosts.
mod offset {
    pub(super) const SYSTEM_ID: usize = 0;
    pub(super) const CONTROL_VERSION: usize = 8;
    pub(super) const STATE: usize = 16;
    pub(super) const CHECKPOINT: usize = 32;
    pub(super) const TIMELINE: usize = 48;
    pub(super) const RECOVERY_TIMELINE: usize = 144;
    pub(super) const WAL_LEVEL: usize = 172;
    pub(super) const MAX_PREPARED: usize = 192;
    pub(super) const COMMIT_TIMES: usize = 200;
    pub(super) const FLOAT_FORMAT: usize = 208;
    pub(super) const WAL_PAGE_BYTES: usize = 224;
    pub(super) const SEGMENT_BYTES: usize = 228;
}

/// `FLOATFORMAT_VALUE`. It shows that the fields before it are where they are expected.
const FLOAT_FORMAT: f64 = 1_234_567.0;
/// `DB_SHUTDOWNED`.
const SHUT_DOWN: u32 = 1;
/// `DB_SHUTDOWNED_IN_RECOVERY` and `DB_IN_ARCHIVE_RECOVERY`.
const STANDBY_STATES: [u32; 2] = [2, 5];

/// The setting `wal_level`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WalLevel {
    Minimal,
    Replica,
    Logical,
}

impl WalLevel {
    pub(super) fn from_number(number: u32) -> Self {
        match number {
            0 => Self::Minimal,
            1 => Self::Replica,
            _ => Self::Logical,
        }
    }
}

/// The settings that a replay must share with the database that wrote the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Parameters {
    pub(crate) wal_level: WalLevel,
    pub(crate) max_prepared_transactions: u32,
    pub(crate) track_commit_timestamp: bool,
}

/// The state of a database as of its last checkpoint.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Control {
    pub(crate) version: Version,
    pub(crate) system_id: u64,
    /// The position of the last checkpoint's record.
    pub(crate) checkpoint: u64,
    pub(crate) segments: Segments,
    pub(crate) parameters: Parameters,
    pub(crate) is_shut_down: bool,
    pub(super) is_standby: bool,
}

impl Control {
    /// Parses the control file of a directory whose `PG_VERSION` has the text `major`.
    pub(super) fn parse(major: &str, bytes: &[u8]) -> Result<Self, PostgresError> {
        let major = major.trim();
        let version = VERSIONS.into_iter().find(|version| major.parse() == Ok(version.major));
        let version = version.ok_or_else(|| Unsupported::Version(major.to_owned()))?;

        let has_known_layout = u32_at(bytes, offset::CONTROL_VERSION) == version.control
            && bytes_at(bytes, offset::FLOAT_FORMAT) == FLOAT_FORMAT.to_ne_bytes()
            && u64::from(u32_at(bytes, offset::WAL_PAGE_BYTES)) == PAGE_BYTES;
        let timeline = u32_at(bytes, offset::TIMELINE);
        let segments = Segments::new(timeline, u32_at(bytes, offset::SEGMENT_BYTES));
        let segments = segments.filter(|_| has_known_layout).ok_or(Unsupported::ControlLayout)?;

        let checksum = bytes.get(..version.checksum_offset).map(crc32c::crc32c);
        if checksum != Some(u32_at(bytes, version.checksum_offset)) {
            return Err(PostgresError::ControlChecksum);
        }

        let state = u32_at(bytes, offset::STATE);
        // A promoted standby names its new timeline only from its next checkpoint on.
        let is_being_promoted = u32_at(bytes, offset::RECOVERY_TIMELINE) > timeline;
        Ok(Self {
            version,
            system_id: u64_at(bytes, offset::SYSTEM_ID),
            checkpoint: u64_at(bytes, offset::CHECKPOINT),
            segments,
            parameters: Parameters {
                wal_level: WalLevel::from_number(u32_at(bytes, offset::WAL_LEVEL)),
                max_prepared_transactions: u32_at(bytes, offset::MAX_PREPARED),
                track_commit_timestamp: bytes_at(bytes, offset::COMMIT_TIMES) != [0],
            },
            is_shut_down: state == SHUT_DOWN,
            is_standby: STANDBY_STATES.contains(&state) || is_being_promoted,
        })
    }

    /// Returns the cursor whose next record is the last checkpoint.
    pub(crate) fn checkpoint_cursor(&self) -> WalCursor {
        WalCursor {
            system_id: self.system_id,
            timeline: self.segments.timeline,
            end: self.checkpoint,
            ..WalCursor::default()
        }
    }
}

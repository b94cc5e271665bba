//! Names the files of the log: PostgreSQL's segments, and the chunks of them that backups hold.

/// `XLOG_BLCKSZ`.
pub(super) const PAGE_BYTES: u64 = 8192;
/// The sizes that `initdb --wal-segsize` accepts, if they are a power of two.
const SEGMENT_BYTES: std::ops::RangeInclusive<u32> = 1 << 20..=1 << 30;

/// The segment files of one timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Segments {
    pub(crate) timeline: u32,
    pub(crate) bytes: u64,
}

impl Segments {
    /// Returns `None` unless PostgreSQL supports segments of this size.
    pub(super) fn new(timeline: u32, bytes: u32) -> Option<Self> {
        let is_valid = bytes.is_power_of_two() && SEGMENT_BYTES.contains(&bytes);
        is_valid.then_some(Self { timeline, bytes: bytes.into() })
    }

    /// Returns the offset of `position` in its segment.
    pub(crate) fn offset(self, position: u64) -> u64 {
        position % self.bytes
    }

    /// Returns the name of the segment that has `position` (`XLogFileName`).
    pub(crate) fn name(self, position: u64) -> String {
        let low = (position & u64::from(u32::MAX)) / self.bytes;
        format!("{:08X}{:08X}{low:08X}", self.timeline, position >> 32)
    }

    /// Returns the first position of the segment `name`, if it is one of these.
    pub(super) fn start(self, name: &str) -> Option<u64> {
        let number = |digits| u32::from_str_radix(name.get(digits)?, 16).ok().map(u64::from);
        let start = (number(8..16)? << 32).checked_add(number(16..24)? * self.bytes)?;
        (self.name(start) == name).then_some(start)
    }

    /// Returns the name of the chunk that begins at `position`.
    pub(crate) fn chunk_name(self, position: u64) -> String {
        format!("{}.{:010}", self.name(position), self.offset(position))
    }

    /// Returns the first position of the chunk `name`, if it is of one of these segments.
    pub(super) fn chunk_start(self, name: &str) -> Option<u64> {
        let (segment, offset) = name.split_once('.')?;
        let offset = offset.parse().ok().filter(|offset: &u64| *offset < self.bytes)?;
        Some(self.start(segment)? + offset)
    }
}

//! Timing and ports of mirrored volumes, on which the managers, DRBD and the watchdog must agree.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::v1::{MirrorConnection, MirrorDisk, MirrorReport};

/// Idle time after which DRBD pings its peer (`ping-int`).
pub const PING_INTERVAL: Duration = Duration::from_secs(1);
/// How long DRBD waits for the response to a ping (`ping-timeout`).
pub const PING_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a device may be suspended before the watchdog freezes the containers that use it.
pub const FREEZE_DELAY: Duration = Duration::from_secs(1);
/// Allowance for scheduling delays on an isolated primary.
const MARGIN: Duration = Duration::from_secs(2);
/// Time from the standby's disconnect until an isolated primary has stopped serving reads. DRBD
/// skips one ping if it has received data during the interval.
pub const FAILOVER_DELAY: Duration = Duration::from_secs(
    2 * PING_INTERVAL.as_secs()
        + PING_TIMEOUT.as_secs()
        + FREEZE_DELAY.as_secs()
        + MARGIN.as_secs(),
);
/// How long a disk may complete none of its pending requests before it counts as stalled.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Size of the blocks that DRBD tracks and verifies.
pub const BLOCK_BYTES: u64 = 4096;
/// Largest number of differing blocks that are rechecked. More are not due to writes in flight.
pub const MAX_SUSPECT_BLOCKS: usize = 1024;
/// TCP ports for replication on the nodes' overlay addresses. Only root can bind them.
pub const PORTS: RangeInclusive<u16> = 700..=827;

impl MirrorReport {
    /// Returns whether the copy is connected to its peer.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.connection() == MirrorConnection::Connected
    }

    /// Returns whether the copy has a working disk.
    #[must_use]
    pub fn is_attached(&self) -> bool {
        !matches!(self.disk(), MirrorDisk::Unspecified | MirrorDisk::Diskless)
    }

    /// Returns whether DRBD considers the copy current. An excluded standby may lack writes even so.
    #[must_use]
    pub fn is_up_to_date(&self) -> bool {
        self.disk() == MirrorDisk::UpToDate
    }

    /// Returns whether the copy is connected to a peer whose disk is up to date.
    #[must_use]
    pub fn has_current_peer(&self) -> bool {
        self.is_connected() && self.peer_disk() == MirrorDisk::UpToDate
    }
}

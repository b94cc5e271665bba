//! The boundary between the protocol and DRBD.

use std::net::SocketAddr;

use shoal_proto::v1::{MirrorPosition, MirrorReport, MirrorVerificationReport};

use crate::SavedState;

/// The initial contents of a new copy, as its metadata describes them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Contents {
    /// All zeros and consistent, with the generation UUID with which every device begins.
    Zeros,
    /// Inconsistent, so that the copy receives every block.
    Unknown,
}

/// The grounds on which a copy takes DRBD's primary role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Promotion {
    /// The peer is connected. Fencing stays on, so the promotion fails if the peer has been lost.
    Connected,
    /// The record allows the copy to run alone. Fencing is off during the promotion.
    Alone,
    /// An operator has accepted a copy that DRBD considers outdated or inconsistent.
    Forced,
}

/// The parameters of a replication connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Link<'a> {
    /// Address on which this node listens.
    pub local: SocketAddr,
    /// Address on which the peer listens.
    pub peer: SocketAddr,
    /// Authenticates the copies to each other.
    pub secret: &'a str,
}

/// Controls one copy of a mirror. No method may block indefinitely on a suspended device, and each
/// must cope with what an interrupted call has left behind.
///
/// # Errors
///
/// Every method fails if the host or DRBD refuses the request. The next reconciliation retries.
pub trait Driver {
    /// Describes a failure to operators.
    type Error: std::fmt::Display;

    /// Reads the saved state, or returns the default if there is none.
    fn load(&mut self) -> Result<SavedState, Self::Error>;

    /// Replaces the saved state atomically and durably, even if the host's disk is full.
    fn save(&mut self, state: &SavedState) -> Result<(), Self::Error>;

    /// Returns the device's state, or `None` if the kernel has no such device.
    ///
    /// Sets `attachment_id`, `primary`, `suspended`, `connection`, `disk`, `peer_disk`,
    /// `resync_percent`, `size_bytes`, `mounted`, `filesystem_problem` and `transferred_kib`, the
    /// last even while the device is connected. A device is connected only once its handshake
    /// is complete, and has a new size only once [`Self::grow`] is complete.
    fn observe(&mut self) -> Result<Option<MirrorReport>, Self::Error>;

    /// Creates the backing storage, replacing any that exists. Keeps the saved state.
    fn create(&mut self, size_bytes: u64, contents: Contents) -> Result<(), Self::Error>;

    /// Brings up a disconnected secondary on the existing storage, with a new attachment ID.
    fn attach(&mut self) -> Result<(), Self::Error>;

    /// Turns fencing on, in case a promotion was interrupted, and starts connecting. The resync does
    /// not finish before both nodes have called [`Self::forbid_reconnection`].
    fn connect(&mut self, link: &Link<'_>) -> Result<(), Self::Error>;

    /// Makes every later handshake fail until the next [`Self::connect`], and then lets the resync
    /// run. Repeated calls are cheap.
    fn forbid_reconnection(&mut self) -> Result<(), Self::Error>;

    /// Drops the connection without negotiating with the peer, which suspends a primary. Returns once
    /// DRBD has saved its metadata.
    fn disconnect(&mut self) -> Result<(), Self::Error>;

    /// Gives a disconnected primary a new generation UUID, even if it already tracks changed blocks.
    /// The next resync may then cover every block.
    fn begin_generation(&mut self) -> Result<(), Self::Error>;

    /// Makes the next resync of a disconnected primary cover every block. The peer's copy stays as
    /// it is until that resync begins.
    fn mark_all_blocks(&mut self) -> Result<(), Self::Error>;

    /// Makes every write that the copy's disk has completed durable. A resync does not do that.
    fn flush(&mut self) -> Result<(), Self::Error>;

    /// Durably notes that the copy is current in `epoch` after `transferred_kib` on its connection.
    /// May skip a change of `transferred_kib` that comes within a second of the last note.
    fn save_position(&mut self, epoch: u64, transferred_kib: u64) -> Result<(), Self::Error>;

    /// Returns the last saved position, and the generations in the metadata of the attached disk.
    fn position(&mut self) -> Result<MirrorPosition, Self::Error>;

    /// Advances the scan of the verification `run` on a connected primary, and returns its progress.
    /// The scan starts again if the agent has restarted or the connection was lost.
    fn verify(&mut self, run: u32) -> Result<MirrorVerificationReport, Self::Error>;

    /// Advances the recheck of the 4 KiB `blocks` for the verification `run`, and returns its
    /// progress. It reads them twice, far enough apart that every dirty page is written in between.
    fn recheck(
        &mut self,
        run: u32,
        blocks: &[u64],
    ) -> Result<MirrorVerificationReport, Self::Error>;

    /// Lets a suspended primary acknowledge writes by itself.
    fn resume(&mut self) -> Result<(), Self::Error>;

    /// Takes the primary role.
    fn promote(&mut self, promotion: Promotion) -> Result<(), Self::Error>;

    /// Creates the filesystem durably.
    fn format(&mut self) -> Result<(), Self::Error>;

    /// Mounts the filesystem. If it has errors, first repairs those whose repair loses no data.
    fn mount(&mut self) -> Result<(), Self::Error>;

    /// Kills the users, unmounts the filesystem and repairs all of its errors. Keeps the role.
    fn repair_filesystem(&mut self) -> Result<(), Self::Error>;

    /// Returns whether the host has the disk space to grow the copy by `extra_bytes`.
    fn has_space(&mut self, extra_bytes: u64) -> bool;

    /// Grows a disconnected copy: the storage and, on a primary, the device and its filesystem. The
    /// new blocks are zeros on both nodes, and need no resync. A filesystem that cannot grow is no
    /// error, but a `filesystem_problem`.
    fn grow(&mut self, size_bytes: u64) -> Result<(), Self::Error>;

    /// Grows the device of a disconnected secondary to `size_bytes`, if it is smaller, without
    /// marking the new blocks for a resync. Call it only once the primary has grown: DRBD refuses a
    /// smaller peer.
    fn match_primary_size(&mut self, size_bytes: u64) -> Result<(), Self::Error>;

    /// Kills the remaining users, unmounts and takes the secondary role. Keeps the connection.
    fn demote(&mut self) -> Result<(), Self::Error>;

    /// Disconnects, kills the users, unmounts and takes the secondary role, failing any suspended
    /// writes. Keeps the device in the kernel, and works without the host's disk.
    fn release(&mut self) -> Result<(), Self::Error>;

    /// Kills the users and removes the device from the kernel, failing any suspended writes. Keeps
    /// the storage.
    fn tear_down(&mut self) -> Result<(), Self::Error>;
}

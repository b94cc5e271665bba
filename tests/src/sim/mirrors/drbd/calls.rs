//! The commands that an agent gives to the model. Each takes effect at once.

use std::sync::Arc;

use shoal_mirror::{Contents, Promotion, SavedState};
use shoal_proto::v1::{MirrorConnection, MirrorDisk, MirrorPosition};
use shoal_proto::volume::mirror::BLOCK_BYTES;

use super::generations::Generations;
use super::storage::{Position, Storage};
use super::{Device, Replica, Resource};
use crate::sim::mirrors::ledger::{ALL_BLOCKS, COLD_BLOCK};

const BLOCK_KIB: u64 = BLOCK_BYTES / 1024;

pub(crate) type Outcome<T = Reply> = Result<T, &'static str>;

/// A method of the driver, or one of its parts.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Call {
    Load,
    Save(Arc<SavedState>),
    Observe,
    Create { size_bytes: u64, contents: Contents },
    Attach,
    Connect { peer: usize, port: u16, secret: u64 },
    ReplaceSecret,
    ResumeResync,
    Disconnect,
    BeginGeneration,
    MarkAllBlocks,
    Flush,
    SavePosition { epoch: u64, transferred_kib: u64 },
    Position,
    CompareColdBlock,
    ReadBlock(usize),
    Resume,
    Promote(Promotion),
    Format,
    Mount,
    Unmount,
    HasSpace,
    Grow { size_bytes: u64 },
    MatchPrimarySize { size_bytes: u64 },
    Demote,
    Release,
    Detach,
    Remove,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Reply {
    Done,
    Saved(Arc<SavedState>),
    Device(Option<Observation>),
    Position(MirrorPosition),
    Differs(bool),
    Block(u16),
}

/// A device's state in `/proc/drbd` and the mount table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Observation {
    pub(crate) attachment: u32,
    pub(crate) is_primary: bool,
    pub(crate) is_suspended: bool,
    pub(crate) connection: MirrorConnection,
    pub(crate) disk: MirrorDisk,
    pub(crate) peer_disk: MirrorDisk,
    pub(crate) is_sync_source: bool,
    pub(crate) size_bytes: u64,
    pub(crate) transferred_kib: u64,
    pub(crate) is_mounted: bool,
}

impl Call {
    /// Returns whether the call changes nothing.
    pub(crate) fn is_query(&self) -> bool {
        use Call::{HasSpace, Load, Observe, Position, ReadBlock};
        matches!(self, Load | Observe | Position | ReadBlock(_) | HasSpace)
    }

    /// Returns whether the call waits for the device's I/O.
    pub(crate) fn needs_io(&self) -> bool {
        matches!(self, Self::Promote(_) | Self::Mount | Self::Unmount | Self::Demote)
    }

    fn needs_disk(&self) -> bool {
        use Call::{
            Attach, Create, Flush, Grow, HasSpace, Position, ReadBlock, Save, SavePosition,
        };
        let has_file = matches!(self, Save(_) | SavePosition { .. } | Position | ReadBlock(_));
        has_file || matches!(self, Create { .. } | Attach | Flush | HasSpace | Grow { .. })
    }
}

fn ensure(condition: bool, error: &'static str) -> Outcome<()> {
    if condition { Ok(()) } else { Err(error) }
}

impl<const N: usize> Resource<N> {
    pub(crate) fn observe(&self, host: usize) -> Option<Observation> {
        let Replica { storage, device, .. } = &self.replicas[host];
        (device.attachment != 0).then(|| Observation {
            attachment: device.attachment,
            is_primary: device.is_primary,
            is_suspended: device.is_suspended,
            connection: device.connection,
            disk: device.disk,
            peer_disk: device.peer_disk,
            is_sync_source: device.is_sync_source,
            size_bytes: if device.is_primary { storage.device_bytes } else { storage.size_bytes },
            transferred_kib: u64::from(device.traffic) * BLOCK_KIB,
            is_mounted: device.is_mounted,
        })
    }

    pub(crate) fn position(&self, host: usize) -> MirrorPosition {
        let Storage { generations, position, .. } = self.replicas[host].storage;
        MirrorPosition {
            generation: generations.current.into(),
            base_generation: generations.bitmap.into(),
            epoch: position.epoch,
            transferred_kib: u64::from(position.traffic) * BLOCK_KIB,
        }
    }

    /// Returns the result of `call`, or `None` if the call has to change something.
    pub(crate) fn query(&self, host: usize, call: &Call) -> Option<Outcome> {
        let Replica { storage, saved, .. } = &self.replicas[host];
        Some(Ok(match call {
            _ if call.needs_disk() && storage.has_failed => return Some(Err("I/O error")),
            Call::Load => Reply::Saved(saved.clone()),
            Call::Observe => Reply::Device(self.observe(host)),
            Call::Position => Reply::Position(self.position(host)),
            Call::ReadBlock(block) => Reply::Block(storage.blocks[*block]),
            Call::HasSpace => Reply::Done,
            _ => return None,
        }))
    }

    pub(crate) fn execute(&mut self, host: usize, call: &Call) -> Outcome {
        if let Some(outcome) = self.query(host, call) {
            return outcome;
        }

        let device = &mut self.replicas[host].device;
        device.has_container &= *call != Call::Unmount;
        ensure(!call.needs_io() || !device.is_blocked(), "the device does not respond")?;
        if *call == Call::CompareColdBlock {
            ensure(device.is_linked(), "the device is not connected")?;
            return self.compare_block(host, COLD_BLOCK).map(Reply::Differs).ok_or("I/O error");
        }
        self.change(host, call).map(|()| Reply::Done)
    }

    fn change(&mut self, host: usize, call: &Call) -> Outcome<()> {
        let Replica { storage, device, saved, peer: last_peer, .. } = &mut self.replicas[host];
        let is_standalone = device.connection == MirrorConnection::Standalone;
        match *call {
            Call::Save(ref state) => saved.clone_from(state),
            Call::SavePosition { epoch, transferred_kib } => {
                let traffic = (transferred_kib / BLOCK_KIB) as u16;
                storage.position = Position { epoch, traffic };
            }
            Call::Create { size_bytes, contents } => self.create(host, size_bytes, contents)?,
            Call::Attach => self.attach(host)?,
            Call::Connect { peer, port, secret } => {
                ensure(is_standalone, "the device is not standalone")?;
                *last_peer = peer;
                (device.port, device.secret) = (port, Some(secret));
                device.connection = MirrorConnection::Connecting;
                device.is_resync_paused = true;
                device.traffic = 0;
            }
            Call::ReplaceSecret => device.secret = None,
            Call::ResumeResync => device.is_resync_paused = false,
            Call::Disconnect if device.attachment != 0 => {
                self.close(host, MirrorConnection::Standalone);
            }
            Call::BeginGeneration => {
                let is_alone = device.has_disk() && is_standalone && !device.is_suspended;
                ensure(is_alone, "the device does not run alone")?;
                let uuid = self.new_generation(host);
                self.replicas[host].storage.generations.rotate(uuid);
            }
            Call::MarkAllBlocks => {
                let is_alone = device.has_disk() && device.is_primary && is_standalone;
                ensure(is_alone, "the device is not a standalone primary")?;
                storage.bitmap = ALL_BLOCKS;
                // DRBD takes an inconsistent peer for a fenced one.
                device.peer_disk = MirrorDisk::Inconsistent;
                self.resume(host);
            }
            Call::Flush => storage.flush(),
            Call::Resume => self.resume(host),
            Call::Promote(promotion) => self.promote(host, promotion)?,
            Call::Format => {
                ensure(device.is_primary && device.has_disk(), "the device is not writable")?;
                storage.format();
            }
            Call::Mount => {
                ensure(device.is_primary && device.has_data(), "the device is not writable")?;
                ensure(self.visible_blocks(host)[COLD_BLOCK] != 0, "there is no filesystem")?;
                self.replicas[host].device.is_mounted = true;
            }
            Call::Unmount => device.is_mounted = false,
            Call::Grow { size_bytes } => {
                ensure(!device.is_connected(), "the device is connected")?;
                storage.size_bytes = storage.size_bytes.max(size_bytes);
                if device.is_primary {
                    storage.device_bytes = storage.size_bytes;
                }
            }
            Call::MatchPrimarySize { size_bytes } if storage.device_bytes < size_bytes => {
                ensure(device.has_disk() && is_standalone, "the device cannot be resized")?;
                storage.device_bytes = storage.size_bytes.min(size_bytes);
            }
            Call::Demote => device.is_primary = false,
            Call::Release if device.attachment != 0 => self.release(host),
            Call::Detach => self.replicas[host].detach(),
            Call::Remove => *device = Device::default(),
            _ => {}
        }
        Ok(())
    }

    fn create(&mut self, host: usize, size_bytes: u64, contents: Contents) -> Outcome<()> {
        ensure(self.replicas[host].device.attachment == 0, "the storage is in use")?;
        let mut others = self.replicas.each_ref().map(|replica| replica.storage.blocks);
        let own = std::mem::take(&mut others[host]);
        self.ledger.check_overwrite(host, &own, &others);

        let storage = &mut self.replicas[host].storage;
        *storage = Storage { size_bytes, device_bytes: size_bytes, ..Storage::default() };
        if contents == Contents::Zeros {
            storage.generations = Generations::day_zero();
            storage.is_consistent = true;
        }
        Ok(())
    }

    fn attach(&mut self, host: usize) -> Outcome<()> {
        let Replica { storage, device, .. } = &mut self.replicas[host];
        ensure(device.attachment == 0, "the device exists")?;
        ensure(storage.size_bytes != 0, "the storage is missing")?;
        let (disk, peer_disk) = match (storage.is_consistent, storage.is_peer_outdated) {
            (false, _) => (MirrorDisk::Inconsistent, MirrorDisk::Unspecified),
            (true, false) => (MirrorDisk::Consistent, MirrorDisk::Unspecified),
            (true, true) => (MirrorDisk::UpToDate, MirrorDisk::Outdated),
        };

        self.attachments[host] += 1;
        let attachment = self.attachments[host] * N as u32 + host as u32;
        let connection = MirrorConnection::Standalone;
        *device = Device { attachment, disk, peer_disk, connection, ..Device::default() };
        Ok(())
    }

    fn resume(&mut self, host: usize) {
        let device = &mut self.replicas[host].device;
        if std::mem::take(&mut device.is_suspended) && device.has_disk() {
            self.diverge(host);
        }
    }

    fn promote(&mut self, host: usize, promotion: Promotion) -> Outcome<()> {
        let is_peer_primary = self.replicas[self.peer(host)].device.is_primary;
        let Replica { storage, device, .. } = &mut self.replicas[host];
        let is_connected = device.is_connected();
        if is_connected {
            ensure(!is_peer_primary, "the peer is primary")?;
            ensure(device.has_data(), "no disk is up to date")?;
        } else {
            let is_allowed = match promotion {
                Promotion::Connected => device.has_data() && device.is_peer_outdated(),
                Promotion::Alone => storage.is_consistent,
                Promotion::Forced => true,
            };
            ensure(is_allowed && device.has_disk(), "the disk is not up to date")?;
            device.disk = MirrorDisk::UpToDate;
            storage.is_consistent = true;
        }

        device.is_primary = true;
        if !is_connected || device.peer_disk == MirrorDisk::Diskless {
            self.diverge(host);
        }
        self.ledger.last_intact.take_if(|intact| *intact == host);
        Ok(())
    }

    /// Gives up the primary role and the connection. Blocked writes fail, which costs the disk.
    fn release(&mut self, host: usize) {
        let replica = &mut self.replicas[host];
        if replica.device.is_primary && replica.device.is_blocked() {
            replica.detach();
        }

        let device = &mut replica.device;
        device.pending = None;
        (device.has_container, device.is_mounted) = (false, false);
        (device.is_primary, device.is_suspended) = (false, false);
        self.close(host, MirrorConnection::Standalone);
    }
}

//! The [`Driver`] for the DRBD model. The kernels and containers keep running between its calls,
//! and any fault may begin there, including the agent's death.

use std::fmt::Display;
use std::net::Ipv4Addr;
use std::time::Duration;

use shoal_mirror::{Contents, Driver, Link, Promotion, SavedState};
use shoal_proto::v1::{
    MirrorConnection, MirrorDisk, MirrorPosition, MirrorReport, MirrorVerificationReport,
};

use super::generations::Generations;
use super::storage::{Position, Storage};
use super::{Device, Replica, Resource};
use crate::sim::mirrors::HOSTS;
use crate::sim::mirrors::ledger::{ALL_BLOCKS, COLD_BLOCK};
use crate::sim::mirrors::world::{Check, Fault, World};

/// Shortest time between two saved positions of one epoch.
const POSITION_INTERVAL: Duration = Duration::from_secs(1);

type Outcome<T = ()> = Result<T, &'static str>;

pub(crate) struct FakeDriver<'a> {
    host: usize,
    resource: &'a mut Resource,
    world: &'a mut World,
}

pub(crate) fn overlay_address(host: usize) -> Ipv4Addr {
    Ipv4Addr::from([169, 254, 192, 1 + host as u8])
}

fn ensure(condition: bool, error: &'static str) -> Outcome {
    if condition { Ok(()) } else { Err(error) }
}

impl Resource {
    pub(crate) fn driver<'a>(&'a mut self, host: usize, world: &'a mut World) -> FakeDriver<'a> {
        FakeDriver { host, resource: self, world }
    }
}

impl FakeDriver<'_> {
    /// Fails once the agent is dead or blocked, so that the rest of the reconciliation has no effect.
    fn ensure_alive(&self) -> Outcome {
        ensure(self.world.can_reconcile(self.host), "the agent is dead or blocked")
    }

    fn ensure_disk(&self) -> Outcome {
        ensure(!self.world.has(self.host, Fault::DiskFailure), "I/O error")
    }

    fn ensure_space(&self) -> Outcome {
        self.ensure_disk()?;
        ensure(!self.world.has(self.host, Fault::FullDisk), "no space left on device")
    }

    /// Lets everything else run, so that the caller's last observation may be outdated.
    fn interleave(&mut self) -> Outcome {
        self.ensure_alive()?;
        if self.world.rng.chance(self.world.interruption_rate) {
            let (peer, duration) = (self.replica().device.peer, self.world.random_duration());
            match self.world.rng.below(3) {
                0 => self.world.inject(self.host, Fault::AgentCrash, duration),
                1 => self.world.inject_random(self.host),
                _ => self.world.inject_random(peer),
            }
        }
        self.resource.step(self.world);
        self.ensure_alive()
    }

    fn begin(&mut self, call: impl Display) -> Outcome {
        self.interleave()?;
        self.world.log(format_args!("{}: host-{} calls {call}", self.resource.name, self.host));
        Ok(())
    }

    fn replica(&mut self) -> &mut Replica {
        &mut self.resource.replicas[self.host]
    }

    fn end_suspension(&mut self) {
        if self.replica().device.suspended_at.take().is_some() {
            self.replica().device.has_event = true;
            self.resource.abandon_peer(self.host, self.world);
        }
    }

    /// Fails where the real driver would give up waiting for blocked I/O.
    fn ensure_responsive(&self) -> Outcome {
        let device = &self.resource.replicas[self.host].device;
        ensure(device.suspended_at.is_none(), "the device is suspended")?;
        ensure(self.resource.is_responsive(self.host, self.world), "the peer does not respond")
    }
}

impl Driver for FakeDriver<'_> {
    type Error = &'static str;

    fn load(&mut self) -> Outcome<SavedState> {
        self.ensure_alive()?;
        // On half of the hosts, the page cache hides a failed disk.
        if self.host < HOSTS / 2 {
            self.ensure_disk()?;
        }
        Ok(self.replica().saved.clone())
    }

    fn save(&mut self, state: &SavedState) -> Outcome {
        self.ensure_disk()?;
        self.interleave()?;
        self.ensure_disk()?;
        self.replica().saved.clone_from(state);
        Ok(())
    }

    fn observe(&mut self) -> Outcome<Option<MirrorReport>> {
        self.ensure_alive()?;
        let Replica { storage, device, .. } = &self.resource.replicas[self.host];
        Ok((device.attachment != 0).then(|| MirrorReport {
            attachment_id: device.attachment.to_string(),
            primary: device.is_primary,
            suspended: device.suspended_at.is_some(),
            connection: device.connection.into(),
            disk: device.disk.into(),
            peer_disk: device.peer_disk.into(),
            resync_percent: device.is_sync_source.then_some(50),
            size_bytes: if device.is_primary { storage.device_bytes } else { storage.size_bytes },
            transferred_kib: device.transferred_kib,
            mounted: device.is_mounted,
            ..MirrorReport::default()
        }))
    }

    fn create(&mut self, size_bytes: u64, contents: Contents) -> Outcome {
        self.begin(format_args!("create {contents:?}"))?;
        ensure(self.replica().device.attachment == 0, "the storage is in use")?;
        self.ensure_disk()?;
        self.replica().storage = Storage::default();
        self.ensure_space()?;
        let storage = &mut self.replica().storage;
        (storage.size_bytes, storage.device_bytes) = (size_bytes, size_bytes);
        if contents == Contents::Zeros {
            (storage.generations, storage.is_consistent) = (Generations::day_zero(), true);
        }
        Ok(())
    }

    fn attach(&mut self) -> Outcome {
        self.ensure_disk()?;
        self.begin("attach")?;
        let is_constant = self.world.defeated == Some(Check::Attachment);
        let attachment = if is_constant { 1 } else { 1 + self.world.rng.below(1 << 30) };
        let Replica { storage, device, .. } = self.replica();
        ensure(device.attachment == 0, "the device exists")?;
        ensure(storage.size_bytes != 0, "the storage is missing")?;
        let (disk, peer_disk) = match (storage.is_consistent, storage.is_peer_outdated) {
            (false, _) => (MirrorDisk::Inconsistent, MirrorDisk::Unspecified),
            (true, false) => (MirrorDisk::Consistent, MirrorDisk::Unspecified),
            (true, true) => (MirrorDisk::UpToDate, MirrorDisk::Outdated),
        };
        *device = Device { attachment, disk, peer_disk, has_event: true, ..Device::default() };
        device.connection = MirrorConnection::Standalone;
        Ok(())
    }

    fn connect(&mut self, link: &Link<'_>) -> Outcome {
        self.begin("connect")?;
        let device = &mut self.replica().device;
        ensure(device.connection == MirrorConnection::Standalone, "the device is not standalone")?;
        let peer = (0..HOSTS).find(|host| overlay_address(*host) == link.peer.ip());
        device.peer = peer.ok_or("no route to the peer")?;
        device.credentials = (link.peer.port(), link.secret.to_owned());
        device.has_checksums = link.has_checksums;
        device.transferred_kib = 0;
        (device.connection, device.has_event) = (MirrorConnection::Connecting, true);
        Ok(())
    }

    fn disconnect(&mut self) -> Outcome {
        self.begin("disconnect")?;
        self.resource.close(self.host, MirrorConnection::Standalone, self.world);
        Ok(())
    }

    fn mark_all_blocks(&mut self) -> Outcome {
        self.begin("mark_all_blocks")?;
        let Replica { storage, device, .. } = self.replica();
        ensure(device.has_disk(), "the device has no disk")?;
        let is_standalone = device.connection == MirrorConnection::Standalone;
        ensure(device.is_primary && is_standalone, "the device is not a standalone primary")?;

        storage.bitmap = ALL_BLOCKS;
        device.peer_disk = MirrorDisk::Inconsistent;
        // DRBD takes an inconsistent peer for a fenced one.
        self.end_suspension();
        Ok(())
    }

    fn flush(&mut self) -> Outcome {
        self.begin("flush")?;
        self.ensure_disk()?;
        self.replica().storage.flush();
        Ok(())
    }

    fn save_position(&mut self, epoch: u64, transferred_kib: u64) -> Outcome {
        self.ensure_alive()?;
        self.ensure_disk()?;
        let (saved_at, storage) = (self.world.now, &mut self.replica().storage);
        let last = storage.position;
        let is_progress_due = transferred_kib != last.transferred_kib
            && saved_at >= last.saved_at + POSITION_INTERVAL;
        if epoch != last.epoch || is_progress_due {
            let newest_write = storage.newest_write();
            storage.position = Position { epoch, transferred_kib, saved_at, newest_write };
        }
        Ok(())
    }

    fn position(&mut self) -> Outcome<MirrorPosition> {
        self.ensure_alive()?;
        self.ensure_disk()?;
        let Storage { generations, position, .. } = self.replica().storage;
        Ok(MirrorPosition {
            generation: generations.current,
            base_generation: generations.bitmap,
            epoch: position.epoch,
            transferred_kib: position.transferred_kib,
            saved_at_seconds: position.saved_at.as_secs(),
        })
    }

    fn verify(&mut self, run: u32) -> Outcome<MirrorVerificationReport> {
        self.ensure_alive()?;
        let device = &self.replica().device;
        ensure(device.is_connected(), "the device is not connected")?;
        ensure(device.has_checksums, "the connection has no checksums")?;
        Ok(self.resource.scan(self.host, run, self.world))
    }

    fn recheck(&mut self, run: u32, blocks: &[u64]) -> Outcome<MirrorVerificationReport> {
        self.ensure_alive()?;
        self.ensure_disk()?;
        Ok(self.resource.recheck(self.host, run, blocks, self.world))
    }

    fn resume(&mut self) -> Outcome {
        self.begin("resume")?;
        self.end_suspension();
        Ok(())
    }

    fn promote(&mut self, promotion: Promotion) -> Outcome {
        self.begin(format_args!("promote {promotion:?}"))?;
        self.ensure_responsive()?;
        let peer = self.replica().device.peer;
        let is_peer_primary = self.resource.replicas[peer].device.is_primary;
        let Replica { storage, device, .. } = &mut self.resource.replicas[self.host];
        if device.is_connected() {
            ensure(!is_peer_primary, "the peer is primary")?;
            ensure(device.has_data(), "no disk is up to date")?;
        } else {
            let is_allowed = match promotion {
                Promotion::Connected => device.has_data() && device.is_peer_outdated(),
                Promotion::Alone => storage.is_consistent,
                Promotion::Forced => true,
            };
            ensure(is_allowed && device.has_disk(), "the disk is not up to date")?;
            (device.disk, storage.is_consistent) = (MirrorDisk::UpToDate, true);
            storage.generations.diverge(self.world.rng.next());
        }
        (device.is_primary, device.has_event) = (true, true);
        Ok(())
    }

    fn format(&mut self) -> Outcome {
        self.begin("format")?;
        let Replica { storage, device, .. } = self.replica();
        ensure(device.is_primary && device.has_disk(), "the device is not writable")?;
        storage.blocks.fill(0);
        storage.blocks[COLD_BLOCK] = 1;
        storage.bitmap |= 1 << COLD_BLOCK;
        storage.flush();
        Ok(())
    }

    fn mount(&mut self) -> Outcome {
        self.begin("mount")?;
        self.ensure_responsive()?;
        ensure(self.resource.visible_blocks(self.host)[COLD_BLOCK] != 0, "there is no filesystem")?;
        let device = &mut self.replica().device;
        ensure(device.is_primary && device.has_data(), "the device is not writable")?;
        device.is_mounted = true;
        Ok(())
    }

    fn repair_filesystem(&mut self) -> Outcome {
        self.begin("repair_filesystem")?;
        self.resource.stop_container(self.host);
        self.ensure_responsive()?;
        let device = &mut self.replica().device;
        (device.is_mounted, device.has_event) = (false, true);
        Ok(())
    }

    fn grow(&mut self, size_bytes: u64) -> Outcome {
        self.ensure_space()?;
        self.begin("grow")?;
        let Replica { storage, device, .. } = self.replica();
        ensure(!device.is_connected(), "the device is connected")?;
        storage.size_bytes = storage.size_bytes.max(size_bytes);
        if device.is_primary {
            storage.device_bytes = storage.size_bytes;
        }
        Ok(())
    }

    fn match_primary_size(&mut self, size_bytes: u64) -> Outcome {
        self.ensure_alive()?;
        if self.replica().storage.device_bytes >= size_bytes {
            return Ok(());
        }

        self.begin("match_primary_size")?;
        let Replica { storage, device, .. } = self.replica();
        ensure(device.has_disk() && !device.is_connected(), "the device cannot be resized")?;
        storage.device_bytes = storage.size_bytes.min(size_bytes);
        Ok(())
    }

    fn has_space(&mut self, _: u64) -> bool {
        self.ensure_space().is_ok()
    }

    fn demote(&mut self) -> Outcome {
        self.begin("demote")?;
        self.resource.stop_container(self.host);
        self.ensure_responsive()?;
        self.replica().device.is_mounted = false;
        self.interleave()?;
        self.ensure_responsive()?;
        let device = &mut self.replica().device;
        (device.is_primary, device.has_event) = (false, true);
        Ok(())
    }

    fn tear_down(&mut self) -> Outcome {
        if self.replica().device.attachment == 0 {
            return Ok(());
        }
        self.begin("tear_down")?;
        if self.replica().device.is_primary && self.ensure_responsive().is_ok() {
            self.demote()?;
        }
        self.resource.stop_container(self.host);
        self.resource.close(self.host, MirrorConnection::Standalone, self.world);
        self.replica().detach();
        self.interleave()?;
        self.replica().remove_device();
        Ok(())
    }
}

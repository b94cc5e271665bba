//! The [`Driver`] for the kernel's DRBD 8.4, on loop devices over preallocated files
//! (docs/internals/mirrors.md#the-drbd-driver).
//!
//! A thread that does I/O on a suspended device cannot be killed, so only child processes touch the
//! filesystem. Observing a device starts no process, and is cheap enough to poll.

mod command;
mod direct_io;
mod distribution;
mod error;
mod filesystem;
mod fsck;
mod host;
mod loop_device;
mod metadata;
mod next_kernel;
mod offline;
mod position;
mod recheck;
mod resource;
mod scan;
mod sector_file;
mod stall;
mod status;
mod storage;
mod upkeep;

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use shoal_proto::stable_hash;
use shoal_proto::v1::{MirrorPosition, MirrorReport, MirrorVerificationReport};

use crate::{Contents, Driver, Link, Promotion, SavedState};
pub use error::Error;
use error::at;
use filesystem::Filesystem;
pub use filesystem::{DRBD_MAJOR, data_dir, is_mounted, mount_point};
pub use host::missing_capability;
pub use next_kernel::NextKernel;
pub use position::create_position_file;
use position::{Position, PositionFile};
use recheck::Recheck;
use resource::Resource;
use scan::Scan;
use sector_file::SectorFile;
pub use stall::StallDetector;
pub use status::FILE as STATUS_FILE;
use storage::Storage;
use upkeep::Upkeep;

/// How long killed processes may take to release the filesystem.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const RELEASE_INTERVAL: Duration = Duration::from_millis(200);
/// A write can have one flush before its data and one after it.
const MAX_FLUSHES_PER_WRITE: usize = 2;

/// One copy of a mirror. Dropping it leaves the device as it is.
pub struct Drbd {
    dir: PathBuf,
    resource: Resource,
    storage: Storage,
    state: SectorFile<SavedState>,
    /// The size in bytes at which the copy was created, or to which it has completely grown.
    size: SectorFile<u64>,
    position: PositionFile,
    upkeep: Upkeep,
    scan: Option<Scan>,
    recheck: Option<Recheck>,
    /// Whether an attachment was refused before it began. See [`Self::describe_offline`].
    is_offline: bool,
    kill_users: Box<dyn FnMut() -> io::Result<()> + Send>,
}

impl Drbd {
    /// Returns the driver for the copy of the mirror `id` in `dir`, which need not exist yet.
    ///
    /// `kill_users` must send SIGKILL to every process that uses the filesystem, and must not wait
    /// for them to exit. Removing a suspended device completes some of its writes successfully, and
    /// no process may live to see that.
    pub fn new(
        dir: &Path,
        id: &str,
        kill_users: impl FnMut() -> io::Result<()> + Send + 'static,
    ) -> Self {
        Self {
            dir: dir.to_owned(),
            resource: Resource::new(dir, id),
            storage: Storage::new(dir),
            state: SectorFile::new(dir.join("state")),
            size: SectorFile::new(dir.join("size")),
            position: PositionFile::new(dir),
            upkeep: Upkeep::new(dir),
            scan: None,
            recheck: None,
            is_offline: false,
            kill_users: Box::new(kill_users),
        }
    }

    /// Returns whether the stored copy of a device that is down has a filesystem, and was not in the
    /// middle of a resync.
    #[must_use]
    pub fn is_consistent(&self) -> bool {
        self.storage.is_consistent()
    }

    /// Grows the mounted filesystem if an earlier attempt has failed, at most every few minutes. Call
    /// this regularly while the device is mounted and not suspended.
    pub fn retry_growth(&mut self) {
        if self.upkeep.is_growth_due()
            && let Ok(filesystem) = self.filesystem()
        {
            self.upkeep.grow(&filesystem);
        }
    }

    /// Makes the next resync of a serving primary include a block that its users never write. DRBD
    /// ends even a paused resync once they have overwritten all of its blocks.
    fn mark_idle_block(&mut self) -> Result<(), Error> {
        let device = self.resource.status()?.ok_or(Error::NoDevice)?;
        let can_write = device.primary && device.is_up_to_date() && !device.suspended;
        if !can_write || !is_mounted(&self.dir) {
            return Ok(());
        }

        let filesystem = self.filesystem()?;
        match filesystem.write_resync_marker() {
            // After an error the filesystem is read-only, so its users overwrite nothing.
            Err(Error::Command { .. }) if filesystem.has_errors() => Ok(()),
            // The filesystem became full before it had the file.
            Err(error @ Error::Command { .. }) => {
                tracing::warn!(device = filesystem.device(), %error, "the resync compares every block");
                self.resource.mark_all_blocks()
            }
            written => written,
        }
    }

    fn filesystem(&mut self) -> Result<Filesystem, Error> {
        Ok(Filesystem::new(&self.dir, self.resource.minor()?))
    }

    /// Attaches the disks under the attachment ID `id`. Cleans up after a failure.
    fn attach_as(&mut self, id: &str) -> Result<(), Error> {
        let attached = self.storage.open().and_then(|disks| self.resource.create(id, &disks));
        if attached.is_err() {
            // The next attempt also cleans up, and the caller needs the original error.
            let _ = self.tear_down();
        }
        attached
    }

    /// Unmounts the filesystem and takes the secondary role, as soon as the users have exited.
    fn unmount_and_demote(&mut self) -> Result<(), Error> {
        unmount(&self.filesystem()?, || self.resource.demote())
    }

    /// Demotes a primary even if it is suspended, which costs it its disk and its connection.
    fn force_demotion(&mut self) -> Result<(), Error> {
        let Some(device) = self.resource.status()?.filter(|device| device.primary) else {
            return Ok(());
        };
        match self.demote() {
            Err(Error::Suspended) => {
                self.abandon_writes()?;
                self.unmount_and_demote()
            }
            Err(error) if !device.is_attached() => {
                // The standby cannot take over from a failed disk while it is connected.
                self.resource.disconnect()?;
                Err(error)
            }
            result => result,
        }
    }

    /// Unblocks the users of a suspended device without letting further writes reach either disk.
    fn abandon_writes(&mut self) -> Result<(), Error> {
        self.resource.disconnect()?;
        if self.resource.status()?.is_some_and(|device| device.is_attached()) {
            self.ensure_disk_is_idle()?;
            self.resource.force_detach()?;
        }
        self.resource.resume()
    }

    /// Fails unless the disk has completed all requests of the suspended device.
    fn ensure_disk_is_idle(&mut self) -> Result<(), Error> {
        if status::activity(self.resource.minor()?)?.local_requests == 0 {
            return Ok(());
        }

        // DRBD's count includes writes that it holds back until it resumes, so check the loop
        // devices instead. Their count may omit flushes, so also wait for each flush that a write
        // can have.
        let devices = loop_device::find(&self.dir)?;
        for _ in 0..MAX_FLUSHES_PER_WRITE {
            std::thread::sleep(RELEASE_INTERVAL);
            if loop_device::requests(&devices).in_flight > 0 {
                return Err(Error::DiskBusy);
            }
            devices.iter().try_for_each(|device| loop_device::await_flushes(device))?;
        }
        Ok(())
    }
}

/// Unmounts the filesystem as soon as its users have exited. `finish` must fail while another mount
/// namespace still has it.
fn unmount(
    filesystem: &Filesystem,
    mut finish: impl FnMut() -> Result<(), Error>,
) -> Result<(), Error> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        let result = filesystem.unmount().and_then(|()| {
            finish().or_else(|_| {
                filesystem.unmount_in_other_namespaces()?;
                finish()
            })
        });
        match result {
            Err(Error::Command { .. }) if Instant::now() < deadline => {
                std::thread::sleep(RELEASE_INTERVAL);
            }
            Err(cause @ Error::Command { .. }) => {
                return Err(Error::InUse { device: filesystem.device(), cause: cause.into() });
            }
            result => return result,
        }
    }
}

impl Driver for Drbd {
    type Error = Error;

    fn load(&mut self) -> Result<SavedState, Error> {
        self.state.read()
    }

    fn save(&mut self, state: &SavedState) -> Result<(), Error> {
        self.storage.create_dir()?;
        self.state.write(state)
    }

    fn observe(&mut self) -> Result<Option<MirrorReport>, Error> {
        let Some(mut report) = self.resource.status()? else { return Ok(None) };
        // A verification is only meaningful while both copies are in sync.
        if !report.is_up_to_date() || !report.has_current_peer() {
            self.scan = None;
            self.recheck = None;
        }

        // Ignore a read error: the report is needed most when the host's disk has failed.
        report.size_bytes = self.size.read().unwrap_or_default();
        if report.primary {
            let filesystem = self.filesystem()?;
            report.mounted = is_mounted(&self.dir);
            report.filesystem_problem = self.upkeep.problem(&filesystem);
            // A former standby may have more storage than the device uses.
            report.size_bytes = report.size_bytes.min(status::size_bytes(self.resource.minor()?)?);
        }
        Ok(Some(report))
    }

    fn create(&mut self, size_bytes: u64, contents: Contents) -> Result<(), Error> {
        host::load_module()?;
        self.storage.create(size_bytes, contents)?;
        self.position.reset()?;
        self.size.write(&size_bytes)
    }

    fn attach(&mut self) -> Result<(), Error> {
        self.prepare_attachment()?;
        self.attach_as(&resource::new_attachment_id()?)
    }

    fn connect(&mut self, link: &Link<'_>) -> Result<(), Error> {
        self.mark_idle_block()?;
        self.resource.connect(link)
    }

    fn forbid_reconnection(&mut self) -> Result<(), Error> {
        self.resource.forbid_reconnection()
    }

    fn disconnect(&mut self) -> Result<(), Error> {
        self.resource.disconnect()
    }

    fn begin_generation(&mut self) -> Result<(), Error> {
        self.resource.begin_generation()
    }

    fn mark_all_blocks(&mut self) -> Result<(), Error> {
        self.resource.mark_all_blocks()
    }

    fn flush(&mut self) -> Result<(), Error> {
        self.storage.flush()
    }

    fn save_position(&mut self, epoch: u64, transferred_kib: u64) -> Result<(), Error> {
        self.position.save(Position { epoch, transferred_kib }, Instant::now())
    }

    fn position(&mut self) -> Result<MirrorPosition, Error> {
        let Position { epoch, transferred_kib } = self.position.read()?;
        let path = self.storage.metadata();
        let (generation, base_generation) = metadata::generations(path).map_err(at(path))?;
        Ok(MirrorPosition { generation, base_generation, epoch, transferred_kib })
    }

    fn verify(&mut self, run: u32) -> Result<MirrorVerificationReport, Error> {
        let minor = self.resource.minor()?;
        let (activity, size_bytes) = (status::activity(minor)?, status::size_bytes(minor)?);
        // Discard the scan of another run.
        self.scan.take_if(|scan| scan.report().run != run);
        let scan = self.scan.get_or_insert_with(|| Scan::new(run));

        let start = || self.resource.start_verification();
        let marked_blocks = || metadata::marked_blocks(self.storage.metadata(), size_bytes).ok();
        scan.advance(&activity, Instant::now(), start, marked_blocks)?;
        Ok(scan.report().clone())
    }

    fn recheck(&mut self, run: u32, blocks: &[u64]) -> Result<MirrorVerificationReport, Error> {
        let device = self.resource.status()?.ok_or(Error::NoDevice)?;
        let (size_bytes, now) = (self.storage.size_bytes()?, Instant::now());
        // Discard the recheck of another run.
        self.recheck.take_if(|recheck| recheck.report().run != run);
        let recheck =
            self.recheck.get_or_insert_with(|| Recheck::new(run, blocks, size_bytes, now));

        let read = |block| direct_io::read_blocks(self.storage.data(), block, 1).ok();
        // Unique to this node, so that an unreadable block never matches the peer's.
        let unreadable_checksum = stable_hash(&device.attachment_id);
        recheck.advance(now, unreadable_checksum, |block| read(block).map(stable_hash));

        // Only the primary reports progress, and its scan has finished before a recheck.
        let percent = if device.primary { 100 } else { 0 };
        Ok(MirrorVerificationReport { percent, ..recheck.report().clone() })
    }

    fn resume(&mut self) -> Result<(), Error> {
        self.resource.resume()
    }

    fn promote(&mut self, promotion: Promotion) -> Result<(), Error> {
        self.resource.promote(promotion)
    }

    fn format(&mut self) -> Result<(), Error> {
        self.filesystem()?.format()
    }

    fn mount(&mut self) -> Result<(), Error> {
        let filesystem = self.filesystem()?;
        self.upkeep.mount(&filesystem, self.storage.data())
    }

    fn repair_filesystem(&mut self) -> Result<(), Error> {
        let filesystem = self.filesystem()?;
        if filesystem.is_in_use() {
            (self.kill_users)().map_err(Error::Kill)?;
            unmount(&filesystem, || filesystem.ensure_unused())?;
        }
        self.upkeep.repair(&filesystem)
    }

    fn has_space(&mut self, extra_bytes: u64) -> bool {
        self.storage.has_space(extra_bytes).unwrap_or(false)
    }

    fn grow(&mut self, size_bytes: u64) -> Result<(), Error> {
        let is_primary = self.resource.status()?.is_some_and(|device| device.primary);
        self.storage.grow(size_bytes)?;
        self.resource.resize(is_primary)?;
        // A filesystem that is not mounted now grows at its next mount.
        if is_primary && is_mounted(&self.dir) {
            let filesystem = self.filesystem()?;
            self.upkeep.grow(&filesystem);
        }
        self.size.write(&size_bytes)
    }

    fn match_primary_size(&mut self, size_bytes: u64) -> Result<(), Error> {
        if status::size_bytes(self.resource.minor()?)? >= size_bytes {
            return Ok(());
        }
        // The storage is smaller only if the record was restored. The handshake then decides.
        if self.size.read()? < size_bytes {
            return Ok(());
        }

        // DRBD refuses `resize --assume-clean` once it has tried to reconnect, as every excluded
        // standby has. The disk loses no write in these steps, so it keeps its attachment ID.
        let device = self.resource.status()?.filter(MirrorReport::is_attached);
        let id = device.ok_or(Error::NoDevice)?.attachment_id;
        self.tear_down()?;
        self.storage.set_device_size(size_bytes)?;
        self.attach_as(&id)
    }

    fn demote(&mut self) -> Result<(), Error> {
        self.upkeep.reset();
        (self.kill_users)().map_err(Error::Kill)?;
        self.unmount_and_demote()
    }

    fn release(&mut self) -> Result<(), Error> {
        self.resource.disconnect()?;
        self.force_demotion()?;

        // The loop devices would keep a failed disk's filesystem from being unmounted.
        let is_attached = self.resource.status()?.is_some_and(|device| device.is_attached());
        if is_attached { Ok(()) } else { self.storage.close() }
    }

    fn tear_down(&mut self) -> Result<(), Error> {
        self.force_demotion()?;
        self.resource.remove()?;
        self.storage.close()
    }
}

//! Makes a device follow its record. These rules keep acknowledged writes safe:
//!
//! - A node saves an epoch before it acts on it, and ignores older records.
//! - A primary resumes or starts without an up-to-date peer only if the record is standalone.
//! - A primary that has requested an exclusion does not connect before it is granted. The request
//!   therefore stays true however late it commits.
//! - A copy connects only with an attachment that the record names. DRBD's handshake would trust the
//!   metadata of a disk that has lost writes or was restored from a snapshot.
//! - A standby flushes its disk before it reports the end of a resync.

mod primary;
mod standby;

use shoal_proto::stable_hash;
use shoal_proto::v1::{
    MirrorConnection, MirrorDisk, MirrorPosition, MirrorReport, MirrorState,
    MirrorVerificationReport,
};

use crate::{Assignment, Contents, Driver, SavedState};

/// Number of attempts to connect after which the connection is reported as refused.
const MAX_ATTEMPTS: u8 = 4;
/// Granularity of the reported resync progress, in percent. Each change is a Raft write.
const PROGRESS_STEP: u32 = 5;

#[derive(Debug, thiserror::Error)]
enum Error<E> {
    #[error("{0}")]
    Driver(E),
    #[error("the node's copy is missing")]
    Missing,
    #[error("the node's copy is outdated or damaged")]
    Unusable,
    #[error("the node's disk has gone back to an earlier state, as after restoring a snapshot")]
    Reverted,
    #[error("there is no encrypted path to the other node")]
    NoPath,
}

impl<E> From<E> for Error<E> {
    fn from(error: E) -> Self {
        Self::Driver(error)
    }
}

type Outcome<D> = Result<(), Error<<D as Driver>::Error>>;

/// Makes the device follow `assignment` as far as possible, and returns the report for the leader.
///
/// Call this whenever the record or the device changes, and again after a report with an error.
/// While the device is connected, also call it at least once per second.
pub fn reconcile<D: Driver>(assignment: &Assignment<'_>, driver: &mut D) -> MirrorReport {
    // No record has epoch 0, so the leader draws no conclusions from this report.
    run(assignment, driver)
        .unwrap_or_else(|error| MirrorReport { error: error.to_string(), ..Default::default() })
}

fn run<D: Driver>(assignment: &Assignment<'_>, driver: &mut D) -> Result<MirrorReport, D::Error> {
    let mut replica = Replica {
        assignment,
        driver,
        saved: SavedState::default(),
        exists: false,
        device: MirrorReport::default(),
        verification: None,
    };
    replica.refresh()?;

    let outcome = replica.follow();
    if outcome.is_err() {
        replica.refresh()?;
    }
    Ok(replica.into_report(&outcome))
}

fn is_usable(device: &MirrorReport) -> bool {
    matches!(device.disk(), MirrorDisk::Consistent | MirrorDisk::UpToDate)
}

/// This node's copy during one reconciliation.
struct Replica<'a, D> {
    assignment: &'a Assignment<'a>,
    driver: &'a mut D,
    saved: SavedState,
    /// Whether the kernel has the device.
    exists: bool,
    device: MirrorReport,
    verification: Option<MirrorVerificationReport>,
}

impl<D: Driver> Replica<'_, D> {
    /// Saves the record's epoch, and then takes the role that the record gives this node.
    fn follow(&mut self) -> Outcome<D> {
        let node_id = self.assignment.node_id;
        if let Err(error) = self.enter_epoch() {
            // The host's disk has failed. Dropping the connection lets the other copy take over.
            if !self.device.is_attached() {
                self.tear_down()?;
            }
            return Err(error);
        }

        if self.must_ignore_record() {
            Ok(())
        } else if self.assignment.standby_id() == Some(node_id) {
            self.stand_by()
        } else if self.assignment.is_primary() {
            self.serve()
        } else {
            self.tear_down()
        }
    }

    /// Returns whether the record was restored from a backup, or is older than the saved epoch.
    fn must_ignore_record(&self) -> bool {
        let mirror = self.assignment.mirror;
        mirror.restored || mirror.epoch < self.saved.epoch
    }

    /// Loads the saved state, and saves the record's epoch unless the record must be ignored.
    fn enter_epoch(&mut self) -> Outcome<D> {
        let assignment = self.assignment;
        self.saved = self.driver.load()?;
        if self.must_ignore_record() {
            return Ok(());
        }
        self.save(|saved| saved.follow(assignment))
    }

    fn into_report(mut self, outcome: &Outcome<D>) -> MirrorReport {
        let growable_bytes = self.growable_bytes();
        let position = self.interrupted_position();
        let Self { assignment, saved, device, verification, .. } = self;
        let is_restored = assignment.mirror.restored;

        MirrorReport {
            epoch: saved.epoch,
            error: outcome.as_ref().err().map(ToString::to_string).unwrap_or_default(),
            requests_exclusion: saved.requests_exclusion && is_usable(&device),
            refused: saved.attempts >= MAX_ATTEMPTS,
            roles: (is_restored && outcome.is_ok()).then(|| saved.roles()),
            resync_percent: device.resync_percent.map(|percent| percent - percent % PROGRESS_STEP),
            size_bytes: if is_restored { saved.size_bytes } else { device.size_bytes },
            growable_bytes,
            seal: saved.seal,
            reverted: saved.reverted,
            position,
            // The count of a live connection would change the report with every write.
            transferred_kib: if device.is_connected() { 0 } else { device.transferred_kib },
            disk_failure_epoch: saved.disk_failure_epoch,
            filesystem_repair: saved.filesystem_repair,
            verification,
            ..device
        }
    }

    /// Answers a request for growth: with the wanted size if it fits, or else with the present size.
    fn growable_bytes(&mut self) -> u64 {
        let Assignment { mirror, wanted_bytes, .. } = *self.assignment;
        match wanted_bytes.saturating_sub(mirror.size_bytes) {
            0 => 0,
            extra_bytes if self.driver.has_space(extra_bytes) => wanted_bytes,
            _ => mirror.size_bytes,
        }
    }

    /// Returns the copy's position if the leader may have to choose between the copies.
    fn interrupted_position(&mut self) -> Option<MirrorPosition> {
        let (mirror, device) = (self.assignment.mirror, &self.device);
        let is_paired = mirror.checks_copies && mirror.state() != MirrorState::Standalone;
        let is_idle = device.is_attached() && !device.primary && !device.is_connected();
        // Without a position, the leader waits.
        if is_paired && is_idle { self.driver.position().ok() } else { None }
    }

    fn create(&mut self, contents: Contents) -> Outcome<D> {
        let (mirror, is_primary) = (self.assignment.mirror, self.assignment.is_primary());
        self.tear_down()?;
        self.driver.create(mirror.size_bytes, contents)?;
        self.save(|saved| {
            saved.generation = Some(mirror.standby_count);
            saved.needs_format = is_primary;
            saved.reverted = false;
        })
    }

    /// Attaches the disk. Always creates a new device, so that no device is primary across a period
    /// without its disk.
    fn attach(&mut self) -> Outcome<D> {
        if self.device.is_attached() {
            return Ok(());
        }

        // The device exists but has lost its disk.
        let has_disk_failed = self.device.primary || (self.exists && !self.assignment.is_primary());
        self.tear_down()?;
        if has_disk_failed {
            self.save(|saved| saved.disk_failure_epoch = saved.epoch)?;
        }

        if self.saved.generation.is_none() {
            return Err(Error::Missing);
        }
        self.act(D::attach)?;
        if self.device.is_attached() { Ok(()) } else { Err(Error::Unusable) }
    }

    /// Returns whether the disk was attached again since the record named the attachment `recorded`,
    /// so that it may have lost writes. A device that is already connected is left alone.
    fn is_unproven(&self, recorded: &str) -> bool {
        self.assignment.mirror.checks_copies
            && self.device.attachment_id != recorded
            && !self.device.is_connected()
    }

    /// Starts connecting to the peer, unless the device is already doing so with the same
    /// parameters.
    fn connect(&mut self) -> Outcome<D> {
        if self.device.is_connected() {
            return self.save(|saved| saved.attempts = 0);
        }

        let Some(link) = self.assignment.link() else { return Err(Error::NoPath) };
        let parameters =
            format!("{} {} {} {}", link.local, link.peer, link.secret, link.has_checksums);
        let digest = stable_hash(parameters);
        if self.device.connection() == MirrorConnection::Connecting && self.saved.link == digest {
            return Ok(());
        }

        self.disconnect()?;
        self.save(|saved| saved.link = digest)?;
        self.act(|driver| driver.connect(&link))?;
        self.save(|saved| saved.attempts = MAX_ATTEMPTS.min(saved.attempts + 1))
    }

    fn disconnect(&mut self) -> Outcome<D> {
        let is_needed = self.exists && self.device.connection() != MirrorConnection::Standalone;
        if is_needed { self.act(D::disconnect) } else { Ok(()) }
    }

    /// Does the work of a copy that is in sync with its peer: it saves its position, and takes part
    /// in a running verification.
    fn stay_in_sync(&mut self) -> Outcome<D> {
        let mirror = self.assignment.mirror;
        let is_in_sync = self.device.is_up_to_date() && self.device.has_current_peer();
        if !mirror.checks_copies || !is_in_sync {
            return Ok(());
        }
        self.driver.save_position(mirror.epoch, self.device.transferred_kib)?;

        let Some(verification) = self.assignment.running_verification() else { return Ok(()) };
        if !verification.suspect_blocks.is_empty() {
            let progress = self.driver.recheck(verification.run, &verification.suspect_blocks)?;
            self.verification = Some(progress);
        } else if self.device.primary {
            self.verification = Some(self.driver.verify(verification.run)?);
        }
        Ok(())
    }

    fn grow(&mut self) -> Outcome<D> {
        let size = self.assignment.mirror.size_bytes;
        if self.device.size_bytes < size { self.act(|driver| driver.grow(size)) } else { Ok(()) }
    }

    fn tear_down(&mut self) -> Outcome<D> {
        if self.exists { self.act(D::tear_down) } else { Ok(()) }
    }

    /// Changes the device and observes the result.
    fn act(&mut self, action: impl FnOnce(&mut D) -> Result<(), D::Error>) -> Outcome<D> {
        action(self.driver)?;
        Ok(self.refresh()?)
    }

    fn refresh(&mut self) -> Result<(), D::Error> {
        let observed = self.driver.observe()?;
        self.exists = observed.is_some();
        self.device = observed.unwrap_or_default();
        Ok(())
    }

    /// Changes the saved state, and writes it to disk if it differs.
    fn save(&mut self, change: impl FnOnce(&mut SavedState)) -> Outcome<D> {
        let mut new = self.saved.clone();
        change(&mut new);
        if new != self.saved {
            self.driver.save(&new)?;
            self.saved = new;
        }
        Ok(())
    }
}

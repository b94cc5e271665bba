//! Makes a device follow its record. These rules keep acknowledged writes safe:
//!
//! - A node saves an epoch before it acts on it, and ignores older records.
//! - A primary resumes or starts without an up-to-date peer only if the record is standalone.
//! - A primary that has requested an exclusion does not connect before it is granted. The request
//!   therefore stays true however late it commits.
//! - The copies connect once for each resync, and only with the attachments that the record names.
//!   DRBD's handshake would trust the metadata of a disk that has missed writes.
//! - A node saves a note of a disk failure before it removes the device that shows it.
//! - A standby flushes its disk before it reports the end of a resync.
//! - A copy stays disconnected while the leader chooses, so its position is final.

mod primary;
mod standby;

use shoal_proto::v1::{MirrorConnection, MirrorPosition, MirrorReport, MirrorVerificationReport};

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
    #[error("the node has an outdated record of the volume")]
    OutdatedRecord,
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
            let is_in_use = self.device.primary || !self.is_disconnected();
            if self.has_lost_disk() && is_in_use {
                self.act(D::release)?;
            }
            return Err(error);
        }

        if self.assignment.mirror.restored {
            Ok(())
        } else if self.must_ignore_record() {
            // Without an error, the report would confirm the steps of the saved epoch.
            Err(Error::OutdatedRecord)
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

    fn has_lost_disk(&self) -> bool {
        self.exists && !self.device.is_attached()
    }

    fn is_disconnected(&self) -> bool {
        !self.exists || self.device.connection() == MirrorConnection::Standalone
    }

    /// Loads the saved state. Unless the record must be ignored, saves its epoch, and a note if the
    /// disk has failed.
    fn enter_epoch(&mut self) -> Outcome<D> {
        let assignment = self.assignment;
        self.saved = self.driver.load()?;
        if self.must_ignore_record() {
            return Ok(());
        }

        let has_lost_disk = self.has_lost_disk();
        self.save(|saved| {
            saved.follow(assignment);
            if has_lost_disk {
                saved.note_disk_failure();
            }
        })
    }

    fn into_report(mut self, outcome: &Outcome<D>) -> MirrorReport {
        let growable_bytes = self.growable_bytes();
        let position = self.idle_position();
        let requests_exclusion = self.saved.requests_exclusion && self.has_every_write();
        let Self { assignment, saved, device, verification, .. } = self;
        let is_restored = assignment.mirror.restored;

        MirrorReport {
            epoch: saved.epoch,
            error: outcome.as_ref().err().map(ToString::to_string).unwrap_or_default(),
            requests_exclusion,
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
            detached: saved.detached,
            missing: matches!(outcome, Err(Error::Missing)),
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

    /// Returns the position of a copy that no write can reach.
    fn idle_position(&mut self) -> Option<MirrorPosition> {
        let is_idle = self.device.is_attached() && !self.device.primary && self.is_disconnected();
        // Without a position, the leader waits.
        if is_idle { self.driver.position().ok() } else { None }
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

        if self.has_lost_disk() {
            self.save(SavedState::note_disk_failure)?;
            self.tear_down()?;
        }
        if self.saved.generation.is_none() {
            return Err(Error::Missing);
        }
        self.act(D::attach)?;
        if self.device.is_attached() { Ok(()) } else { Err(Error::Unusable) }
    }

    /// Returns whether the copy has already had the one connection of its resync.
    fn has_connected(&self) -> bool {
        self.saved.paired_generation.is_some()
    }

    /// Starts connecting to the peer, unless the device is already doing so.
    fn connect(&mut self) -> Outcome<D> {
        if !self.is_disconnected() {
            return Ok(());
        }

        let Some(link) = self.assignment.link() else { return Err(Error::NoPath) };
        self.save(|saved| saved.is_apart = false)?;
        self.act(|driver| driver.connect(&link))?;
        self.save(|saved| saved.attempts = MAX_ATTEMPTS.min(saved.attempts + 1))
    }

    /// Makes the present connection the last, for this agent and for the kernel.
    fn keep_connection(&mut self) -> Outcome<D> {
        if !self.has_connected() {
            let generation = self.driver.position()?.generation;
            self.save(|saved| {
                saved.paired_generation = Some(generation);
                saved.attempts = 0;
            })?;
        }
        Ok(self.driver.forbid_reconnection()?)
    }

    fn disconnect(&mut self) -> Outcome<D> {
        if self.is_disconnected() { Ok(()) } else { self.act(D::disconnect) }
    }

    /// Does the work of a copy that is in sync with its peer: it saves its position, and takes part
    /// in a running verification.
    fn stay_in_sync(&mut self) -> Outcome<D> {
        let mirror = self.assignment.mirror;
        let is_in_sync = self.device.is_up_to_date() && self.device.has_current_peer();
        if !is_in_sync {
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

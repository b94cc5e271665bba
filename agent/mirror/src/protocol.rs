//! Makes a device follow its record. Three rules keep acknowledged writes safe:
//!
//! - A node saves an epoch before it acts on it, and ignores older records.
//! - A primary resumes or starts without an up-to-date peer only if the record is standalone.
//! - A primary that has requested an exclusion does not connect before it is granted. The request
//!   therefore stays true however late it commits.

use shoal_proto::stable_hash;
use shoal_proto::v1::{MirrorConnection, MirrorDisk, MirrorReport, MirrorState};

use crate::{Assignment, Contents, Driver, Promotion, SavedState};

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
pub fn reconcile<D: Driver>(assignment: &Assignment<'_>, driver: &mut D) -> MirrorReport {
    // No record has epoch 0, so the leader draws no conclusions from this report.
    run(assignment, driver)
        .unwrap_or_else(|error| MirrorReport { error: error.to_string(), ..Default::default() })
}

fn run<D: Driver>(assignment: &Assignment<'_>, driver: &mut D) -> Result<MirrorReport, D::Error> {
    let observed = driver.observe()?;
    let (exists, device) = (observed.is_some(), observed.unwrap_or_default());
    let saved = SavedState::default();
    let mut replica = Replica { assignment, driver, saved, exists, device };
    let outcome = replica.follow();
    if outcome.is_err() {
        replica.refresh()?;
    }
    let Replica { saved, device, driver, .. } = replica;
    let extra_bytes = assignment.wanted_bytes.saturating_sub(assignment.mirror.size_bytes);
    let can_grow = extra_bytes > 0 && driver.has_space(extra_bytes);
    Ok(MirrorReport {
        growable_bytes: if can_grow { assignment.wanted_bytes } else { 0 },
        epoch: saved.epoch,
        error: outcome.as_ref().err().map(ToString::to_string).unwrap_or_default(),
        requests_exclusion: saved.requests_exclusion && is_usable(&device),
        refused: saved.attempts >= MAX_ATTEMPTS,
        roles: (assignment.mirror.restored && outcome.is_ok()).then(|| saved.roles()),
        resync_percent: device.resync_percent.map(|percent| percent - percent % PROGRESS_STEP),
        size_bytes: if assignment.mirror.restored { saved.size_bytes } else { device.size_bytes },
        ..device
    })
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
}

impl<D: Driver> Replica<'_, D> {
    fn follow(&mut self) -> Outcome<D> {
        let Assignment { mirror, node_id, .. } = *self.assignment;
        if let Err(error) = self.enter_epoch() {
            // The host's disk has failed. Dropping the connection lets the other copy take over.
            if !self.device.is_attached() {
                self.tear_down()?;
            }
            return Err(error);
        }
        if mirror.restored || mirror.epoch < self.saved.epoch {
            Ok(())
        } else if self.assignment.standby_id() == Some(node_id) {
            self.stand_by()
        } else if !self.assignment.is_primary() {
            self.tear_down()
        } else if mirror.state() == MirrorState::Standalone {
            self.serve_alone()
        } else {
            self.serve_paired()
        }
    }

    fn enter_epoch(&mut self) -> Outcome<D> {
        let assignment = self.assignment;
        self.saved = self.driver.load()?;
        if assignment.mirror.restored || assignment.mirror.epoch < self.saved.epoch {
            return Ok(());
        }
        self.save(|saved| saved.follow(assignment))
    }

    fn serve_alone(&mut self) -> Outcome<D> {
        let Assignment { mirror, may_create, .. } = *self.assignment;
        if self.saved.generation.is_none() && may_create {
            self.create(Contents::Zeros)?;
        }
        self.disconnect()?;
        self.attach()?;
        if !self.device.primary {
            let promotion = match is_usable(&self.device) {
                true => Promotion::Alone,
                false if mirror.forced => Promotion::Forced,
                false => return Err(Error::Unusable),
            };
            self.act(|driver| driver.promote(promotion))?;
        }
        if self.device.suspended {
            self.act(D::resume)?;
        }
        if self.saved.needs_format && may_create {
            self.driver.format()?;
            self.save(|saved| saved.needs_format = false)?;
        }
        self.mount()?;
        self.grow()
    }

    fn serve_paired(&mut self) -> Outcome<D> {
        let mirror = self.assignment.mirror;
        // A primary whose disk has failed uses the standby's disk until the roles are exchanged.
        if !(self.device.has_current_peer() && (self.device.primary || mirror.demoting)) {
            self.attach()?;
        }
        if self.has_every_write() && self.needs_exclusion() {
            self.disconnect()?;
            // The disk may have failed while the standby still accepted writes.
            if self.device.is_up_to_date() {
                self.save(|saved| saved.requests_exclusion = true)?;
            }
            return Ok(());
        }
        if self.saved.requests_exclusion || mirror.state() == MirrorState::FailingOver {
            return self.disconnect();
        }
        self.connect()?;
        if mirror.demoting {
            return if self.device.primary { self.act(D::demote) } else { Ok(()) };
        }
        // DRBD does not suspend a primary that loses its peer during a resync, although the peer may
        // already consider itself up to date.
        if !self.device.primary && self.device.is_up_to_date() && self.device.has_current_peer() {
            self.act(|driver| driver.promote(Promotion::Connected))?;
        }
        self.mount()
    }

    /// Returns whether the primary's copy is known to have every acknowledged write. The disk state
    /// does not prove that, because a disk may have missed writes while it was detached.
    fn has_every_write(&self) -> bool {
        let (device, recorded) = (&self.device, &self.assignment.mirror.primary_attachment_id);
        let is_recorded = !recorded.is_empty() && device.attachment_id == *recorded;
        let is_sync_source =
            device.is_connected() && device.peer_disk() == MirrorDisk::Inconsistent;
        device.is_up_to_date() && (device.primary || is_recorded || is_sync_source)
    }

    fn needs_exclusion(&self) -> bool {
        let (device, mirror) = (&self.device, self.assignment.mirror);
        match mirror.state() {
            _ if mirror.excluding || device.suspended => true,
            MirrorState::FailingOver => true,
            MirrorState::Syncing if device.primary => device.peer_disk() == MirrorDisk::Diskless,
            _ => !device.has_current_peer(),
        }
    }

    fn stand_by(&mut self) -> Outcome<D> {
        let mirror = self.assignment.mirror;
        if self.device.primary {
            self.tear_down()?;
        }
        if self.saved.generation != Some(mirror.standby_count) {
            // In other states, the primary would take an empty peer as proof that it lacks nothing.
            if mirror.state() != MirrorState::Standalone {
                return Err(Error::Missing);
            }
            let is_first = mirror.standby.as_ref().is_some_and(|standby| standby.first);
            self.create(if is_first { Contents::Zeros } else { Contents::Unknown })?;
        }
        self.attach()?;
        match mirror.state() {
            MirrorState::Syncing | MirrorState::Protected | MirrorState::Switching => {
                self.connect()
            }
            MirrorState::FailingOver | MirrorState::Unspecified => self.disconnect(),
            MirrorState::Standalone => self.disconnect().and_then(|()| self.grow()),
        }
    }

    fn create(&mut self, contents: Contents) -> Outcome<D> {
        let (mirror, is_primary) = (self.assignment.mirror, self.assignment.is_primary());
        self.tear_down()?;
        self.driver.create(mirror.size_bytes, contents)?;
        self.save(|saved| {
            (saved.generation, saved.needs_format) = (Some(mirror.standby_count), is_primary);
        })
    }

    /// Attaches the disk, always to a new device: a primary's disk has thus never been away.
    fn attach(&mut self) -> Outcome<D> {
        if self.device.is_attached() {
            return Ok(());
        }
        self.tear_down()?;
        if self.saved.generation.is_none() {
            return Err(Error::Missing);
        }
        self.act(D::attach)?;
        if self.device.is_attached() { Ok(()) } else { Err(Error::Unusable) }
    }

    fn connect(&mut self) -> Outcome<D> {
        if self.device.is_connected() {
            return self.save(|saved| saved.attempts = 0);
        }
        let Some(link) = self.assignment.link() else { return Err(Error::NoPath) };
        let digest = stable_hash(format!("{} {} {}", link.local, link.peer, link.secret));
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

    fn mount(&mut self) -> Outcome<D> {
        let is_needed = self.device.primary && !self.device.mounted && !self.device.suspended;
        if is_needed { self.act(D::mount) } else { Ok(()) }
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
        (self.exists, self.device) = (observed.is_some(), observed.unwrap_or_default());
        Ok(())
    }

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

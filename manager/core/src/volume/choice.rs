//! Decides which copy of a mirror has every acknowledged write, once the copies have been separated
//! (docs/internals/mirrors.md#choosing-a-copy).
//!
//! [`choose`] reads only a record and the reports from its epoch. A node that has sent such a report
//! neither connects nor serves before the next epoch, so the result holds however late it commits.

use std::cmp::Ordering;
use std::fmt;

use shoal_proto::ByteSize;
use shoal_proto::v1::{
    MirrorConnection, MirrorDisk, MirrorPosition, MirrorReport, MirrorStandby, MirrorState,
    NodeState, VolumeMirror,
};

use super::difference;
use super::offline::is_offline;
use crate::store::{Store, Volume};

/// The copy that continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    Primary,
    Standby,
    /// Both copies are complete, unless the one with less saved traffic was restored from a
    /// snapshot. The value compares the standby's traffic with the primary's.
    Either(Ordering),
    /// A report or a disk is missing.
    Wait,
    /// Only an operator can choose. A flaw in one copy also puts the other copy in doubt.
    Ask {
        primary: Option<Flaw>,
        standby: Option<Flaw>,
    },
}

/// Why a copy may lack acknowledged writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flaw {
    Missing,
    WentBack,
    Incomplete,
    DiskFailed,
    Interrupted,
    Superseded,
    Behind { kib: u64 },
    Differs,
    Unverified,
    Offline,
}

/// Displays a predicate for "the copy on NODE".
impl fmt::Display for Flaw {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Missing => "is missing",
            Self::WentBack => "has gone back to an earlier state, as after restoring a snapshot",
            Self::Incomplete => "may lack parts of its last resync",
            Self::DiskFailed => "may have missed writes when its disk failed",
            Self::Interrupted => "was interrupted, and may lack the last writes",
            Self::Superseded => "may lack writes that the other copy took alone",
            Self::Behind { kib } => {
                let size = ByteSize(kib.saturating_mul(1024));
                return write!(formatter, "has seen {size} fewer writes than the other copy");
            }
            Self::Differs => "differed in the last verification",
            Self::Unverified => "has never been verified",
            Self::Offline => "cannot run without DRBD",
        })
    }
}

impl Volume {
    /// Returns the copy that continues, if the volume's copies are separated for that choice.
    pub(crate) fn choice(&self, store: &Store) -> Option<Choice> {
        let mirror = self.mirror.as_ref()?;
        if mirror.state() != MirrorState::FailingOver || mirror.restored {
            return None;
        }

        let nodes = [self.node, self.standby()];
        let [primary, standby] = nodes.map(|id| self.mirror_report(store, id));
        let is_primary_behind = is_primary_behind(mirror, primary, standby);
        let [primary, standby] = nodes.map(|id| {
            let is_ready = store.node(id?)?.status.state() == NodeState::Ready;
            self.mirror_report(store, id).filter(|report| is_ready && report.epoch == mirror.epoch)
        });
        Some(choose(mirror, primary, standby, is_primary_behind))
    }
}

/// Chooses between separated copies.
fn choose(
    mirror: &VolumeMirror,
    primary: Option<&MirrorReport>,
    standby: Option<&MirrorReport>,
    is_primary_behind: bool,
) -> Choice {
    // A copy that has kept its attachment and its disk has missed no write.
    if !is_primary_behind && primary.is_some_and(|report| report.requests_exclusion) {
        return Choice::Primary;
    }
    if standby.is_some_and(|report| can_take_over(mirror, report)) {
        return Choice::Standby;
    }

    let Some(((primary, standby), record)) = primary.zip(standby).zip(mirror.standby.as_ref())
    else {
        return Choice::Wait;
    };
    if primary.missing || standby.missing {
        let flaw = |report: &MirrorReport| report.missing.then_some(Flaw::Missing);
        return Choice::Ask { primary: flaw(primary), standby: flaw(standby) };
    }

    match (primary.position, standby.position) {
        (_, Some(_)) if is_primary_behind => {
            Choice::Ask { primary: Some(Flaw::WentBack), standby: doubt(mirror) }
        }
        (Some(primary_position), Some(standby_position)) => Evidence {
            mirror,
            record,
            primary: Candidate { report: primary, position: primary_position },
            standby: Candidate { report: standby, position: standby_position },
        }
        .choose(),
        _ => Choice::Wait,
    }
}

/// A copy whose disk is attached, and which no write can reach.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    report: &'a MirrorReport,
    position: MirrorPosition,
}

impl Candidate<'_> {
    fn is_consistent(&self) -> bool {
        matches!(self.report.disk(), MirrorDisk::Consistent | MirrorDisk::UpToDate)
    }
}

/// The record and the reports of two idle copies.
struct Evidence<'a> {
    mirror: &'a VolumeMirror,
    record: &'a MirrorStandby,
    primary: Candidate<'a>,
    standby: Candidate<'a>,
}

impl Evidence<'_> {
    fn choose(&self) -> Choice {
        // A restored disk has also lost the notes and generations that speak against the other copy.
        let went_back = |copy| self.has_gone_back(copy).then_some(Flaw::WentBack);
        let (primary, standby) = (went_back(self.primary), went_back(self.standby));
        if primary.is_some() || (standby.is_some() && is_admitted(self.mirror)) {
            return Choice::Ask { primary, standby };
        }

        let lead = self.standby_lead();
        let behind = Some(Flaw::Behind { kib: lead.unsigned_abs() });
        match (self.primary_flaw(), standby.or_else(|| self.standby_flaw())) {
            (None, None) if !self.is_only_standby_offline() => Choice::Either(lead.cmp(&0)),
            (None, standby) if lead > 0 => {
                Choice::Ask { primary: behind, standby: standby.or(Some(Flaw::Offline)) }
            }
            (None, _) => Choice::Primary,
            (primary, None) if lead < 0 && !self.has_standby_kept_up() => {
                Choice::Ask { primary, standby: behind }
            }
            (_, None) => Choice::Standby,
            (primary, standby) => Choice::Ask { primary, standby },
        }
    }

    fn primary_flaw(&self) -> Option<Flaw> {
        // Even an inconsistent standby acknowledges the write under which the primary's disk fails.
        // A consistent copy of an earlier generation has taken no such write.
        let had_lost_standby = self.standby.is_consistent()
            && !self.is_same_generation()
            && !self.standby.report.reverted;

        if !self.primary.is_consistent() {
            Some(Flaw::Incomplete)
        } else if self.has_standby_continued() {
            Some(Flaw::Superseded)
        } else if self.primary.report.detached && !had_lost_standby {
            Some(Flaw::DiskFailed)
        } else if self.has_standby_kept_up() {
            // A disk failure just before a power cut leaves no trace on either node.
            Some(Flaw::Interrupted)
        } else {
            None
        }
    }

    fn standby_flaw(&self) -> Option<Flaw> {
        let is_flushed = self.has_mark(self.standby) || self.has_standby_kept_attachment();
        if !self.standby.is_consistent() || !is_flushed {
            Some(Flaw::Incomplete)
        } else if self.standby.report.detached {
            Some(Flaw::DiskFailed)
        } else if !self.were_in_sync() && !self.has_standby_continued() {
            Some(Flaw::Superseded)
        } else {
            doubt(self.mirror)
        }
    }

    fn has_gone_back(&self, copy: Candidate<'_>) -> bool {
        copy.report.reverted || (is_admitted(self.mirror) && !self.has_mark(copy))
    }

    /// Returns whether the copy has saved that it was flushed and in sync on the last connection.
    fn has_mark(&self, copy: Candidate<'_>) -> bool {
        copy.position.epoch >= self.record.synced_epoch
    }

    fn is_same_generation(&self) -> bool {
        self.primary.position.generation == self.standby.position.generation
    }

    /// Returns whether the primary had seen the end of the resync, so that the loss of the connection
    /// suspended it, and neither copy has begun a generation since.
    fn were_in_sync(&self) -> bool {
        let has_seen_end = is_admitted(self.mirror) || self.primary.position.base_generation == 0;
        has_seen_end && self.is_same_generation()
    }

    /// Returns whether the standby began a generation after the primary's disk had failed.
    fn has_standby_continued(&self) -> bool {
        let base = self.standby.position.base_generation;
        base != 0 && base == self.primary.position.generation
    }

    /// A standby that reports an error may have failed to flush its disk.
    fn has_standby_kept_attachment(&self) -> bool {
        is_recorded(self.mirror, self.standby.report) && self.standby.report.error.is_empty()
    }

    fn has_standby_kept_up(&self) -> bool {
        self.has_standby_kept_attachment() && self.standby.is_consistent() && self.were_in_sync()
    }

    fn is_only_standby_offline(&self) -> bool {
        is_offline(self.standby.report) && !is_offline(self.primary.report)
    }

    /// Returns by how many KiB the standby's saved traffic is ahead, or 0 if that means nothing.
    fn standby_lead(&self) -> i64 {
        if !self.were_in_sync() || !self.has_mark(self.primary) || !self.has_mark(self.standby) {
            return 0;
        }
        lead(self.standby.position.transferred_kib, self.primary.position.transferred_kib)
    }
}

/// Returns whether the standby has finished its resync, and has not been excluded since.
pub(crate) fn is_admitted(mirror: &VolumeMirror) -> bool {
    use MirrorState::{FailingOver, Protected, Switching};
    matches!(mirror.state(), Protected | FailingOver | Switching)
        && mirror.standby.as_ref().is_some_and(|standby| !standby.unproven)
}

/// Returns whether the standby's `report` is about the recorded attachment. Any other may have
/// missed writes, because the primary is not suspended when the standby's disk fails.
pub(crate) fn is_recorded(mirror: &VolumeMirror, report: &MirrorReport) -> bool {
    let recorded = mirror.standby.as_ref().map(|standby| &standby.attachment_id);
    !report.attachment_id.is_empty() && recorded == Some(&report.attachment_id)
}

/// Returns why the standby's blocks are in doubt although it has received every write.
pub(crate) fn doubt(mirror: &VolumeMirror) -> Option<Flaw> {
    if difference::differs(mirror) {
        let mut standby = mirror.standby.iter();
        let is_chosen = standby.any(|standby| standby.node_id == mirror.trusted_node_id);
        return (!is_chosen).then_some(Flaw::Differs);
    }
    difference::compared_at(mirror).is_none().then_some(Flaw::Unverified)
}

/// Returns whether the standby's `report` shows a copy with every acknowledged write.
pub(crate) fn is_promotable(mirror: &VolumeMirror, report: &MirrorReport) -> bool {
    is_admitted(mirror)
        && !mirror.restored
        && doubt(mirror).is_none()
        && report.is_up_to_date()
        && !report.stalled
        && is_recorded(mirror, report)
}

/// Returns whether a promotable standby has also given up its connection.
pub(crate) fn can_take_over(mirror: &VolumeMirror, report: &MirrorReport) -> bool {
    report.connection() == MirrorConnection::Standalone && is_promotable(mirror, report)
}

/// Returns the traffic that a primary which requests an exclusion remembers having had.
pub(crate) fn final_traffic(mirror: &VolumeMirror, primary: &MirrorReport) -> Option<u64> {
    // A device that was attached again counts from zero.
    let is_final = is_admitted(mirror) && primary.requests_exclusion && primary.primary;
    is_final.then_some(primary.transferred_kib)
}

/// Returns whether the standby has received more than the suspended primary remembers having sent.
/// That primary is a virtual machine that was restored from a snapshot, with its memory.
pub(crate) fn is_primary_behind(
    mirror: &VolumeMirror,
    primary: Option<&MirrorReport>,
    standby: Option<&MirrorReport>,
) -> bool {
    let Some(record) = &mirror.standby else { return false };
    // The record keeps this finding, because the standby's counter ends with its attachment.
    if mirror.state() == MirrorState::FailingOver && record.primary_kib.is_some() {
        return true;
    }

    let primary = primary.filter(|report| report.epoch >= record.synced_epoch);
    let counts = standby.zip(primary.and_then(|report| final_traffic(mirror, report)));
    counts.is_some_and(|(standby, kib)| received_beyond(mirror, standby, kib).is_some())
}

/// Returns by how many KiB the traffic of the standby's last connection exceeds `primary_kib`.
pub(crate) fn received_beyond(
    mirror: &VolumeMirror,
    standby: &MirrorReport,
    primary_kib: u64,
) -> Option<u64> {
    let synced_epoch = mirror.standby.as_ref()?.synced_epoch;
    // A node whose disk has failed may not know its epoch, and that attachment never connects again.
    let is_recent = standby.epoch >= synced_epoch || !standby.is_attached();
    let has_counter = is_recorded(mirror, standby) && is_recent;
    let standby_kib = if has_counter && !standby.is_connected() {
        standby.transferred_kib
    } else {
        standby.position.filter(|position| position.epoch >= synced_epoch)?.transferred_kib
    };
    u64::try_from(lead(standby_kib, primary_kib)).ok().filter(|kib| *kib > 0)
}

/// Returns by how many KiB one count of a connection's traffic is ahead of another.
fn lead(own_kib: u64, other_kib: u64) -> i64 {
    /// DRBD counts sectors in 32 bits.
    const WRAP_KIB: u64 = 1 << 31;
    // Either count may have wrapped, so choose the equivalent difference that is closest to 0.
    let shifted = own_kib.wrapping_sub(other_kib).wrapping_add(WRAP_KIB / 2) % WRAP_KIB;
    shifted as i64 - (WRAP_KIB / 2) as i64
}

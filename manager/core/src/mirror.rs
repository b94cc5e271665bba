//! The leader's half of the protocol for mirrored volumes (docs/internals/mirrors.md).
//!
//! A volume's record alone decides which copy may acknowledge writes without the other. Every
//! transition increments the record's epoch and rests only on reports from the previous epoch, so
//! that an exclusion and a promotion cannot both commit. `shoal-mirror` is the nodes' half.

mod control;
#[cfg(test)]
pub(crate) mod fixture;
mod gathering;
mod image_volumes;
mod pair;
mod placement;
mod ports;
mod replication;
mod request;
mod restored;
mod reunion;
mod status;
mod takeover;
mod timers;
mod transition;
mod verification;

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use shoal_proto::NodeId;
use shoal_proto::v1::{MirrorReport, MirrorRoles, MirrorState, MirrorVerificationReport};
use shoal_proto::volume::mirror::MAX_SUSPECT_BLOCKS;

pub use control::{Mirrors, advance};
pub(crate) use placement::{MIN_MANAGERS, failover_refusal, unprepared};
pub use placement::{obstacle, standby_refusal};
pub use request::{repair_filesystem, verify};
pub use status::status;
pub use timers::{Timer, Timers};
pub use transition::{begin_switch, request_filesystem_repair, set_standby};
pub use verification::request_verification;

use crate::store::text::{MAX_NAME_LEN, MAX_TEXT_LEN, truncate};
use crate::store::{Store, Volume};
use crate::volume::choice::Choice;
use crate::volume::device::MAX_EPOCH;
pub use crate::volume::device::{incapability, new_device};
pub use crate::volume::difference::{awaits_choice, trust};
use pair::Pair;

/// Returns whether the standby has every acknowledged write and its node could take over.
#[must_use]
pub fn is_protected(store: &Store, volume: &Volume) -> bool {
    Pair::new(store, volume).is_some_and(|pair| pair.is_protected())
}

/// Returns whether no copy is known to have every write, so that the volume's users wait until an
/// operator adopts one.
#[must_use]
pub fn awaits_adoption(store: &Store, volume: &Volume) -> bool {
    let is_lost = |pair: Pair<'_>| {
        pair.mirror.state() == MirrorState::Standalone
            && pair.primary.confirms(|report| report.reverted || report.missing)
    };
    matches!(volume.choice(store), Some(Choice::Ask { .. }))
        || Pair::new(store, volume).is_some_and(is_lost)
}

/// Returns whether the primary's copy may have damage that the standby's copy lacks: the copies
/// differ, or have not been compared recently.
#[must_use]
pub fn may_have_better_standby(store: &Store, volume: &Volume, now: SystemTime) -> bool {
    let Some(pair) = Pair::new(store, volume) else { return false };
    if pair.differs() {
        return !pair.trusts(pair.primary);
    }
    let is_paired = pair.mirror.state() == MirrorState::Protected;
    is_paired && !verification::is_recent(pair.mirror, now)
}

/// Returns whether the copies of a volume can exchange their roles now.
#[must_use]
pub fn can_switch(store: &Store, volume: &Volume) -> bool {
    Pair::new(store, volume).is_some_and(|pair| !pair.mirror.excluding && pair.is_replicating())
}

/// Keeps the reports about the mirrors of which `node` holds a copy, and limits their size.
pub(crate) fn sanitize(
    store: &Store,
    node: NodeId,
    reports: &BTreeMap<String, MirrorReport>,
) -> BTreeMap<String, MirrorReport> {
    let mut mirror_ids = BTreeSet::new();
    for volume in store.node_volumes(node) {
        let staged =
            volume.running_operation().and_then(|operation| operation.mirrors.get(&volume.name));
        mirror_ids.extend(volume.mirror.iter().chain(staged).map(|mirror| &mirror.id));
    }

    let omits_detached = store.node(node).is_some_and(|node| node.description.protocol == 11);
    let bounded = |report: &MirrorReport| MirrorReport {
        detached: report.detached || (omits_detached && replication::has_disk_just_failed(report)),
        attachment_id: truncate(&report.attachment_id, MAX_NAME_LEN),
        error: truncate(&report.error, MAX_TEXT_LEN),
        resync_percent: report.resync_percent.map(|percent| percent.min(100)),
        roles: report.roles.as_ref().map(|roles| MirrorRoles {
            epoch: roles.epoch.min(MAX_EPOCH),
            primary_id: truncate(&roles.primary_id, MAX_NAME_LEN),
            standby_id: truncate(&roles.standby_id, MAX_NAME_LEN),
            ..*roles
        }),
        filesystem_problem: truncate(&report.filesystem_problem, MAX_TEXT_LEN),
        verification: report.verification.as_ref().map(bounded_verification),
        ..*report
    };
    mirror_ids.into_iter().filter_map(|id| Some((id.clone(), bounded(reports.get(id)?)))).collect()
}

fn bounded_verification(report: &MirrorVerificationReport) -> MirrorVerificationReport {
    let checksums = report.checksums.iter().map(|(block, checksum)| (*block, *checksum));
    MirrorVerificationReport {
        percent: report.percent.min(100),
        suspect_blocks: report.suspect_blocks.iter().copied().take(MAX_SUSPECT_BLOCKS).collect(),
        checksums: checksums.take(MAX_SUSPECT_BLOCKS).collect(),
        ..*report
    }
}

#[cfg(test)]
mod tests;

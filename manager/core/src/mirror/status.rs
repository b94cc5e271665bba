//! Summarizes a volume's protection for operators.

mod integrity;

use std::sync::Arc;

use shoal_proto::ByteSize;
use shoal_proto::v1::VolumeProtection as Protection;
use shoal_proto::v1::{MirrorReport, MirrorState, MirrorStatus, NodeState, VolumeState};

use super::control::Group;
use super::gathering;
use super::pair::Pair;
use super::placement::{failover_refusal, obstacle, standby_refusal};
use super::ports::free_ports;
use crate::store::{Node, Store, Volume};
use crate::volume::device::{incapability, is_failing_over, wait_reason};
use crate::volume::node_names;

/// Maximum number of unsuitable nodes that a message explains.
const MAX_REFUSALS: usize = 3;

/// Describes the protection of a volume that has or asks for a mirror. The record need not be in
/// the store.
#[must_use]
pub fn status(store: &Store, volume: &Volume) -> Option<MirrorStatus> {
    if volume.mirror.is_none() && volume.mirror_bytes == 0 {
        return None;
    }
    let Some(pair) = Pair::new(store, volume).filter(|_| volume.state == VolumeState::Ready) else {
        let protection = Protection::Unprotected.into();
        let message = without_device(store, volume);
        return Some(MirrorStatus { protection, message, ..MirrorStatus::default() });
    };

    let (protection, message) = outage(store, &pair).unwrap_or_else(|| in_service(store, &pair));
    let resync_percent = pair.primary.last.and_then(|report| report.resync_percent);
    Some(MirrorStatus {
        protection: protection.into(),
        message: join([Some(message), growth(&pair)]),
        resync_percent: resync_percent.filter(|_| protection == Protection::Syncing),
        verification_percent: integrity::verification_percent(&pair),
        filesystem_problem: integrity::filesystem_problem(&pair).unwrap_or_default(),
    })
}

fn join(parts: impl IntoIterator<Item = Option<String>>) -> String {
    let parts: Vec<String> = parts.into_iter().flatten().filter(|part| !part.is_empty()).collect();
    parts.join("; ")
}

/// Describes what keeps the volume from growing to the size that it asks for.
fn growth(pair: &Pair<'_>) -> Option<String> {
    if pair.volume.mirror_bytes <= pair.mirror.size_bytes || !pair.primary.is_ready() {
        return None;
    }
    let size = ByteSize(pair.volume.mirror_bytes);
    let name = pair.node_without_space()?;
    Some(format!("growing to {size} needs more free disk space on {name}"))
}

/// Explains why a volume that asks for a mirror has no working device.
fn without_device(store: &Store, volume: &Volume) -> String {
    let name = &volume.node_name;
    if let Some(error) = Pair::new(store, volume).and_then(|pair| pair.primary.error()) {
        return format!("{name} cannot provide the device: {error}");
    }

    let missing = volume.node.and_then(|id| incapability(store.node(id)?));
    if let Some(missing) = missing {
        let also = obstacle(store).map(|reason| format!("; also, {reason}")).unwrap_or_default();
        return format!("{name} cannot hold a mirror: {missing}{also}");
    }

    obstacle(store).unwrap_or_else(|| match volume.state {
        VolumeState::Removed => "the volume was deleted".to_owned(),
        VolumeState::Ready => "the data is in a plain directory; deploy the stack again to \
            convert it, which stops its services briefly"
            .to_owned(),
        _ => "protection begins once the volume is in use".to_owned(),
    })
}

/// Describes a mirror that does not serve its users.
fn outage(store: &Store, pair: &Pair<'_>) -> Option<(Protection, String)> {
    let state = pair.mirror.state();
    let reason = wait_reason(store, pair.volume)?.to_string();

    // Without its agent, a connected primary still serves.
    let is_running = !pair.primary.is_ready() && pair.standby.seems(MirrorReport::is_connected);
    let is_starting = pair.primary.is_ready()
        && pair.primary.last.is_none_or(|report| {
            let can_serve =
                state == MirrorState::Standalone || report.primary || report.is_connected();
            report.error.is_empty() && !report.reverted && can_serve
        });

    let protection = match state {
        _ if pair.mirror.restored => Protection::Waiting,
        MirrorState::FailingOver if is_failing_over(store, pair.volume) => Protection::FailingOver,
        MirrorState::FailingOver => Protection::Waiting,
        _ if pair.is_stalled() => Protection::Waiting,
        MirrorState::Switching => Protection::Switching,
        _ if is_running || is_starting => return None,
        _ => Protection::Waiting,
    };
    Some((protection, reason))
}

/// Describes a mirror whose primary serves its users, or is about to.
fn in_service(store: &Store, pair: &Pair<'_>) -> (Protection, String) {
    let (protection, message) = match integrity::disk_problem(pair) {
        Some(problem) => (Protection::Degraded, problem),
        None => protection(store, pair),
    };
    let is_repairing = pair.mirror.filesystem_repair != 0;
    let repair = is_repairing.then(|| "the filesystem is being repaired".to_owned());
    (protection, join([Some(message), integrity::difference(store, pair), repair]))
}

/// Describes whether the standby could take over if the primary failed now.
fn protection(store: &Store, pair: &Pair<'_>) -> (Protection, String) {
    let members = Group::members(store, &Arc::new(pair.volume.clone()));
    if let Some(reason) = super::image_volumes::refusal(store, &members) {
        return (Protection::Unprotected, reason);
    }
    let Some(standby) = pair.standby.node else {
        let reason = obstacle(store).unwrap_or_else(|| without_standby(store, pair, &members));
        return (lacking_protection(pair), reason);
    };

    if !pair.is_protected() {
        return unusable_standby(store, pair, &members, standby);
    }
    if pair.primary.seems(|report| !report.is_attached()) {
        return (Protection::Degraded, format!("the disk of {} has failed", pair.volume.node_name));
    }
    if let Some(reason) = obstacle(store) {
        return (Protection::Unprotected, reason);
    }
    if let Some(unprotected) = unprotected_member(store, &members, standby) {
        return unprotected;
    }

    let refusal = failover_refusal(store, &members, standby).or_else(|| quorum_risk(store, pair));
    if let Some(refusal) = refusal {
        return (Protection::Degraded, refusal);
    }

    (Protection::Protected, reported_error(pair, "reports").unwrap_or_default())
}

/// Returns the state of a volume without a usable standby, which depends on whether it had one.
fn lacking_protection(pair: &Pair<'_>) -> Protection {
    let was_protected = pair.mirror.degraded_at.is_some()
        || pair.mirror.state() == MirrorState::Protected
        || pair.differs();
    if was_protected { Protection::Degraded } else { Protection::Unprotected }
}

/// Quotes the error of the standby or the primary after `verb`.
fn reported_error(pair: &Pair<'_>, verb: &str) -> Option<String> {
    let sides = [(pair.standby, pair.standby_name()), (pair.primary, &*pair.volume.node_name)];
    sides
        .into_iter()
        .find_map(|(side, name)| Some(format!("the copy on {name} {verb}: {}", side.error()?)))
}

/// Describes why the copy on `standby` could not take over.
fn unusable_standby(
    store: &Store,
    pair: &Pair<'_>,
    members: &[Arc<Volume>],
    standby: &Node,
) -> (Protection, String) {
    let mirror = pair.mirror;
    let name = pair.standby_name();
    let lacking = lacking_protection(pair);

    if !pair.standby.is_ready() {
        if let Some(other) = gathering::missing_part(&Group::new(store, members), standby) {
            let reason = format!("the standby {name} is down, and also has {other}; bring it back");
            return (lacking, reason);
        }
        let reason = format!(
            "the standby {name} is down; bring it back, or it is replaced after 30 minutes if \
             another node is suitable"
        );
        return (lacking, reason);
    }
    if let Some(error) = reported_error(pair, "has failed") {
        return (lacking, error);
    }

    let is_connected = pair.standby.seems(MirrorReport::is_connected);
    let is_resync_due = matches!(mirror.state(), MirrorState::Standalone | MirrorState::Syncing);
    let is_comparing = mirror.standby.as_ref().is_some_and(|standby| standby.comparing);

    if is_connected && !is_resync_due && pair.differs() {
        // The difference is described separately. A chosen standby must be able to take over.
        let is_chosen = pair.trusts(pair.standby);
        let refusal = failover_refusal(store, members, standby).filter(|_| is_chosen);
        (lacking, refusal.unwrap_or_default())
    } else if is_connected && !is_resync_due && pair.is_unverified() {
        let reason = format!(
            "the standby {name} may lack writes, and takes over only after its first verification"
        );
        (Protection::Syncing, reason)
    } else if !is_connected && pair.failures() > 0 {
        let reason = format!(
            "the resync to {name} failed and is retried; check its disk, and the network between \
             the nodes (\"ctl node check\")"
        );
        (lacking, reason)
    } else if !is_resync_due {
        (lacking, format!("the standby {name} lost its connection or its disk"))
    } else if !is_connected && lacking == Protection::Degraded {
        (lacking, mirror.reason.clone())
    } else if is_comparing {
        let reason = format!(
            "the standby {name} is catching up: every block is being compared, and there is no \
             usable second copy until that ends"
        );
        (Protection::Syncing, reason)
    } else {
        (Protection::Syncing, format!("the standby {name} is catching up"))
    }
}

/// Describes a volume of the group that `standby` could not take over.
fn unprotected_member(
    store: &Store,
    members: &[Arc<Volume>],
    standby: &Node,
) -> Option<(Protection, String)> {
    members.iter().find_map(|member| {
        let protection = match Pair::new(store, member) {
            Some(other) if other.is_stalled() => Protection::Degraded,
            Some(other) if other.is_protected() && member.standby() == Some(standby.id) => {
                return None;
            }
            Some(other) if other.mirror.state() == MirrorState::Syncing => Protection::Syncing,
            Some(other) if other.mirror.degraded_at.is_some() || other.differs() => {
                Protection::Degraded
            }
            _ => Protection::Unprotected,
        };
        Some((protection, format!("it is used together with {member}, which is not protected")))
    })
}

/// Describes the failed managers, if the quorum would be lost with the primary or the standby.
fn quorum_risk(store: &Store, pair: &Pair<'_>) -> Option<String> {
    let has_ready_manager = [pair.primary, pair.standby]
        .iter()
        .any(|side| side.node.is_some_and(|node| node.raft_id.is_some()) && side.is_ready());
    if !has_ready_manager {
        return None;
    }

    let managers = store.nodes().filter(|node| node.raft_id.is_some());
    let (failed, others): (Vec<_>, Vec<_>) = managers
        .partition(|node| node.status.state() == NodeState::Down && !node.is_shutting_down());
    // After one more failure, `others - 1` managers must still outnumber `failed + 1`.
    let is_at_risk = others.len() <= failed.len() + 2;
    is_at_risk.then(|| {
        let names = node_names(store, failed.iter().map(|node| node.id));
        format!("without {names}, the managers cannot lose another node and keep their quorum")
    })
}

/// Explains why the mirror has no standby.
fn without_standby(store: &Store, pair: &Pair<'_>, members: &[Arc<Volume>]) -> String {
    let mut refusals = Vec::new();
    let others = store.nodes().filter(|node| Some(node.id) != pair.volume.node);
    let (capable, incapable): (Vec<_>, Vec<_>) =
        others.partition(|node| incapability(node).is_none());
    for node in capable {
        let free_port = || free_ports(store, [pair.volume.node?, node.id]).next();
        let refusal = match standby_refusal(store, members, node) {
            Some(refusal) => refusal,
            None if free_port().is_none() => "has no free replication port".to_owned(),
            None => return "a standby is being chosen".to_owned(),
        };
        if refusals.len() < MAX_REFUSALS {
            refusals.push(format!("{} {refusal}", node.spec.name));
        }
    }

    if !incapable.is_empty() {
        let names = node_names(store, incapable.iter().map(|node| node.id));
        refusals.push(format!("{names} cannot hold a mirror (\"ctl node check\" shows why)"));
    }
    format!("no node can be the standby: {}", refusals.join("; "))
}

#[cfg(test)]
mod tests;

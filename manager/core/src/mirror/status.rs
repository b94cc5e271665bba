//! Summarizes a volume's protection for operators.

use std::sync::Arc;

use shoal_proto::ByteSize;
use shoal_proto::v1::VolumeProtection as Protection;
use shoal_proto::v1::{MirrorReport, MirrorState, MirrorStatus, NodeState, VolumeState};

use super::control::Group;
use super::pair::Pair;
use super::placement::{failover_refusal, obstacle, standby_refusal};
use super::ports::free_ports;
use crate::store::{Store, Volume};
use crate::volume::device::{incapability, wait_reason};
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
        let (protection, message) = (Protection::Unprotected.into(), without_device(store, volume));
        return Some(MirrorStatus { protection, message, ..MirrorStatus::default() });
    };
    let (protection, message) = outage(store, &pair).unwrap_or_else(|| protection(store, &pair));
    let is_growing = volume.mirror_bytes > pair.mirror.size_bytes && pair.primary.is_ready();
    let growth = pair.growth_blocker().filter(|_| is_growing).map(|node| {
        format!("growing to {} needs more free disk space on {node}", ByteSize(volume.mirror_bytes))
    });
    let parts: Vec<String> =
        [message].into_iter().chain(growth).filter(|one| !one.is_empty()).collect();
    let progress = pair.primary.last.and_then(|report| report.resync_percent);
    Some(MirrorStatus {
        protection: protection.into(),
        message: parts.join("; "),
        resync_percent: progress.filter(|_| protection == Protection::Syncing),
        ..MirrorStatus::default()
    })
}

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
    let (state, reason) = (pair.mirror.state(), wait_reason(store, pair.volume)?);
    // Without its agent, a connected primary still serves.
    let is_running = !pair.primary.is_ready() && pair.standby.seems(MirrorReport::is_connected);
    let is_starting = pair.primary.is_ready()
        && pair.primary.last.is_none_or(|report| {
            report.error.is_empty()
                && (state == MirrorState::Standalone || report.primary || report.is_connected())
        });
    let protection = match state {
        _ if pair.mirror.restored => Protection::Waiting,
        MirrorState::FailingOver => Protection::FailingOver,
        MirrorState::Switching => Protection::Switching,
        _ if is_running || is_starting => return None,
        _ => Protection::Waiting,
    };
    Some((protection, reason))
}

fn protection(store: &Store, pair: &Pair<'_>) -> (Protection, String) {
    let members = Group::members(store, &Arc::new(pair.volume.clone()));
    let (mirror, name) = (pair.mirror, pair.standby_name());
    let was_protected = mirror.degraded_at.is_some() || mirror.state() == MirrorState::Protected;
    let lacking = if was_protected { Protection::Degraded } else { Protection::Unprotected };
    if let Some(reason) = super::image_volumes::refusal(store, &members) {
        return (Protection::Unprotected, reason);
    }
    let Some(standby) = pair.standby.node else {
        return (
            lacking,
            obstacle(store).unwrap_or_else(|| without_standby(store, pair, &members)),
        );
    };
    if !pair.standby.is_ready() {
        return (
            lacking,
            format!(
                "the standby {name} is down; bring it back, or it is replaced after 30 minutes if \
                 another node is suitable"
            ),
        );
    }
    for (side, name) in [(pair.standby, name), (pair.primary, pair.volume.node_name.as_str())] {
        if let Some(error) = side.error().filter(|_| !pair.is_protected()) {
            return (lacking, format!("the copy on {name} has failed: {error}"));
        }
    }
    let is_connected = pair.standby.seems(MirrorReport::is_connected);
    match mirror.state() {
        _ if pair.is_protected() => {}
        _ if pair.failures() > 0 && !is_connected => {
            return (
                lacking,
                format!(
                    "the resync to {name} failed and is retried; check its disk, and the network \
                     between the nodes with \"ctl node check\""
                ),
            );
        }
        MirrorState::Standalone | MirrorState::Syncing if was_protected && !is_connected => {
            return (lacking, mirror.reason.clone());
        }
        MirrorState::Standalone | MirrorState::Syncing => {
            return (Protection::Syncing, format!("the standby {name} is catching up"));
        }
        _ => return (lacking, format!("the standby {name} lost its connection or its disk")),
    }
    if pair.primary.seems(|report| !report.is_attached()) {
        return (lacking, format!("the disk of {} has failed", pair.volume.node_name));
    }
    if let Some(reason) = obstacle(store) {
        return (Protection::Unprotected, reason);
    }
    for member in &members {
        let protection = match Pair::new(store, member) {
            Some(other) if other.is_protected() && member.standby() == Some(standby.id) => continue,
            Some(other) if other.mirror.state() == MirrorState::Syncing => Protection::Syncing,
            Some(other) if other.mirror.degraded_at.is_some() => Protection::Degraded,
            _ => Protection::Unprotected,
        };
        return (protection, format!("it is used together with {member}, which is not protected"));
    }
    let refusal = failover_refusal(store, &members, standby).or_else(|| quorum_risk(store, pair));
    match refusal {
        Some(refusal) => (Protection::Degraded, refusal),
        None => (Protection::Protected, String::new()),
    }
}

/// Describes the failed managers, if the quorum would be lost with the primary or the standby.
fn quorum_risk(store: &Store, pair: &Pair<'_>) -> Option<String> {
    [pair.primary, pair.standby]
        .iter()
        .find_map(|side| side.node?.raft_id.filter(|_| side.is_ready()))?;
    let managers = store.nodes().filter(|node| node.raft_id.is_some());
    let (failed, others): (Vec<_>, Vec<_>) = managers
        .partition(|node| node.status.state() == NodeState::Down && !node.is_shutting_down());
    (others.len() <= failed.len() + 2).then(|| {
        let names = node_names(store, failed.iter().map(|node| node.id));
        format!("without {names}, the managers cannot lose another node and keep their quorum")
    })
}

fn without_standby(store: &Store, pair: &Pair<'_>, members: &[Arc<Volume>]) -> String {
    let mut refusals = Vec::new();
    let others = store.nodes().filter(|node| Some(node.id) != pair.volume.node);
    let (capable, incapable): (Vec<_>, Vec<_>) =
        others.partition(|node| incapability(node).is_none());
    for node in capable {
        let has_port = || free_ports(store, [pair.volume.node?, node.id]).next();
        let refusal = match standby_refusal(store, members, node) {
            Some(refusal) => refusal,
            None if has_port().is_none() => "has no free replication port".to_owned(),
            None => return "a standby is being chosen".to_owned(),
        };
        if refusals.len() < MAX_REFUSALS {
            refusals.push(format!("{} {refusal}", node.spec.name));
        }
    }
    if !incapable.is_empty() {
        let names = node_names(store, incapable.iter().map(|node| node.id));
        refusals.push(format!("{names} cannot hold a mirror (see \"ctl node check\")"));
    }
    format!("no node can be the standby: {}", refusals.join("; "))
}

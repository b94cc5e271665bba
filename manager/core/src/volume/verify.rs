//! Accepts an operator's request to compare a mirror's copies, or to repair its filesystem.

use shoal_proto::Feature;
use shoal_proto::v1::{NodeState, VolumeState};

use super::VolumeError;
use crate::clock_random::Context;
use crate::store::{Changes, Node, Store, Volume};
use crate::upgrade::cluster_protocol;
use crate::{lookup, mirror};

/// Why a volume cannot be verified or repaired.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VerifyRefusal {
    /// The data is not on a replicated block device.
    #[error("it has no mirror; add x-shoal-mirror to the volume, and deploy its stack")]
    NoMirror,
    /// The device holds no data yet, or no longer.
    #[error("its mirror is not in use; see \"ctl volume ls --all-nodes\"")]
    NotInUse,
    /// The record comes from a backup, and the nodes have yet to confirm it.
    #[error("its current copy is unknown after the cluster restore; see \"ctl status\"")]
    Restored,
    /// A manager would drop the request.
    #[error("not all managers support that yet; run \"ctl cluster upgrade\"")]
    OldCluster,
    /// The named node would ignore the request.
    #[error("the agent on {0} is too old; run \"ctl cluster upgrade\"")]
    OldNode(String),
    /// There is only one copy.
    #[error("it has no standby to compare with; \"ctl status\" shows why")]
    NoStandby,
    /// The named node would stop the services whenever it returns.
    #[error("its primary {0} is down or was removed; see \"ctl status\"")]
    PrimaryDown(String),
}

/// Requests a verification of the volume that `text` names, and returns its record.
///
/// # Errors
///
/// Returns an error if the volume is unknown, or its copies cannot be compared.
pub fn verify(
    store: &Store,
    text: &str,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<Volume, VolumeError> {
    let mut volume = (**lookup::volume(store, text)?).clone();
    check_verification(store, &volume)
        .map_err(|reason| VolumeError::Unverifiable { name: volume.name.clone(), reason })?;

    mirror::request_verification(&mut volume);
    changes.update(context, volume.clone());
    Ok(volume)
}

/// Requests a repair of the filesystem of the volume that `text` names, and returns its record. A
/// protected volume is verified too, because a bad copy is a possible cause of the damage.
///
/// # Errors
///
/// Returns an error if the volume is unknown or busy, or its primary cannot do the repair.
pub fn repair_filesystem(
    store: &Store,
    text: &str,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<Volume, VolumeError> {
    let mut volume = (**lookup::volume(store, text)?).clone();
    check_repair(store, &volume)
        .map_err(|reason| VolumeError::Unrepairable { name: volume.name.clone(), reason })?;
    volume.idle(store)?;

    mirror::request_filesystem_repair(&mut volume, context.now);
    if mirror::is_protected(store, &volume) && check_verification(store, &volume).is_ok() {
        mirror::request_verification(&mut volume);
    }
    changes.update(context, volume.clone());
    Ok(volume)
}

fn check_verification(store: &Store, volume: &Volume) -> Result<(), VerifyRefusal> {
    check_mirror(store, volume)?;

    // The request also ends the ban on resyncs, which would apply to the next standby.
    let is_unreadable = volume.mirror.as_ref().is_some_and(|mirror| mirror.primary_unreadable);
    match volume.standby().and_then(|id| store.node(id)) {
        Some(standby) => check_protocol(standby),
        None if is_unreadable => Ok(()),
        None => Err(VerifyRefusal::NoStandby),
    }
}

fn check_repair(store: &Store, volume: &Volume) -> Result<(), VerifyRefusal> {
    check_mirror(store, volume)?;

    match volume.node.and_then(|id| store.node(id)) {
        Some(primary) if primary.status.state() == NodeState::Ready => Ok(()),
        _ => Err(VerifyRefusal::PrimaryDown(volume.node_name.clone())),
    }
}

/// Checks that the volume has a mirror, and that the managers and its primary know the requests.
fn check_mirror(store: &Store, volume: &Volume) -> Result<(), VerifyRefusal> {
    let mirror = volume.mirror.as_ref().ok_or(VerifyRefusal::NoMirror)?;
    if volume.state != VolumeState::Ready {
        return Err(VerifyRefusal::NotInUse);
    }
    if mirror.restored {
        return Err(VerifyRefusal::Restored);
    }

    if !Feature::MirrorChecks.is_in(cluster_protocol(store)) {
        return Err(VerifyRefusal::OldCluster);
    }
    volume.node.and_then(|id| store.node(id)).map_or(Ok(()), |primary| check_protocol(primary))
}

fn check_protocol(node: &Node) -> Result<(), VerifyRefusal> {
    match Feature::MirrorChecks.is_in(node.description.protocol) {
        true => Ok(()),
        false => Err(VerifyRefusal::OldNode(node.spec.name.clone())),
    }
}

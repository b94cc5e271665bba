//! The next steps for the alerts of mirrored volumes.

use shoal_proto::v1::{Remedy, RemedyKind};
use shoal_proto::{Advice, NodeId, advice};

use super::lost_data;
use crate::mirror::awaits_choice;
use crate::store::{Store, Volume};

/// Returns the next step for a mirrored volume that has no usable copy.
pub(in crate::alert) fn waiting(store: &Store, volume: &Volume) -> Advice {
    let (name, primary) = (&volume.name, &volume.node_name);
    let report = volume.mirror_report(store, volume.node);
    let is_removed = |id: NodeId| store.node(id).is_none();
    let is_repairing = volume.mirror.as_ref().is_some_and(|mirror| mirror.filesystem_repair != 0);

    let step = match (report, volume.standby()) {
        (Some(report), _) if report.stalled => format!(
            "Check the disk of {primary} and its kernel log. The services continue once the disk \
             responds."
        ),
        (Some(report), _) if report.primary && is_repairing => {
            "Wait for the repair of the filesystem, and follow it in the cluster's status (`ctl \
             status`)."
                .to_owned()
        }
        (Some(report), _) if !report.mounted && !report.filesystem_problem.is_empty() => {
            filesystem(volume)
        }
        (Some(report), None) if report.reverted => format!(
            "Restore a backup, or accept the old copy with `ctl volume adopt {name} --node NODE`."
        ),
        (_, Some(standby)) if is_removed(standby) => format!(
            "Make sure that the removed standby is off, then run `ctl volume adopt {name} --node \
             NODE` for {primary}, which loses any writes that it has missed."
        ),
        (_, Some(_)) => format!(
            "Bring both of its nodes back. If one is permanently lost, or the volume still waits, \
             choose a copy with `ctl volume adopt {name} --node NODE`, which loses the writes that \
             it has missed."
        ),
        (_, None) => {
            return advice!(
                "Bring its node back, or repair its disk. {replace}",
                replace = lost_data(store, volume)
            );
        }
    };
    step.into()
}

/// Returns the next step for a mirrored volume that runs without protection.
pub(in crate::alert) fn degraded(store: &Store, volume: &Volume) -> Advice {
    let (name, primary) = (&volume.name, &volume.node_name);
    let standby = volume.mirror_report(store, volume.standby());

    if volume.mirror.as_ref().is_some_and(|mirror| mirror.primary_unreadable) {
        advice!(
            "Check the disk of {primary}. Copy the files to another node with `{relocate}`, or try \
             the resync again with `{verify}`.",
            relocate = Remedy::move_volume(name),
            verify = RemedyKind::VerifyVolume.of(name)
        )
    } else if standby.is_some_and(|report| report.stalled) {
        "Check the standby's disk and its kernel log. Keep the primary's node running.".into()
    } else if awaits_choice(volume) {
        different(volume).into()
    } else {
        advice!(
            "Fix the cause, or add a node that can be the standby; see `{checks}`. Keep the \
             primary's node running.",
            checks = RemedyKind::NodeChecks.of("")
        )
    }
}

/// Returns the next step for copies that differ.
pub(in crate::alert) fn different(volume: &Volume) -> String {
    match awaits_choice(volume) {
        true => format!(
            "Back up the volume, and check its data and the disks of both nodes. Then choose the \
             right copy with `ctl volume adopt {} --node NODE`, which overwrites the differing \
             blocks of the other copy.",
            volume.name
        ),
        false => "Follow the repair in the cluster's status (`ctl status`), and look for disk \
             errors on both nodes."
            .to_owned(),
    }
}

/// Returns the next step for copies whose difference was repaired.
pub(in crate::alert) fn repaired(volume: &Volume) -> Advice {
    advice!(
        "Look for disk errors on both nodes. The alert ends when a verification finds the copies \
         equal: wait a day, or run `{verify}`.",
        verify = RemedyKind::VerifyVolume.of(&volume.name)
    )
}

/// Returns the next step for a filesystem that has errors or cannot grow.
pub(in crate::alert) fn filesystem(volume: &Volume) -> String {
    format!(
        "Back up the volume if you can, then run `ctl volume verify {} --repair-filesystem`, which \
         stops its services and may discard damaged files.",
        volume.name
    )
}

//! Describes failing disks, differing copies, verifications and damaged filesystems.

use shoal_proto::ByteSize;
use shoal_proto::v1::MirrorVerification;

use crate::mirror::pair::Pair;
use crate::store::Store;
use crate::volume::difference::inspection;
use crate::volume::is_choice;

/// Describes a disk that fails or has stalled, although the primary still serves.
pub(super) fn disk_problem(pair: &Pair<'_>) -> Option<String> {
    let (name, primary) = (&pair.volume.name, &pair.volume.node_name);
    if pair.mirror.primary_unreadable {
        Some(format!(
            "the disk of the primary {primary} failed during a resync, which is not retried; move \
             the volume to another node (\"ctl volume move {name} --to NODE\"), or verify it to \
             try again (\"ctl volume verify {name}\")"
        ))
    } else if pair.primary.seems(|report| report.primary && !report.is_attached()) {
        Some(format!("the disk of {primary} has failed"))
    } else if pair.standby.seems(|report| report.stalled) {
        Some(format!("the disk of the standby {} has stalled", pair.standby_name()))
    } else {
        None
    }
}

/// Describes a difference between the copies that is not repaired yet, and what happens next.
pub(super) fn difference(store: &Store, pair: &Pair<'_>) -> Option<String> {
    let verification = pair.mirror.verification.as_ref()?;
    if !pair.differs() {
        return None;
    }
    let (primary, standby) = (&pair.volume.node_name, pair.standby_name());
    let size = ByteSize(verification.differing_bytes);
    let found = if verification.standby_ahead {
        format!("the copy on {standby} has {size} of writes that {primary} does not remember")
    } else {
        format!("the copies differ in {size}")
    };

    Some(if pair.trusts(pair.primary) {
        format!("{found}, and the standby is repaired from {primary}")
    } else if pair.trusts(pair.standby) {
        format!("{found}, and are repaired from {standby} once the volume has switched to it")
    } else {
        let blocks: Vec<String> =
            verification.differing_blocks.iter().map(u64::to_string).collect();
        let blocks = if blocks.is_empty() {
            String::new()
        } else {
            format!(" (first ext4 blocks: {})", blocks.join(", "))
        };
        let (inspection, choice) = (inspection(pair.mirror), choice(store, pair));
        format!("{found}{blocks}, and neither is known to be right; {inspection}; {choice}")
    })
}

/// Lists the commands that choose between differing copies.
fn choice(store: &Store, pair: &Pair<'_>) -> String {
    let name = &pair.volume.name;
    let nodes = pair.primary.node.into_iter().chain(pair.standby.node);
    let commands: Vec<String> = nodes
        .map(|node| format!("\"ctl volume adopt {name} --node {}\"", node.shell_safe_name()))
        .collect();

    let is_behind = pair.standby.node.is_some_and(|node| !is_choice(store, pair.volume, node));
    let caveat = if is_behind { ", which is not in sync and may lack later writes" } else { "" };
    format!("choose the copy to keep with {}{caveat}", commands.join(" or "))
}

/// Returns the progress of a verification, unless something keeps it from advancing.
pub(super) fn verification_percent(pair: &Pair<'_>) -> Option<u32> {
    let verification = pair.mirror.verification.as_ref().filter(|last| last.running)?;
    let is_working = [pair.primary, pair.standby]
        .iter()
        .all(|side| side.confirms(|report| !report.stalled && report.error.is_empty()));
    (is_working && pair.is_connected()).then(|| scanned_percent(pair, verification))
}

fn scanned_percent(pair: &Pair<'_>, verification: &MirrorVerification) -> u32 {
    if !verification.suspect_blocks.is_empty() {
        return 100;
    }
    let report = pair.primary.current.and_then(|report| report.verification.as_ref());
    report.filter(|report| report.run == verification.run).map_or(0, |report| report.percent)
}

/// Describes what is wrong with the filesystem, and how to repair it.
pub(super) fn filesystem_problem(pair: &Pair<'_>) -> Option<String> {
    let problem = &pair.primary.last?.filesystem_problem;
    if problem.is_empty() {
        return None;
    }

    Some(match pair.mirror.filesystem_repair {
        0 => format!(
            "{problem}; run \"ctl volume verify {} --repair-filesystem\", which stops the services \
             and may discard damaged files",
            pair.volume.name
        ),
        _ => problem.clone(),
    })
}

//! Lists the ways to replace lost data.

use shoal_proto::Timestamp;
use shoal_proto::v1::{ConsequenceKind, MirrorDisk, NodeState};

use super::anonymous::disposable_advice;
use super::{data_time, ready_node, wal};
use crate::store::{Node, Store, Volume};

/// Maximum number of stale copies that are offered.
const MAX_COPIES: usize = 3;

/// Describes the backup, the reachable stale copies and an empty start, in that order. Commands are
/// enclosed in `quote`.
pub(crate) fn choices(store: &Store, volume: &Volume, quote: char) -> String {
    choices_with_consent(store, volume, quote, |_| Vec::new())
}

/// Works like [`choices`], and adds the consent that a command needs, with the services that it runs
/// again. `reruns` returns their names for the time of the command's data.
pub(crate) fn choices_with_consent(
    store: &Store,
    volume: &Volume,
    quote: char,
    reruns: impl Fn(Timestamp) -> Vec<String>,
) -> String {
    let name = match store.volumes_named(&volume.name).nth(1) {
        Some(_) => volume.unique_name(),
        None => volume.name.clone(),
    };
    let command = |verb: &str, flags: &str, time: Option<Timestamp>| {
        let command = format!("ctl volume {verb} {name}{flags}");
        let services = time.map(&reruns).unwrap_or_default();
        if services.is_empty() {
            return format!("{quote}{command}{quote}");
        }

        let kind = ConsequenceKind::OutdatedData;
        format!("{quote}{command} --accept {kind}{quote} (runs {} again)", services.join(", "))
    };
    let adopt = |node: &Node| {
        let flags = format!(" --node {}", node.shell_safe_name());
        command("adopt", &flags, data_time::of_copy(volume, node))
    };
    let host = volume.node.and_then(|id| store.node(id)).map(|node| &node.status);
    let lost_at = host.filter(|own| own.state() == NodeState::Down).and_then(|own| own.changed_at);

    let mut choices = Vec::new();
    if let Some(at) = wal::end_of_log(store, volume) {
        // Without a time, the command would go back to the last snapshot once the node has returned.
        let at = Timestamp { nanos: 0, ..at };
        let restore = command("restore", &format!(" --at {at} --force"), Some(at));
        choices.push(format!("restore the database as of {} ({restore})", age(at, lost_at)));
    } else if let Some(at) = volume.backup.succeeded_at {
        let restore = command("restore", " --force", Some(at));
        choices.push(format!("restore the backup of {} ({restore})", age(at, lost_at)));
    }
    if volume.storage.backup_only {
        choices.push("deploy the stack again from another node".to_owned());
        return choices.join(", or ");
    }

    let copies = volume.stale_copies.iter().rev().filter_map(|copy| {
        let node = ready_node(store, &copy.node_id)?;
        let copy = match copy.superseded_at {
            Some(at) => format!("the copy of {}", age(at, lost_at)),
            None => "an older copy".to_owned(),
        };
        Some(format!("use {copy} with {}", adopt(node)))
    });
    let copies: Vec<String> = copies.take(MAX_COPIES).collect();

    let mut members = Vec::new();
    for node in usable_members(store, volume) {
        let adopt = adopt(node);
        let name = &node.spec.name;
        members.push(format!("accept the loss of any writes that {name} lacks with {adopt}"));
    }

    if copies.is_empty() && members.is_empty() {
        let adopt = command("adopt", " --node NODE", Some(data_time::UNKNOWN));
        choices.push(format!("use another copy with {adopt}"));
    }
    choices.extend(copies);
    choices.push(format!("start empty ({})", command("reset", "", Some(data_time::UNKNOWN))));
    choices.extend(disposable_advice(volume, quote));

    // Offer the copies of a mirror first, because they are usually newer than any backup.
    [members, choices].concat().join(", or ")
}

/// Returns the ready nodes of the volume's mirror whose copies can be adopted.
fn usable_members<'a>(store: &'a Store, volume: &Volume) -> Vec<&'a Node> {
    let members = [volume.node, volume.standby()].into_iter().filter_map(|id| {
        let node = store.node(id?).filter(|node| node.status.state() == NodeState::Ready)?;
        let mirror = volume.mirror.as_ref()?;
        let report = node.status.mirrors.get(&mirror.id).filter(|report| !report.stalled)?;
        let can_attach = report.is_attached() || mirror.restored;
        let is_usable = can_attach && report.disk() != MirrorDisk::Inconsistent;
        is_usable.then_some(&**node)
    });
    members.collect()
}

/// Formats a time with its age when the node was lost. Unlike the present age, that is the span of
/// the lost writes, and it stays correct in a stored message.
fn age(at: Timestamp, lost_at: Option<Timestamp>) -> String {
    let at = Timestamp { nanos: 0, ..at };
    let Some(seconds) = lost_at.map(|lost| lost.seconds.saturating_sub(at.seconds).max(0)) else {
        return at.to_string();
    };

    let units = [(86_400, "day"), (3600, "hour"), (60, "minute")];
    let (length, unit) =
        units.into_iter().find(|&(length, _)| seconds >= 2 * length).unwrap_or((1, "second"));
    let plural = if seconds == 1 { "" } else { "s" };
    format!("{at} ({} {unit}{plural} old when the node went down)", seconds / length)
}

//! Generates false reports from malicious or faulty nodes, about themselves and about foreign or
//! nonexistent tasks. Such reports must affect only the reporting node.

use shoal_proto::v1::{Hello, Inventory, NodeCondition, TaskStatus, TaskStatusUpdate};
use shoal_proto::{TaskId, Timestamp};

use super::Rng;

/// Maximum number of task IDs kept for forging reports about other nodes' tasks.
const MAX_KNOWN_TASKS: usize = 100;

/// Records the ID of an assigned task, replacing a random entry if the list is full.
pub(super) fn remember(known: &mut Vec<String>, task: &str, rng: &mut Rng) {
    match known.len() {
        MAX_KNOWN_TASKS.. => known[rng.below(MAX_KNOWN_TASKS as u64) as usize] = task.to_owned(),
        _ => known.push(task.to_owned()),
    }
}

/// Returns an arbitrary, possibly invalid timestamp, since node clocks are untrusted.
pub(super) fn any_time(rng: &mut Rng) -> Timestamp {
    let seconds = [i64::MIN, -1, 0, 4_000_000_000, i64::MAX][rng.below(5) as usize];
    Timestamp { seconds, nanos: rng.next() as i32 }
}

/// Forges a status update, possibly with an invalid state, for a task that is not assigned to the
/// node.
pub(super) fn status(
    rng: &mut Rng,
    known: &[String],
    is_own: impl Fn(&str) -> bool,
) -> TaskStatusUpdate {
    let others = known.get(rng.below(known.len() as u64) as usize).filter(|task| !is_own(task));
    let invented = TaskId::from_bits(rng.bits()).to_string();
    let task_id = others.cloned().unwrap_or(invented);
    let state = if rng.chance(50) { rng.next() as i32 } else { rng.below(16) as i32 * 64 };
    let status = TaskStatus { state, since: Some(any_time(rng)), ..TaskStatus::default() };
    TaskStatusUpdate { task_id, status: Some(status) }
}

/// Fills `hello` with bogus values. Reservable resources are left intact, since they affect only
/// the node's own tasks.
pub(super) fn hello(rng: &mut Rng, hello: &mut Hello) {
    let words = ["", "node-1", "10.208.0.0/12", "0.0.0.0/0", "::/999", "host-1", "\0", "data"];
    let mut any = || words[rng.below(words.len() as u64) as usize].to_owned();
    (hello.node_name, hello.advertise_address) = (any(), any());
    let message = any();
    hello.unschedulable_reason =
        (!message.is_empty()).then(|| NodeCondition::Unspecified.with_message(message));
    if let Some(description) = &mut hello.description {
        description.host_routes = vec![any(), any()];
        description.trusted_roots = vec![any()];
        description.volumes = [any(), any()].map(|name| (name, Default::default())).into();
        description.labels.insert(any(), any());
    }
}

/// Generates a bogus inventory to send during a session.
pub(super) fn inventory(rng: &mut Rng) -> Inventory {
    let volumes =
        (0..rng.below(4)).map(|number| (format!("volume-{number}"), Default::default())).collect();
    let unschedulable_reason =
        rng.chance(50).then(|| NodeCondition::DiskFull.with_message("not really"));
    Inventory { volumes, unschedulable_reason, ..Inventory::default() }
}

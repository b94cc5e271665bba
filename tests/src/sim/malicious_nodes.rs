//! What nodes of bad faith say, and nodes that are out of order: of themselves, and of tasks that are others'
//! or nobody's. It harms nobody but them.

use shoal_proto::v1::{Hello, Inventory, NodeCondition, TaskStatus, TaskStatusUpdate};
use shoal_proto::{TaskId, Timestamp};

use super::Rng;

/// Tasks that are remembered, so that nodes know of others' too.
const KNOWN: usize = 100;

/// A node has been told of a task.
pub(super) fn remember(known: &mut Vec<String>, task: &str, rng: &mut Rng) {
    match known.len() {
        KNOWN.. => known[rng.below(KNOWN as u64) as usize] = task.to_owned(),
        _ => known.push(task.to_owned()),
    }
}

/// Nodes' clocks are not to be trusted.
pub(super) fn any_time(rng: &mut Rng) -> Timestamp {
    let seconds = [i64::MIN, -1, 0, 4_000_000_000, i64::MAX][rng.below(5) as usize];
    Timestamp { seconds, nanos: rng.next() as i32 }
}

/// Of a task that is not the node's own, in any state or none that there is.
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

/// Everything but what can be reserved, which only tasks on the node itself would lack.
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
        description.volumes = vec![any(), any()];
        description.labels.insert(any(), any());
    }
}

/// The same while a session lasts.
pub(super) fn inventory(rng: &mut Rng) -> Inventory {
    let volumes = (0..rng.below(4)).map(|number| format!("volume-{number}")).collect();
    let unschedulable_reason =
        rng.chance(50).then(|| NodeCondition::DiskFull.with_message("not really"));
    Inventory { volumes, unschedulable_reason, ..Inventory::default() }
}

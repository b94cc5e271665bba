//! Lets a replacement be prepared while the task that it replaces holds its static address.
//!
//! Such a *trial task* is scheduled without that network, and never starts. Once it is ready, the old
//! task stops, and an ordinary task takes the trial task's place and the address.

use shoal_proto::v1::{NetworkAttachmentSpec, TaskSpec, TaskState};

use super::static_matches;
use crate::store::{Attachment, Store, Task, cluster_protocol};

/// The first protocol version with trial tasks. An older leader would start them.
const FIRST_PROTOCOL: u32 = 12;

/// Returns whether `wanted` requests the address of `held` as a static address.
fn is_request_for(store: &Store, wanted: &NetworkAttachmentSpec, held: &Attachment) -> bool {
    let network = wanted.network_id.parse().ok().and_then(|id| store.network(id));
    network.is_some_and(|network| {
        network.id == held.network
            && static_matches(network, wanted, held.address.addr()).contains(&true)
    })
}

fn is_static(wanted: &NetworkAttachmentSpec) -> bool {
    !wanted.address.is_empty() || !wanted.address6.is_empty()
}

/// Returns whether `spec` requests the address of `held` as a static address.
pub(crate) fn requests_address(store: &Store, spec: &TaskSpec, held: &Attachment) -> bool {
    spec.networks.iter().any(|wanted| is_static(wanted) && is_request_for(store, wanted, held))
}

/// Returns whether `holder` has a static address that `spec` requests.
pub(crate) fn holds_address_of(store: &Store, holder: &Task, spec: &TaskSpec) -> bool {
    holder.networks.iter().any(|held| requests_address(store, spec, held))
}

/// Returns whether a task that still serves in the slot of `task` has the address that `wanted`
/// requests.
fn is_held_in_slot(store: &Store, task: &Task, wanted: &NetworkAttachmentSpec) -> bool {
    let serves = |other: &Task| {
        other.desired == TaskState::Running
            && other.is_live()
            && !store.is_lost(other)
            && !store.has_failed_over(other)
    };
    is_static(wanted)
        && store.service_tasks(task.service).any(|other| {
            other.slot == task.slot
                && serves(other)
                && other.networks.iter().any(|held| is_request_for(store, wanted, held))
        })
}

/// Returns whether the new `task` is scheduled without the attachment `wanted`, as a trial task.
pub(crate) fn omits(store: &Store, task: &Task, wanted: &NetworkAttachmentSpec) -> bool {
    task.desired == TaskState::Ready
        && is_held_in_slot(store, task, wanted)
        && store.service(task.service).is_some_and(|service| !service.is_job())
        && cluster_protocol(store) >= FIRST_PROTOCOL
}

/// Returns the attachments that the allocator has omitted from `task`.
fn omitted(task: &Task) -> impl Iterator<Item = &NetworkAttachmentSpec> {
    let is_held_back = task.desired == TaskState::Ready && task.state() > TaskState::New;
    task.spec.networks.iter().filter(move |wanted| {
        let is_attached = |held: &Attachment| wanted.network_id.parse() == Ok(held.network);
        is_held_back && is_static(wanted) && !task.networks.iter().any(is_attached)
    })
}

/// Returns whether `task` is a trial task, which must not start.
pub(crate) fn is_trial(task: &Task) -> bool {
    omitted(task).next().is_some()
}

/// Returns whether `task` is a trial task whose predecessor no longer serves.
pub(crate) fn is_finished(store: &Store, task: &Task) -> bool {
    is_trial(task) && !omitted(task).any(|wanted| is_held_in_slot(store, task, wanted))
}

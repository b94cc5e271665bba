//! Constructs new tasks.

use std::sync::Arc;

use shoal_proto::TaskId;
use shoal_proto::v1::{TaskSpec, TaskState, TaskStatus};

use crate::clock_random::Context;
use crate::store::{Meta, Predecessor, Service, Slot, Task};

/// Creates a task with desired state `Running` for the given spec version, slot and storage
/// predecessors.
pub(super) fn task(
    service: &Service,
    (spec, spec_version): (&Arc<TaskSpec>, u64),
    (slot, predecessors): (Slot, Vec<Predecessor>),
    context: &mut Context<'_>,
) -> Task {
    Task {
        id: TaskId::from_random(context.bits()),
        meta: Meta::default(),
        service: service.id,
        service_name: service.spec.name.as_str().into(),
        slot,
        node: None,
        spec: Arc::clone(spec),
        spec_version,
        desired: TaskState::Running,
        status: TaskStatus {
            state: TaskState::New.into(),
            since: Some(context.stamp()),
            message: "created".to_owned(),
            ..TaskStatus::default()
        },
        networks: Vec::new(),
        ports: Vec::new(),
        not_before: None,
        failures: 0,
        first_start: false,
        untrusted_tag: service.untrusted_tag,
        waiting_for: String::new(),
        generic_resources: Vec::new(),
        stop_reason: String::new(),
        preempted: false,
        volume_warning: String::new(),
        volume_claims: Vec::new(),
        pinned_node: None,
        job_iteration: service.job.iteration,
        moving: false,
        predecessors,
        storage_superseded: false,
        manual_stop: Default::default(),
        dormant: false,
        colocated_tasks: Vec::new(),
    }
}

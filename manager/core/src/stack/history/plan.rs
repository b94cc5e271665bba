//! Predicts the effect of a deploy by running the control loops on a copy of the store.
//!
//! The simulation skips the rolling update and computes its end state: outdated tasks disappear at
//! once, and new tasks run as soon as they are assigned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::ServiceId;
use shoal_proto::v1::{
    DiffAction, FieldDiff, ObjectDiff, PlanStackResponse, StackPlan, StackSource, StackSpec,
    TaskPlan, TaskState,
};

use super::{applied, diff, snapshot};
use crate::allocator::Allocator;
use crate::clock_random::Context;
use crate::deploy::DeploySummary;
use crate::orchestrator::manual_stop;
use crate::orchestrator::{self, LeaderState};
use crate::rules::network_change;
use crate::scheduler::Scheduler;
use crate::store::{Changes, Conflict, Object, Service, Slot, Store, Task};

/// Maximum number of tasks whose placement is simulated.
const MAX_SIMULATED_TASKS: u64 = 10_000;
/// Maximum number of rounds. A task needs another round if it preempts a task or joins the
/// namespaces of a new task.
const MAX_ROUNDS: usize = 8;

/// The deploy or rollback that a plan describes.
#[derive(Debug, Clone, Copy)]
pub struct PlanOptions<'a> {
    /// The compose source.
    pub source: Option<&'a StackSource>,
    /// Whether to include environment values.
    pub reveal: bool,
}

/// Returns the effect of `changes`, which deploy the stack `name`.
///
/// # Errors
/// Fails if `changes` cannot be applied to `store`.
pub fn plan(
    store: &Store,
    name: &str,
    PlanOptions { source, reveal }: PlanOptions<'_>,
    summary: DeploySummary,
    context: &mut Context<'_>,
    changes: &Changes,
) -> Result<PlanStackResponse, Conflict> {
    let mut next = applied(store, changes)?;
    let old = store.stack_by_name(name);
    let last = old.and_then(|old| store.stack_revisions(old.id).next_back());
    let sources = [last.and_then(|last| last.source.as_ref()), source];
    let [before, after] = [store, &next].map(|state| snapshot::take(state, name));

    let mut plan = StackPlan {
        stack: name.to_owned(),
        revision: old.map_or(0, |old| old.revision),
        changes: diff::between(&before, &after, sources, reveal),
        tasks: Vec::new(),
        warnings: summary.warnings,
        notes: summary.notes,
        remedies: summary.remedies,
        orphaned_services: summary.orphaned,
        removed_mirrors: summary.removed_mirrors,
        consequences: Vec::new(),
        steps: Vec::new(),
    };

    let mut services: Vec<Arc<Service>> =
        summary.stack.into_iter().flat_map(|id| next.stack_services(id)).cloned().collect();
    services.sort_by(|left, right| left.spec.name.cmp(&right.spec.name));
    note_existing_volumes(store, [&before, &after], &mut plan);
    add_starts(store, &services, &mut plan.changes);

    let changed = services.iter().filter(|new| store.service(new.id) != Some(*new));
    let desired: u64 =
        changed.clone().map(|service| orchestrator::counts(&next, service).desired).sum();
    if desired > MAX_SIMULATED_TASKS {
        plan.warnings.push(format!("cannot predict more than {MAX_SIMULATED_TASKS} tasks"));
    } else {
        let changed = changed.map(|service| service.id).collect();
        plan.warnings.extend(simulate(&mut next, &changed, context));
        plan.tasks =
            services.iter().filter_map(|service| task_plan(store, &next, service)).collect();
    }
    summary.converted_volumes.iter().for_each(|volume| add_conversion(store, volume, &mut plan));

    let volume_nodes = after.volumes.iter().filter_map(|volume| {
        Some((volume.name.clone(), next.volume_by_name(&volume.name)?.node?.to_string()))
    });
    Ok(PlanStackResponse { plan: Some(plan), volume_nodes: volume_nodes.collect() })
}

/// Adds the conversion of the volume `name`, which can happen although no spec changes.
fn add_conversion(store: &Store, name: &str, plan: &mut StackPlan) {
    let Some(volume) = store.volume_by_name(name) else { return };
    if !plan.changes.iter().any(|change| change.kind == "volume" && change.name == volume.source) {
        let storage = |is_mirror| Some(if is_mirror { "mirror" } else { "directory" }.to_owned());
        let before = storage(volume.mirror.is_some());
        let after = storage(volume.mirror.is_none());
        plan.changes.push(ObjectDiff {
            kind: "volume".to_owned(),
            name: name.to_owned(),
            action: DiffAction::Update.into(),
            fields: vec![FieldDiff {
                path: "storage".to_owned(),
                before,
                after,
                ..FieldDiff::default()
            }],
        });
    }

    for task in store.volume_tasks(volume.id).filter(|task| task.is_live()) {
        let service = task.service_name.to_string();
        let task = name_of(task);
        match plan.tasks.iter_mut().find(|tasks| tasks.service == service) {
            Some(known) if known.restart.contains(&task) || known.stop.contains(&task) => {}
            Some(known) => known.restart.push(task),
            None => {
                plan.tasks.push(TaskPlan { service, restart: vec![task], ..TaskPlan::default() })
            }
        }
    }
}

/// Names the present users of the volumes that are new to the stack, but already have data.
fn note_existing_volumes(store: &Store, [before, after]: [&StackSpec; 2], plan: &mut StackPlan) {
    for name in after.volumes.iter().map(|volume| &volume.name) {
        let was_declared = before.volumes.iter().any(|old| old.name == *name);
        if was_declared || store.copies(name).next().is_none() {
            continue;
        }
        for change in
            plan.changes.iter_mut().filter(|change| change.kind == "volume" && change.name == *name)
        {
            change.set_action(DiffAction::Update);
        }

        let users: BTreeSet<&str> =
            store.volumes_named(name).flat_map(|volume| volume.services()).collect();
        plan.notes.push(match Vec::from_iter(users).join(", ").as_str() {
            "" => format!("volume {name} already exists and keeps its data"),
            users => format!("volume {name} already exists and is used by {users}"),
        });
    }
}

/// Adds a change for each stopped service that the deploy starts. Snapshots lack the run state.
fn add_starts(before: &Store, services: &[Arc<Service>], changes: &mut Vec<ObjectDiff>) {
    for service in services.iter().filter(|service| !service.is_stopped()) {
        let was_stopped = before
            .service(service.id)
            .is_some_and(|old| old.is_stopped() || !manual_stop::slots(before, old).is_empty());
        if !was_stopped {
            continue;
        }

        let field = FieldDiff {
            path: "state".to_owned(),
            before: Some("stopped".to_owned()),
            after: Some("started".to_owned()),
            ..FieldDiff::default()
        };
        let kind = "service".to_owned();
        let name = service.spec.name.clone();
        match changes.iter_mut().find(|change| change.kind == kind && change.name == name) {
            Some(change) => change.fields.push(field),
            None => {
                let action = DiffAction::Update.into();
                changes.push(ObjectDiff { kind, name, action, fields: vec![field] });
            }
        }
    }
}

/// Brings the tasks of `services` to their end state. Returns a warning for each preempted task.
fn simulate(
    store: &mut Store,
    services: &BTreeSet<ServiceId>,
    context: &mut Context<'_>,
) -> BTreeSet<String> {
    let mut leader = LeaderState::default();
    let mut warnings = BTreeSet::new();
    let mut allocator = Allocator::default();
    allocator.enqueue_all(store);

    for _ in 0..MAX_ROUNDS {
        apply_step(store, |store, changes| act_as_agents(store, services, context, changes));
        apply_step(store, |store, changes| {
            let services = services.iter().filter_map(|id| store.service(*id));
            for service in services.filter(|service| !service.removing) {
                orchestrator::reconcile_service(store, service, &mut leader, context, changes);
            }
        });
        apply_step(store, |store, changes| act_as_agents(store, services, context, changes));
        apply_step(store, |store, changes| allocator.run(store, context, changes));
        let has_progress = apply_step(store, |store, changes| {
            Scheduler::new(store).run(store, context, changes);
        });
        if !has_progress {
            break;
        }

        apply_step(store, |store, changes| {
            for task in store.tasks().filter(|task| task.preempted && task.holds_resources()) {
                warnings.insert(format!("task {} would be {}", name_of(task), task.stop_reason));
                changes.delete(&Object::Task(Arc::clone(task)));
            }
        });
    }
    warnings
}

/// Applies the changes that `decide` records, and returns whether there were any.
fn apply_step(store: &mut Store, decide: impl FnOnce(&Store, &mut Changes)) -> bool {
    let mut changes = Changes::default();
    decide(store, &mut changes);
    let version = store.version() + 1;
    let changes = changes.into_vec();
    if store.apply(version, changes.clone()).is_err() {
        // As in the control loops, a change that conflicts with an earlier change is dropped.
        changes.iter().for_each(|change| drop(store.apply(version, vec![change.clone()])));
    }
    !changes.is_empty()
}

/// Stands in for the agents: deletes the tasks that would stop, and starts the assigned tasks.
fn act_as_agents(
    store: &Store,
    services: &BTreeSet<ServiceId>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    for service in services.iter().filter_map(|id| store.service(*id)) {
        for task in store.service_tasks(service.id) {
            // A new spec does not interrupt the run of a scheduled job.
            let is_replaced =
                task.spec_version != service.spec_version && service.spec.schedule.is_none();
            let is_outdated = service.removing || is_replaced;
            let is_stopping = task.desired > TaskState::Running && task.holds_resources();
            if is_outdated || is_stopping {
                changes.delete(&Object::Task(Arc::clone(task)));
            } else if task.state() == TaskState::Assigned {
                let mut task = (**task).clone();
                task.status.set_state(TaskState::Running);
                changes.update(context, task);
            }
        }
    }
}

fn name_of(task: &Task) -> String {
    format!("{}.{}", task.service_name, task.slot)
}

fn live_tasks(store: &Store, service: ServiceId) -> BTreeMap<Slot, &Arc<Task>> {
    let live = store.service_tasks(service).filter(|task| task.is_live());
    live.map(|task| (task.slot, task)).collect()
}

/// Returns whether `task` shares a namespace with a task that the simulation has deleted.
fn loses_namespace(after: &Store, task: &Task) -> bool {
    let providers = task.spec.namespace_services();
    let mut others = task.colocated_tasks.iter();
    others.any(|other| {
        providers.contains(&other.service.as_str()) && after.task(other.task).is_none()
    })
}

/// Compares a service's tasks before and after the simulation. Returns `None` if all is in order.
fn task_plan(before: &Store, after: &Store, service: &Service) -> Option<TaskPlan> {
    let (old, new) = (live_tasks(before, service.id), live_tasks(after, service.id));
    let loses_network = network_change::pending_for(after, service).is_some();
    let mut plan = TaskPlan::default();

    for (slot, task) in &old {
        match new.get(slot) {
            None => plan.stop.push(name_of(task)),
            Some(next) if next.id != task.id || loses_network || loses_namespace(after, task) => {
                plan.restart.push(name_of(task))
            }
            Some(_) => {}
        }
    }

    for (slot, task) in &new {
        plan.start += u32::from(!old.contains_key(slot));
        if task.node.is_none() && !task.status.error.is_empty() && !loses_network {
            plan.unschedulable += 1;
            plan.unschedulable_reason.clone_from(&task.status.error);
        }
    }
    (plan != TaskPlan::default()).then(|| TaskPlan { service: service.spec.name.clone(), ..plan })
}

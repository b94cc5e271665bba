//! Runs the control loops in sequence over a view of the store. Each loop sees the changes of the
//! preceding loops, and all changes commit as one change set.

mod conflict;
mod dependents;
mod removals;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use shoal_proto::v1::{ServiceSpec, UpdateFailureAction};
use shoal_proto::{NodeId, ServiceId, StackId, VolumeId};

use crate::allocator::Allocator;
use crate::backup::BackupScheduler;
use crate::clock_random::{Context, earliest};
use crate::mirror::Mirrors;
use crate::orchestrator::{self, LeaderState};
use crate::rules::traffic::Reports;
use crate::rules::{node_shutdown, payload_version, revision};
use crate::scheduler::Scheduler;
use crate::store::{Change, Changes, Conflict, Event, Key, Node, Object, Store, Volume};
use crate::volume::anonymous::recorder;
use crate::{backup_policy, volume, volume_operation};
use dependents::DependentIndex;
pub use removals::Removals;

/// Number of changed objects per pass after which further tasks are deferred. This bounds the Raft
/// entry size and lets agents start before thousands of tasks are scheduled.
const MAX_BATCH_SIZE: usize = 2000;
/// Amount by which a reduced batch limit grows after each successful commit.
const BATCH_SIZE_STEP: usize = MAX_BATCH_SIZE / 20;
/// Interval between passes while a cluster boots, because a new session may commit nothing.
const BOOT_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The leader's control loops and the objects that need reconciliation.
#[derive(Debug)]
pub struct Control {
    /// Current limit on changed objects per pass.
    batch_limit: usize,
    allocator: Allocator,
    services: BTreeSet<ServiceId>,
    stacks: BTreeSet<StackId>,
    volumes: BTreeSet<VolumeId>,
    /// Services whose tasks may have anonymous volumes that the records do not reflect.
    unrecorded: BTreeSet<ServiceId>,
    /// Whether the storage in the volume records may be outdated.
    has_storage_changes: bool,
    /// Records with a timed reconciliation, and when it is due.
    expiring_volumes: BTreeMap<VolumeId, SystemTime>,
    /// Services with a timed reconciliation, and when it is due.
    waiting: BTreeMap<ServiceId, SystemTime>,
    /// When the loops last ran.
    ran_at: SystemTime,
    /// Services with exactly one up-to-date task starting or running in each slot. Normal task
    /// progress does not trigger their reconciliation.
    settled: BTreeSet<ServiceId>,
    dependents: DependentIndex,
    leader_state: LeaderState,
    scheduler: Scheduler,
    backups: BackupScheduler,
    mirrors: Mirrors,
    /// Whether a payload version may have become unused.
    has_old_payloads: bool,
    /// Whether the last run skipped the services, because a recovery held their tasks.
    was_held: bool,
    /// The uptime of the first run, while placement waits for the hosts of a cluster that boots.
    booted_at: Option<Duration>,
}

/// The result of one run of the control loops.
#[derive(Debug, Default)]
pub struct Pass {
    /// Changes to commit atomically.
    pub changes: Vec<Change>,
    /// Deadline for the next run.
    pub wake_at: Option<SystemTime>,
}

impl Control {
    /// Creates the control loops with every object queued for reconciliation, as a new leader
    /// requires.
    #[must_use]
    pub fn new(store: &Store) -> Self {
        let mut control = Self {
            batch_limit: MAX_BATCH_SIZE,
            was_held: false,
            booted_at: None,
            allocator: Allocator::default(),
            services: BTreeSet::new(),
            stacks: BTreeSet::new(),
            volumes: BTreeSet::new(),
            unrecorded: BTreeSet::new(),
            has_storage_changes: true,
            expiring_volumes: BTreeMap::new(),
            waiting: BTreeMap::new(),
            ran_at: SystemTime::UNIX_EPOCH,
            settled: BTreeSet::new(),
            dependents: DependentIndex::default(),
            leader_state: LeaderState::default(),
            scheduler: Scheduler::default(),
            backups: BackupScheduler::default(),
            mirrors: Mirrors::default(),
            has_old_payloads: true,
        };
        control.resync(store);
        control
    }

    /// Records that this leader takes over at `uptime`, which restarts the deadlines of updates.
    pub fn take_over(&mut self, uptime: Duration) {
        self.leader_state.take_over(uptime);
    }

    /// Halves the batch limit after a pass was too large for one Raft entry.
    pub fn shrink_batch(&mut self) {
        self.batch_limit = (self.batch_limit / 2).max(1);
    }

    /// Raises the batch limit after a successful commit.
    pub fn committed(&mut self) {
        self.batch_limit = (self.batch_limit + BATCH_SIZE_STEP).min(MAX_BATCH_SIZE);
    }

    /// Handles a write conflict by requeuing the affected services and returning the remaining
    /// changes to retry. Returns `None` if the whole pass must be discarded; the caller must then
    /// call [`Self::resync`].
    pub fn handle_conflict(
        &mut self,
        store: &Store,
        changes: Vec<Change>,
        conflict: &Conflict,
    ) -> Option<Vec<Change>> {
        let (services, to_retry) = conflict::split(store, changes, conflict)?;
        for id in services {
            self.settled.remove(&id);
            self.services.insert(id);
            self.unrecorded.insert(id);
            self.allocator.enqueue(id);
            self.volumes.extend(store.service_tasks(id).flat_map(|task| task.volumes()));
        }
        self.has_old_payloads = true;
        Some(to_retry)
    }

    /// Queues every object for reconciliation. Used after missing commits.
    pub fn resync(&mut self, store: &Store) {
        self.services.extend(store.services().map(|service| service.id));
        self.unrecorded.extend(store.services().map(|service| service.id));
        self.settled.clear();
        self.dependents = DependentIndex::from_store(store);
        self.allocator.enqueue_all(store);
        self.stacks.extend(store.stacks().map(|stack| stack.id));
        self.volumes.extend(volume::reconcile::all(store));
        self.has_storage_changes = true;
        self.scheduler = Scheduler::new(store);
        self.backups = BackupScheduler::default();
        self.mirrors.invalidate();
        self.has_old_payloads = true;
    }

    /// Queues the objects affected by a commit. Must be called for every commit, in order.
    pub fn observe(&mut self, store: &Store, events: &[Event]) {
        self.scheduler.observe(store.version(), events);
        for event in events {
            self.has_storage_changes |= volume::storage::is_affected_by(event);
            recorder::enqueue(store, event, &mut self.unrecorded);
            if let Event::Put { old: Some(Object::Task(old)), new: Object::Task(new) } = event
                && new.is_healthy()
                && !old.is_healthy()
            {
                // After a reboot or a stop, a service also waits for what its completed jobs need.
                self.services.extend(self.dependents.all_dependents(store, &new.service_name));
            }

            // Normal task progress in a settled service concerns only its dependents.
            if let Some(task) = event.progress()
                && self.settled.contains(&task.service)
            {
                self.services.extend(self.dependents.dependents(&task.service_name));
                continue;
            }

            self.allocator.observe(event);
            self.backups.observe(event);
            self.mirrors.observe(event);
            volume::reconcile::enqueue(store, event, &mut self.volumes);
            match event {
                Event::Put { new: Object::Service(service), .. } => self.dependents.put(service),
                Event::Deleted(Object::Service(service)) => self.dependents.remove(service.id),
                _ => {}
            }

            self.enqueue_affected(store, event);
        }
    }

    /// Queues the services and stacks that `event` affects.
    fn enqueue_affected(&mut self, store: &Store, event: &Event) {
        // A stack that is being removed releases its payloads in batches.
        // An implicit stack is deleted with its last object.
        if let Event::Put { old: Some(Object::Payload(old)), .. }
        | Event::Deleted(Object::Payload(old)) = event
        {
            self.stacks.extend(old.stack);
        }

        let object = match event {
            Event::Put { new, .. } => new,
            Event::Deleted(old) => old,
        };
        match object {
            Object::Service(service) => {
                self.has_old_payloads = true;
                self.enqueue_with_dependents(service.id, &service.spec.name, service.stack);
            }
            Object::Task(task) => {
                self.has_old_payloads |= task.state().is_terminal();
                let stack = store.service(task.service).and_then(|service| service.stack);
                self.enqueue_with_dependents(task.service, &task.service_name, stack);
            }
            Object::Stack(stack) => {
                self.stacks.insert(stack.id);
            }
            Object::Network(network) => self.stacks.extend(network.stack),
            Object::Node(node) => self.enqueue_for_node(store, event, node),
            Object::Payload(_) | Object::Revision(_) | Object::StackRevision(_) => {
                self.has_old_payloads = true;
            }
            _ => {}
        }
    }

    /// Queues the services that the change `event` to `node` affects.
    fn enqueue_for_node(&mut self, store: &Store, event: &Event, node: &Node) {
        let old = match event {
            Event::Put { old: Some(Object::Node(old)), .. } => Some(&**old),
            _ => None,
        };
        if old.is_some_and(|old| old.differs_only_in_logs(node)) {
            return;
        }

        // Tasks on a down or drained node must be rescheduled.
        let on_node = store.node_tasks(node.id).map(|task| task.service);
        // A port conflict that begins or ends decides the outcome of an update.
        let conflicts = old.into_iter().chain([node]).flat_map(|node| &node.status.port_conflicts);
        let with_conflicts =
            conflicts.filter_map(|conflict| conflict.service_id.parse::<ServiceId>().ok());
        for service in on_node.chain(with_conflicts).chain(self.dependents.global()) {
            self.services.insert(service);
            self.settled.remove(&service);
        }
    }

    /// Queues a service, its stack and the services that depend on it.
    fn enqueue_with_dependents(&mut self, id: ServiceId, name: &str, stack: Option<StackId>) {
        self.services.insert(id);
        self.settled.remove(&id);
        self.stacks.extend(stack);
        self.services.extend(self.dependents.dependents(name));
    }

    /// Records the anonymous volumes of queued services until the batch is full.
    fn record_anonymous_volumes(&mut self, view: &mut View, context: &mut Context<'_>) {
        while !view.is_full()
            && let Some(id) = self.unrecorded.pop_first()
        {
            let mut changes = Changes::default();
            recorder::run(&view.store, id, context, &mut changes);
            if !changes.is_empty() && !view.stage_partial(changes, |_| true) {
                self.unrecorded.insert(id);
            }
        }
    }

    /// Advances volume operations, then reconciles queued records until the batch is full.
    fn reconcile_volumes(&mut self, view: &mut View, context: &mut Context<'_>) {
        view.run(|store, changes| volume_operation::reconcile(store, context, changes));

        self.volumes.extend(
            self.expiring_volumes.iter().filter(|(_, at)| **at <= context.now).map(|(id, _)| *id),
        );
        self.expiring_volumes.retain(|_, at| *at > context.now);

        while !view.is_full()
            && let Some(id) = self.volumes.pop_first()
        {
            let mut reruns = Changes::default();
            orchestrator::rerun::reconcile(&view.store, id, context, &mut reruns);
            if !reruns.is_empty() && !view.stage(reruns) {
                self.volumes.insert(id);
            }

            let mut changes = Changes::default();
            volume::reconcile::run(&view.store, id, context, &mut changes);
            let expiry = volume::reconcile::due_at(&view.store, id, context.now);
            self.expiring_volumes.extend(expiry.map(|at| (id, at)));
            if !changes.is_empty() && !view.stage(changes) {
                self.volumes.insert(id);
            }
        }

        if self.has_storage_changes {
            let store = &view.store;
            let mut changes = Changes::default();
            let is_covered =
                |record: &Volume| backup_policy::effective(store, record, None).is_ok();
            volume::storage::reconcile(store, is_covered, context, &mut changes);
            // The changes may fail to commit, so check again until a run finds nothing to change.
            self.has_storage_changes = !changes.is_empty();
            view.stage(changes);
        }
    }

    /// Keeps the next pass from rolling a service back to a spec for which `lacks_image` is true.
    pub fn observe_images(&mut self, store: &Store, lacks_image: impl Fn(&ServiceSpec) -> bool) {
        self.leader_state.without_image.clear();

        let queued = self.services.iter().chain(self.waiting.keys());
        for service in queued.filter_map(|id| store.service(*id)) {
            let action = service.spec.update.as_ref().map(|update| update.failure_action());
            if action != Some(UpdateFailureAction::Rollback) {
                continue;
            }

            let targets =
                [revision::previous(store, service), revision::rollback_target(store, service)];
            let blocked = targets.into_iter().flatten().filter(|target| lacks_image(&target.spec));
            self.leader_state.without_image.extend(blocked.map(|target| target.id));
        }
    }

    /// Tells the next pass how far the nodes have tried their ports, if a service has new ones.
    /// `reported_through` returns the store version that a node has applied and reported on.
    pub fn observe_ports(&mut self, store: &Store, reported_through: impl Fn(&Node) -> u64) {
        let queued = self.services.iter().chain(self.waiting.keys());
        let mut services = queued.filter_map(|id| store.service(*id));
        if services.any(|service| revision::with_new_ports(store, service).is_some()) {
            let versions = orchestrator::new_ports::awaited_nodes(store).map(reported_through);
            self.leader_state.ports_reported_through = versions.fold(store.version(), u64::min);
        }
    }

    /// Ends the wait for the hosts of a cluster that boots, once all have opened a session with this
    /// leader.
    pub fn observe_sessions(&mut self, store: &Store, has_session: impl Fn(NodeId) -> bool) {
        if self.booted_at.is_some() && node_shutdown::have_all_returned(store, has_session) {
            self.booted_at = None;
        }
    }

    /// Gives the next pass the answers that the nodes have reported.
    pub fn observe_traffic(&mut self, reports: &Reports, uptime: Duration) {
        self.leader_state.traffic.collect(reports, uptime);
    }

    /// Makes `reports` accept the answers of the updates that the last pass has judged, and no others.
    pub fn watch_traffic(&self, reports: &mut Reports) {
        reports.watch(self.leader_state.traffic.subjects());
    }

    /// Runs one pass of all control loops. `store` must be at the last observed commit, and
    /// `uptime` must come from a monotonic clock.
    ///
    /// Processed objects are dequeued, so call [`Self::handle_conflict`] or [`Self::resync`] if the
    /// changes fail to commit.
    pub fn run(&mut self, store: &Store, uptime: Duration, context: &mut Context<'_>) -> Pass {
        self.leader_state.observe(store, uptime);
        let boot_delay = self.boot_delay(store, uptime);
        let is_held = store.holds_tasks();
        let was_held = std::mem::replace(&mut self.was_held, is_held);
        if was_held && !is_held {
            // The services that were skipped during the hold are no longer queued.
            self.resync(store);
        }
        self.enqueue_due_services(context.now);

        let mut view = View::new(store.clone(), self.batch_limit);
        // First, so that a full batch never delays a failover.
        let mirror_delay =
            view.run(|store, changes| self.mirrors.run_if_due(store, uptime, context, changes));
        self.record_anonymous_volumes(&mut view, context);
        self.reconcile_volumes(&mut view, context);
        self.reconcile_services(&mut view, is_held, context);
        self.reconcile_stacks(&mut view, context);
        view.run(|store, changes| self.allocator.run(store, context, changes));
        let retry_at = self.schedule(&mut view, is_held, boot_delay, context);

        if std::mem::take(&mut self.has_old_payloads) {
            view.run(payload_version::collect);
        }
        let backup_at = view.run(|store, changes| self.backups.run(store, context, changes));
        let is_idle = !is_held && view.decided.is_empty() && self.services.is_empty();
        let move_at = match is_idle {
            true => view.run(|store, changes| {
                orchestrator::rebalance(store, &mut self.leader_state, context, changes)
            }),
            false => None,
        };

        let mirror_at = mirror_delay.map(|delay| context.now + delay);
        let turn_at = volume_operation::recheck_at(&view.store, context.now);
        let deadlines = [retry_at, mirror_at, move_at, backup_at, turn_at];
        let wake_at = self.wake_at(&deadlines, context.now);
        Pass { changes: merge(store, view.decided), wake_at }
    }

    /// Returns how long placement still waits for the hosts of a cluster that boots.
    fn boot_delay(&mut self, store: &Store, uptime: Duration) -> Option<Duration> {
        let is_first_run = self.ran_at == SystemTime::UNIX_EPOCH;
        if is_first_run && node_shutdown::suspends_quorum(store) {
            self.booted_at = Some(uptime);
        }

        let since_boot = self.booted_at.map(|at| uptime.saturating_sub(at));
        let delay = since_boot.and_then(|time| node_shutdown::placement_delay(store, time));
        self.booted_at = self.booted_at.filter(|_| delay.is_some());
        delay
    }

    /// Queues the services whose timed reconciliation is due, and records the time of this run.
    fn enqueue_due_services(&mut self, now: SystemTime) {
        // If the wall clock moved backward, the stored deadlines are no longer valid.
        let is_set_back = now < std::mem::replace(&mut self.ran_at, now);
        let due = self.waiting.iter().filter(|(_, at)| is_set_back || **at <= now);
        self.services.extend(due.map(|(id, _)| *id));
    }

    /// Reconciles queued services until the batch is full. While a recovery holds the tasks, only
    /// stops and removals proceed.
    fn reconcile_services(&mut self, view: &mut View, is_held: bool, context: &mut Context<'_>) {
        let mut deferred = BTreeSet::new();
        while !view.is_full()
            && let Some(id) = self.services.pop_first()
        {
            self.waiting.remove(&id);
            let Some(service) = view.store.service(id).cloned() else { continue };
            if is_held && !service.removing && !service.is_stopped() {
                continue;
            }
            self.stacks.extend(service.stack.filter(|_| service.is_stopped()));

            let mut changes = Changes::default();
            let wake_at = orchestrator::reconcile_service(
                &view.store,
                &service,
                &mut self.leader_state,
                context,
                &mut changes,
            );

            if changes.is_empty() && orchestrator::is_settled(&view.store, &service) {
                self.settled.insert(id);
            }
            if !view.stage(changes) {
                deferred.insert(id);
            }
            self.waiting.extend(wake_at.map(|at| (id, at)));
        }
        self.services.extend(deferred);
    }

    fn reconcile_stacks(&mut self, view: &mut View, context: &mut Context<'_>) {
        for id in std::mem::take(&mut self.stacks) {
            let Some(stack) = view.store.stack(id).cloned() else { continue };
            let mut changes = Changes::default();
            orchestrator::reconcile_stack(&view.store, &stack, context, &mut changes);
            // The stack's services may not all fit in one Raft entry.
            if !view.stage_partial(changes, |_| true) {
                self.stacks.insert(id);
            }
        }
    }

    /// Assigns pending tasks to nodes, and lets the orchestrator react to the assignments. Returns
    /// when the scheduler must run again.
    fn schedule(
        &mut self,
        view: &mut View,
        is_held: bool,
        boot_delay: Option<Duration>,
        context: &mut Context<'_>,
    ) -> Option<SystemTime> {
        let first_placed = view.decided.len();
        let retry_at = view.run(|store, changes| {
            // A task must not be placed away from a volume that has no record yet.
            if is_held || !self.unrecorded.is_empty() {
                return None;
            }
            match boot_delay {
                Some(delay) => Some(context.now + delay.min(BOOT_CHECK_INTERVAL)),
                None => self.scheduler.run(store, context, changes),
            }
        });

        let mut changes = Changes::default();
        orchestrator::reconcile_placed(
            &view.store,
            &view.decided[first_placed..],
            context,
            &mut changes,
        );
        // None of these changes is deferred, even if the batch is full.
        view.stage_partial(changes, |_| false);
        retry_at
    }

    /// Returns when to run again, given the `deadlines` that this run's loops have returned.
    fn wake_at(&self, deadlines: &[Option<SystemTime>], now: SystemTime) -> Option<SystemTime> {
        let has_volume_work = !self.volumes.is_empty() || !self.unrecorded.is_empty();
        if !self.services.is_empty() || !self.stacks.is_empty() || has_volume_work {
            return Some(now);
        }
        let timers = self.waiting.values().chain(self.expiring_volumes.values());
        deadlines.iter().copied().fold(timers.min().copied(), earliest)
    }
}

/// The store with the current pass's uncommitted changes applied.
struct View {
    store: Store,
    /// The changes applied so far, in order.
    decided: Vec<Change>,
    /// Keys of the objects changed so far.
    changed: BTreeSet<Key>,
    batch_limit: usize,
}

impl View {
    fn new(store: Store, batch_limit: usize) -> Self {
        Self { store, decided: Vec::new(), changed: BTreeSet::new(), batch_limit }
    }

    fn is_full(&self) -> bool {
        self.changed.len() >= self.batch_limit
    }

    /// Runs one control loop on the view, and stages its changes.
    fn run<T>(&mut self, decide: impl FnOnce(&Store, &mut Changes) -> T) -> T {
        let mut changes = Changes::default();
        let result = decide(&self.store, &mut changes);
        self.stage(changes);
        result
    }

    /// Applies a loop's changes to the view. Returns `false` if some tasks were deferred to the
    /// next pass. Later loops only see the applied changes, so the pass stays consistent.
    fn stage(&mut self, changes: Changes) -> bool {
        self.stage_partial(changes, |key| matches!(key, Key::Task(_)))
    }

    /// Applies changes to the view. Once the batch is full, defers those whose key matches
    /// `may_wait` and returns `false`.
    fn stage_partial(&mut self, changes: Changes, may_wait: impl Fn(Key) -> bool) -> bool {
        let changes = changes.into_vec();
        // Versions in the view are provisional; `merge` restores the committed versions.
        let version = self.store.version() + 1;
        let new = changes.iter().filter_map(Change::changed);
        let new: BTreeSet<Key> = new.filter(|key| !self.changed.contains(key)).collect();
        let fits = self.changed.len() + new.len() <= self.batch_limit;

        if fits && self.store.apply(version, changes.clone()).is_ok() {
            self.changed.extend(new);
            self.decided.extend(changes);
            return true;
        }

        // The changes conflict. A revision and its service must be applied atomically, so drop them
        // all instead of applying some.
        if fits && changes.iter().any(|change| matches!(change.changed(), Some(Key::Revision(_)))) {
            return true;
        }

        // Apply the changes individually. A change that conflicts with an earlier change in this
        // pass is dropped; the commit requeues its objects.
        let mut none_deferred = true;
        for change in changes {
            let key = change.changed();
            let is_new = key.is_some_and(|key| !self.changed.contains(&key));
            if is_new && self.is_full() && key.is_some_and(&may_wait) {
                none_deferred = false;
            } else if self.store.apply(version, vec![change.clone()]).is_ok() {
                self.changed.extend(key);
                self.decided.push(change);
            }
        }
        none_deferred
    }
}

/// Collapses the changes to one per object, based on the committed versions. Deletions precede puts
/// so that freed resources can be reused in the same change set.
fn merge(committed: &Store, decided: Vec<Change>) -> Vec<Change> {
    let mut order: Vec<Key> = Vec::new();
    let mut last: BTreeMap<Key, Change> = BTreeMap::new();
    let mut expected: BTreeMap<Key, u64> = BTreeMap::new();
    for change in decided {
        if let Change::Expect { key, version } = change {
            // Preconditions refer to the committed store.
            expected.insert(key, version);
        } else if let Some(key) = change.changed()
            && last.insert(key, change).is_none()
        {
            order.push(key);
        }
    }

    let mut merged: Vec<Change> =
        order.into_iter().filter_map(|key| rebase(committed, key, last.remove(&key)?)).collect();

    let nodes: BTreeSet<Key> = merged.iter().filter_map(node_of).collect();
    // Drop preconditions on nodes whose task assignments were deferred.
    let expected = expected.into_iter().filter_map(|(key, version)| match key {
        Key::Network(id) => Some((key, committed.network(id)?.meta.version)),
        Key::Stack(id) => Some((key, committed.stack(id)?.meta.version)),
        _ => nodes.contains(&key).then_some((key, version)),
    });
    merged.extend(expected.map(|(key, version)| Change::Expect { version, key }));

    // Preconditions describe the state before the change set, so they come first.
    merged.sort_by_key(|change| match change {
        Change::Expect { .. } => 0,
        Change::Delete { .. } => 1,
        Change::Put { .. }
        | Change::Report { .. }
        | Change::Observe { .. }
        | Change::RecordEvent(_) => 2,
    });
    merged
}

/// Makes the last change to the object `key` expect the object's committed version.
fn rebase(committed: &Store, key: Key, change: Change) -> Option<Change> {
    let expected = committed.object(key).map_or(0, |object| object.meta().version);
    match change {
        Change::Put { object, .. } => Some(Change::Put { expected, object }),
        // The object was created and deleted within this pass.
        Change::Delete { .. } if expected == 0 => None,
        Change::Delete { key, .. } => Some(Change::Delete { expected, key }),
        other @ (Change::Report { .. }
        | Change::Observe { .. }
        | Change::Expect { .. }
        | Change::RecordEvent(_)) => Some(other),
    }
}

/// Returns the node of the task that `change` writes, if any.
fn node_of(change: &Change) -> Option<Key> {
    match change {
        Change::Put { object: Object::Task(task), .. } => task.node.map(Key::Node),
        _ => None,
    }
}

#[cfg(test)]
mod tests;

//! Runs the control loops in sequence over a view of the store. Each loop sees the changes of the
//! preceding loops, and all changes commit as one change set.

mod conflict;
mod dependents;
mod removals;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use shoal_proto::{ServiceId, StackId, VolumeId};

use crate::allocator::Allocator;
use crate::clock_random::{Context, earliest};
use crate::mirror::Mirrors;
use crate::orchestrator::{self, LeaderState};
use crate::rules::{node_shutdown, payload_version};
use crate::scheduler::Scheduler;
use crate::store::{Change, Changes, Conflict, Event, Key, Object, Store, Volume};
use crate::volume_operation::backup::{BackupScheduler, policy};
use crate::{volume, volume_operation};
use dependents::DependentIndex;
pub use removals::Removals;

/// Number of changed objects per pass after which further tasks are deferred. This bounds the Raft
/// entry size and lets agents start before thousands of tasks are scheduled.
const MAX_BATCH_SIZE: usize = 2000;
/// Amount by which a reduced batch limit grows after each successful commit.
const BATCH_SIZE_STEP: usize = MAX_BATCH_SIZE / 20;

/// The leader's control loops and the objects that need reconciliation.
#[derive(Debug)]
pub struct Control {
    /// Current limit on changed objects per pass.
    batch_limit: usize,
    allocator: Allocator,
    services: BTreeSet<ServiceId>,
    stacks: BTreeSet<StackId>,
    volumes: BTreeSet<VolumeId>,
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
        let (services, left) = conflict::split(store, changes, conflict)?;
        for id in services {
            self.settled.remove(&id);
            self.services.insert(id);
            self.allocator.enqueue(id);
            self.volumes.extend(store.service_tasks(id).flat_map(|task| task.volumes()));
        }
        self.has_old_payloads = true;
        Some(left)
    }

    /// Queues every object for reconciliation. Used after missing commits.
    pub fn resync(&mut self, store: &Store) {
        self.services.extend(store.services().map(|service| service.id));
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
                    self.touch(service.id, &service.spec.name, service.stack);
                }
                Object::Task(task) => {
                    self.has_old_payloads |= task.state().is_terminal();
                    let stack = store.service(task.service).and_then(|service| service.stack);
                    self.touch(task.service, &task.service_name, stack);
                }
                Object::Stack(stack) => drop(self.stacks.insert(stack.id)),
                Object::Network(network) => self.stacks.extend(network.stack),
                // Tasks on a down or drained node must be rescheduled.
                Object::Node(node) => {
                    let there = store.node_tasks(node.id).map(|task| task.service);
                    let old = match event {
                        Event::Put { old: Some(Object::Node(old)), .. } => Some(old),
                        _ => None,
                    };
                    if old.is_some_and(|old| old.differs_only_in_logs(node)) {
                        continue;
                    }
                    // A port conflict that begins or ends decides the outcome of an update.
                    let both = old.into_iter().chain([node]);
                    let conflicts = both.flat_map(|node| &node.status.port_conflicts);
                    let refused =
                        conflicts.filter_map(|one| one.service_id.parse::<ServiceId>().ok());
                    for service in there.chain(refused).chain(self.dependents.global()) {
                        self.services.insert(service);
                        self.settled.remove(&service);
                    }
                }
                Object::Payload(_) | Object::Revision(_) | Object::StackRevision(_) => {
                    self.has_old_payloads = true;
                }
                _ => {}
            }
        }
    }

    fn touch(&mut self, id: ServiceId, name: &str, stack: Option<StackId>) {
        self.services.insert(id);
        self.settled.remove(&id);
        self.stacks.extend(stack);
        self.services.extend(self.dependents.dependents(name));
    }

    fn reconcile_volumes(&mut self, view: &mut View, context: &mut Context<'_>) {
        let mut changes = Changes::default();
        volume_operation::reconcile(&view.store, context, &mut changes);
        view.stage(changes);
        self.volumes.extend(
            self.expiring_volumes.iter().filter(|(_, at)| **at <= context.now).map(|(id, _)| *id),
        );
        self.expiring_volumes.retain(|_, at| *at > context.now);
        while !view.is_full()
            && let Some(id) = self.volumes.pop_first()
        {
            let mut changes = Changes::default();
            volume::reconcile::run(&view.store, id, context, &mut changes);
            let expiry = volume::reconcile::due_at(&view.store, id, context.now);
            self.expiring_volumes.extend(expiry.map(|at| (id, at)));
            if !changes.is_empty() && !view.stage(changes) {
                self.volumes.insert(id);
            }
        }
        if self.has_storage_changes {
            let (store, mut changes) = (&view.store, Changes::default());
            let is_covered = |one: &Volume| policy::effective(store, one, None).is_ok();
            volume::storage::reconcile(store, is_covered, context, &mut changes);
            // The changes may fail to commit.
            self.has_storage_changes = !changes.is_empty();
            view.stage(changes);
        }
    }

    /// Runs one pass of all control loops. `store` must be at the last observed commit, and
    /// `uptime` must come from a monotonic clock.
    ///
    /// Processed objects are dequeued, so call [`Self::handle_conflict`] or [`Self::resync`] if the
    /// changes fail to commit.
    pub fn run(&mut self, store: &Store, uptime: Duration, context: &mut Context<'_>) -> Pass {
        self.leader_state.observe(store, uptime);
        if self.ran_at == SystemTime::UNIX_EPOCH && node_shutdown::suspends_quorum(store) {
            self.booted_at = Some(uptime);
        }
        let since_boot = self.booted_at.map(|at| uptime.saturating_sub(at));
        let boot_delay = since_boot.and_then(|time| node_shutdown::placement_delay(store, time));
        self.booted_at = self.booted_at.filter(|_| boot_delay.is_some());
        let is_held = store.holds_tasks();
        if std::mem::replace(&mut self.was_held, is_held) && !is_held {
            self.resync(store);
        }
        let mut view = View::new(store.clone(), self.batch_limit);
        // If the wall clock moved backward, the stored deadlines are no longer valid.
        let is_set_back = context.now < std::mem::replace(&mut self.ran_at, context.now);
        let is_due = |at: &SystemTime| is_set_back || *at <= context.now;
        let due = self.waiting.iter().filter(|(_, at)| is_due(at)).map(|(id, _)| *id);
        self.services.extend(due);
        // First, so that a full batch never delays a failover.
        let mut changes = Changes::default();
        let mirror_delay = self.mirrors.run_if_due(&view.store, uptime, context, &mut changes);
        view.stage(changes);
        self.reconcile_volumes(&mut view, context);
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
        for id in std::mem::take(&mut self.stacks) {
            let Some(stack) = view.store.stack(id).cloned() else { continue };
            let mut changes = Changes::default();
            orchestrator::reconcile_stack(&view.store, &stack, context, &mut changes);
            // The stack's services may not all fit in one Raft entry.
            if !view.stage_partial(changes, |_| true) {
                self.stacks.insert(id);
            }
        }
        let mut changes = Changes::default();
        self.allocator.run(&view.store, context, &mut changes);
        view.stage(changes);
        let mut changes = Changes::default();
        let retry_at = match boot_delay {
            _ if is_held => None,
            Some(delay) => Some(context.now + delay),
            None => self.scheduler.run(&view.store, context, &mut changes),
        };
        let placed = view.decided.len();
        view.stage(changes);
        let mut changes = Changes::default();
        orchestrator::reconcile_placed(&view.store, &view.decided[placed..], context, &mut changes);
        view.stage_partial(changes, |_| false);
        if std::mem::take(&mut self.has_old_payloads) {
            let mut changes = Changes::default();
            payload_version::collect(&view.store, &mut changes);
            view.stage(changes);
        }
        let mut changes = Changes::default();
        let backup_at = self.backups.run(&view.store, context, &mut changes);
        view.stage(changes);
        let mut move_at = None;
        if !is_held && view.decided.is_empty() && self.services.is_empty() {
            let mut changes = Changes::default();
            move_at =
                orchestrator::rebalance(&view.store, &mut self.leader_state, context, &mut changes);
            view.stage(changes);
        }
        let changes = merge(store, view.decided);
        let mut wake_at = earliest(retry_at, self.waiting.values().min().copied());
        wake_at = earliest(wake_at, mirror_delay.map(|delay| context.now + delay));
        wake_at = earliest(wake_at, earliest(move_at, backup_at));
        wake_at = earliest(wake_at, self.expiring_volumes.values().min().copied());
        if !self.services.is_empty() || !self.stacks.is_empty() || !self.volumes.is_empty() {
            wake_at = Some(context.now);
        }
        Pass { changes, wake_at }
    }
}

/// The store with the current pass's uncommitted changes applied.
struct View {
    store: Store,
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
        // A revision and its service must be applied atomically.
        if fits && changes.iter().any(|one| matches!(one.changed(), Some(Key::Revision(_)))) {
            return true;
        }
        // Apply the changes individually. A change that conflicts with an earlier change in this
        // pass is dropped; the commit requeues its objects.
        let mut has_all = true;
        for change in changes {
            let key = change.changed();
            let is_new = key.is_some_and(|key| !self.changed.contains(&key));
            if is_new && self.is_full() && key.is_some_and(&may_wait) {
                has_all = false;
            } else if self.store.apply(version, vec![change.clone()]).is_ok() {
                self.changed.extend(key);
                self.decided.push(change);
            }
        }
        has_all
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
    let mut merged: Vec<Change> = order
        .into_iter()
        .filter_map(|key| {
            let committed = committed.object(key).map_or(0, |object| object.meta().version);
            match last.remove(&key)? {
                Change::Put { object, .. } => Some(Change::Put { expected: committed, object }),
                // The object was created and deleted within this pass.
                Change::Delete { .. } if committed == 0 => None,
                Change::Delete { key, .. } => Some(Change::Delete { expected: committed, key }),
                other @ (Change::Report { .. }
                | Change::Observe { .. }
                | Change::Expect { .. }
                | Change::RecordEvent(_)) => Some(other),
            }
        })
        .collect();
    let nodes: BTreeSet<Key> = merged.iter().filter_map(node_of).collect();
    // Drop preconditions on nodes whose task assignments were deferred.
    let expected = expected.into_iter().filter_map(|(key, version)| match key {
        Key::Network(id) => Some((key, committed.network(id)?.meta.version)),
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

/// Returns the node of the task that `change` writes, if any.
fn node_of(change: &Change) -> Option<Key> {
    match change {
        Change::Put { object: Object::Task(task), .. } => task.node.map(Key::Node),
        _ => None,
    }
}

#[cfg(test)]
mod tests;

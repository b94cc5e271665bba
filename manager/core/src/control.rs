//! Runs the control loops over a view of the store, one after the other: each sees what those
//! before it decided, and all that they decide commits as one change set.

mod conflict;
mod dependents;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use shoal_proto::{ServiceId, StackId};

use crate::allocator::Allocator;
use crate::context::{Context, earliest};
use crate::orchestrator::{self, Memory};
use crate::payload;
use crate::scheduler::Scheduler;
use crate::store::{Change, Changes, Conflict, Event, Key, Object, Store};
use dependents::Followers;

/// Objects that one pass changes before further tasks wait for the next: a raft entry has an end, and
/// agents shall not wait for the last task of thousands to be placed.
const MOST: usize = 2000;
/// After a pass that was too large, each that commits lets the next be larger by this.
const MORE: usize = MOST / 20;

/// The control loops of a leader, with what has changed since they last ran.
#[derive(Debug)]
pub struct Control {
    /// Objects that a pass changes before further tasks wait.
    most: usize,
    allocator: Allocator,
    services: BTreeSet<ServiceId>,
    stacks: BTreeSet<StackId>,
    /// Services to look at again at a time, whatever happens until then.
    waiting: BTreeMap<ServiceId, SystemTime>,
    /// When the loops last ran.
    ran_at: SystemTime,
    /// Services that have one task of the newest spec in each slot, all of them on their way to
    /// running or there: that one gets further is no news to their own loop.
    settled: BTreeSet<ServiceId>,
    followers: Followers,
    memory: Memory,
    scheduler: Scheduler,
    /// Whether a version of a secret or config may have come out of use.
    has_old_payloads: bool,
}

/// What one run decided.
#[derive(Debug, Default)]
pub struct Pass {
    /// To be committed, whole or not at all.
    pub changes: Vec<Change>,
    /// When to run again at the latest.
    pub wake_at: Option<SystemTime>,
}

impl Control {
    /// Loops that look at everything first, as a new leader must.
    #[must_use]
    pub fn new(store: &Store) -> Self {
        let mut control = Self {
            most: MOST,
            allocator: Allocator::default(),
            services: BTreeSet::new(),
            stacks: BTreeSet::new(),
            waiting: BTreeMap::new(),
            ran_at: SystemTime::UNIX_EPOCH,
            settled: BTreeSet::new(),
            followers: Followers::default(),
            memory: Memory::default(),
            scheduler: Scheduler::default(),
            has_old_payloads: true,
        };
        control.resync(store);
        control
    }

    /// What a pass decided was too large for one entry: the next ones are smaller.
    pub fn decide_less(&mut self) {
        self.most = (self.most / 2).max(1);
    }

    /// A pass has committed.
    pub fn committed(&mut self) {
        self.most = (self.most + MORE).min(MOST);
    }

    /// Somebody was faster. Returns what is left to try of the changes that were to commit; what the conflict
    /// is about is decided on again in the next pass. None: all of it is, and [`Self::resync`] is to be called.
    pub fn give_way(
        &mut self,
        store: &Store,
        changes: Vec<Change>,
        conflict: &Conflict,
    ) -> Option<Vec<Change>> {
        let (services, left) = conflict::divide(store, changes, conflict)?;
        for id in services {
            self.settled.remove(&id);
            self.services.insert(id);
            self.allocator.look_at(id);
        }
        self.has_old_payloads = true;
        Some(left)
    }

    /// Looks at everything again: commits were missed.
    pub fn resync(&mut self, store: &Store) {
        self.services.extend(store.services().map(|service| service.id));
        self.settled.clear();
        self.followers = Followers::of(store);
        self.allocator.look_at_all(store);
        self.stacks.extend(store.stacks().map(|stack| stack.id));
        self.scheduler = Scheduler::new(store);
        self.has_old_payloads = true;
    }

    /// Notes what a commit has changed. Every commit is to be told of, in order.
    pub fn observe(&mut self, store: &Store, events: &[Event]) {
        self.scheduler.observe(store.version(), events);
        for event in events {
            if let Some(task) = event.progress()
                && self.settled.contains(&task.service)
            {
                self.services.extend(self.followers.dependents(&task.service_name));
                continue;
            }
            self.allocator.observe(event);
            match event {
                Event::Put { new: Object::Service(service), .. } => self.followers.put(service),
                Event::Deleted(Object::Service(service)) => self.followers.remove(service.id),
                _ => {}
            }
            // A stack that is removed hands them over by parts.
            if let Event::Put { old: Some(Object::Payload(old)), .. } = event {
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
                // What is on a node that is lost or to be emptied is made anew elsewhere.
                Object::Node(node) => {
                    let there = store.node_tasks(node.id).map(|task| task.service);
                    for service in there.chain(self.followers.global()) {
                        self.services.insert(service);
                        self.settled.remove(&service);
                    }
                }
                Object::Payload(_) | Object::Revision(_) => self.has_old_payloads = true,
                Object::Cluster(_) | Object::Container(_) => {}
            }
        }
    }

    fn touch(&mut self, id: ServiceId, name: &str, stack: Option<StackId>) {
        self.services.insert(id);
        self.settled.remove(&id);
        self.stacks.extend(stack);
        self.services.extend(self.followers.dependents(name));
    }

    /// Decides. `store` is as of the last commit observed. What it looked at counts as seen; when the
    /// changes don't commit, call [`Self::give_way`] or [`Self::resync`]. `uptime` counts from any origin on a clock that nobody sets.
    pub fn run(&mut self, store: &Store, uptime: Duration, context: &mut Context<'_>) -> Pass {
        self.memory.observe(store, uptime);
        let mut view = View::new(store.clone(), self.most);
        // The times that were waited for are of a clock that has been set back since.
        let is_set_back = context.now < std::mem::replace(&mut self.ran_at, context.now);
        let is_due = |at: &SystemTime| is_set_back || *at <= context.now;
        let due = self.waiting.iter().filter(|(_, at)| is_due(at)).map(|(id, _)| *id);
        self.services.extend(due);
        let mut in_part = BTreeSet::new();
        while !view.is_full()
            && let Some(id) = self.services.pop_first()
        {
            self.waiting.remove(&id);
            let Some(service) = view.store.service(id).cloned() else { continue };
            let mut changes = Changes::default();
            let wake_at = orchestrator::reconcile_service(
                &view.store,
                &service,
                &mut self.memory,
                context,
                &mut changes,
            );
            if changes.is_empty() && orchestrator::is_settled(&view.store, &service) {
                self.settled.insert(id);
            }
            if !view.take(changes) {
                in_part.insert(id);
            }
            self.waiting.extend(wake_at.map(|at| (id, at)));
        }
        self.services.extend(in_part);
        for id in std::mem::take(&mut self.stacks) {
            let Some(stack) = view.store.stack(id).cloned() else { continue };
            let mut changes = Changes::default();
            orchestrator::reconcile_stack(&view.store, &stack, context, &mut changes);
            // Its services may be too large for one entry together.
            if !view.take_some(changes, |_| true) {
                self.stacks.insert(id);
            }
        }
        let mut changes = Changes::default();
        self.allocator.run(&view.store, context, &mut changes);
        view.take(changes);
        let mut changes = Changes::default();
        let retry_at = self.scheduler.run(&view.store, context, &mut changes);
        let placed = view.decided.len();
        view.take(changes);
        let mut changes = Changes::default();
        orchestrator::give_up_replaced(&view.store, &view.decided[placed..], context, &mut changes);
        view.take(changes);
        if std::mem::take(&mut self.has_old_payloads) {
            let mut changes = Changes::default();
            payload::collect(&view.store, &mut changes);
            view.take(changes);
        }
        let mut move_at = None;
        if view.decided.is_empty() && self.services.is_empty() {
            let mut changes = Changes::default();
            move_at = orchestrator::rebalance(&view.store, &mut self.memory, context, &mut changes);
            view.take(changes);
        }
        let changes = merge(store, view.decided);
        let mut wake_at = earliest(retry_at, self.waiting.values().min().copied());
        wake_at = earliest(wake_at, move_at);
        if !self.services.is_empty() || !self.stacks.is_empty() {
            wake_at = Some(context.now);
        }
        Pass { changes, wake_at }
    }
}

/// The store as it will be when what was decided so far commits.
struct View {
    store: Store,
    decided: Vec<Change>,
    /// What is changed by that.
    changed: BTreeSet<Key>,
    most: usize,
}

impl View {
    fn new(store: Store, most: usize) -> Self {
        Self { store, decided: Vec::new(), changed: BTreeSet::new(), most }
    }

    fn is_full(&self) -> bool {
        self.changed.len() >= self.most
    }

    /// Adds what a loop has decided. False when some tasks have to wait for the next pass: whatever comes
    /// after in this one builds on what has its place, so that the pass commits as a whole.
    fn take(&mut self, changes: Changes) -> bool {
        self.take_some(changes, |key| matches!(key, Key::Task(_)))
    }

    /// The same where other objects may wait too.
    fn take_some(&mut self, changes: Changes, may_wait: impl Fn(Key) -> bool) -> bool {
        let changes = changes.into_vec();
        // Versions inside a pass are the view's own; `merge` puts the committed ones back.
        let version = self.store.version() + 1;
        let new = changes.iter().filter_map(Change::changed);
        let new: BTreeSet<Key> = new.filter(|key| !self.changed.contains(key)).collect();
        let fits = self.changed.len() + new.len() <= self.most;
        if fits && self.store.apply(version, changes.clone()).is_ok() {
            self.changed.extend(new);
            self.decided.extend(changes);
            return true;
        }
        // A revision and what it is of go together, or not at all.
        if fits && changes.iter().any(|one| matches!(one.changed(), Some(Key::Revision(_)))) {
            return true;
        }
        // One by one. A decision that contradicts one made before it in the same pass waits for the next:
        // the commit in between makes its objects dirty again.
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

/// One change an object, against the version that is committed. Deletions come first: what they
/// free may be given again in the same set.
fn merge(committed: &Store, decided: Vec<Change>) -> Vec<Change> {
    let mut order: Vec<Key> = Vec::new();
    let mut last: BTreeMap<Key, Change> = BTreeMap::new();
    let mut expected: BTreeMap<Key, u64> = BTreeMap::new();
    for change in decided {
        if let Change::Expect { key, version } = change {
            // What it rests on is of the store as committed.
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
                // Made and taken away again within the pass.
                Change::Delete { .. } if committed == 0 => None,
                Change::Delete { key, .. } => Some(Change::Delete { expected: committed, key }),
                other @ (Change::Report { .. }
                | Change::Observe { .. }
                | Change::Expect { .. }
                | Change::Tell(_)) => Some(other),
            }
        })
        .collect();
    let nodes: BTreeSet<Key> = merged.iter().filter_map(node_of).collect();
    // Others were to have tasks that wait.
    let expected = expected.into_iter().filter(|(key, _)| nodes.contains(key));
    merged.extend(expected.map(|(key, version)| Change::Expect { version, key }));
    // What is expected is of before the set: it comes first.
    merged.sort_by_key(|change| match change {
        Change::Expect { .. } => 0,
        Change::Delete { .. } => 1,
        Change::Put { .. } | Change::Report { .. } | Change::Observe { .. } | Change::Tell(_) => 2,
    });
    merged
}

/// Where the change puts a task.
fn node_of(change: &Change) -> Option<Key> {
    match change {
        Change::Put { object: Object::Task(task), .. } => task.node.map(Key::Node),
        _ => None,
    }
}

#[cfg(test)]
mod tests;

//! Finds the operations that a change set starts, and asks the table of conflicts about them.
//!
//! The requests are derived from the written objects, so every command and client takes its turn
//! without naming the table, and a change that disturbs nothing never waits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::ServiceId;
use shoal_proto::v1::{NodeAvailability, RunState, TaskState, VolumeOperationKind};

use crate::conflict::{self, Action, Request, Scope, Turn};
use crate::orchestrator::finished_work;
use crate::rules::origin::Origin;
use crate::rules::revision::replicas;
use crate::store::{Change, Changes, Key, Node, Object, Service, Stack, Store, Task, Volume};

/// The ends of the operations that a request replaces. The request is decided again on the state
/// after them, and both commit at once, so no waiter can take its turn in between.
pub struct Replacement {
    preview: Store,
    endings: Changes,
}

impl Replacement {
    /// Returns a replacement that has ended nothing.
    #[must_use]
    pub fn new(store: &Store) -> Self {
        Self { preview: store.clone(), endings: Changes::default() }
    }

    /// Returns the state after the endings.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.preview
    }

    /// Returns whether no operation has been ended.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.endings.is_empty()
    }

    /// Adds an `ending` that was decided on [`Self::store`]. If the store rejects it, its operation
    /// continues, and the request waits.
    pub(crate) fn add(&mut self, ending: Changes) {
        // The version stays, so that no decision refers to an entry that does not exist yet.
        let version = self.preview.version();
        if self.preview.apply(version, ending.as_slice().to_vec()).is_ok() {
            self.endings.merge(ending);
        }
    }

    /// Adds the endings to the request's `changes`, which were decided on [`Self::store`].
    pub fn include_in(self, changes: &mut Changes) {
        if !self.is_empty() {
            let requested = std::mem::replace(changes, self.endings);
            changes.merge(requested);
        }
    }
}

/// Judges `changes`. If they may proceed, they also come to expect the records in which a
/// conflicting operation would start, so that only one of two concurrent commits succeeds.
pub fn admit(store: &Store, origin: Origin, now: SystemTime, changes: &mut Changes) -> Turn {
    let requests = requests(store, changes, origin);
    admit_as(store, &requests, now, changes)
}

/// Works like [`admit`] for a caller that has adjusted the [`requests`] of `changes`.
pub fn admit_as(
    store: &Store,
    requests: &[Request],
    now: SystemTime,
    changes: &mut Changes,
) -> Turn {
    let turn = conflict::turn(store, requests, now);
    if turn == Turn::Proceed {
        expect_unchanged(store, requests, changes);
    }
    turn
}

/// Returns the operations that `changes` start, at most one for each action.
#[must_use]
pub fn requests(store: &Store, changes: &Changes, origin: Origin) -> Vec<Request> {
    let written: Vec<&Object> = changes.as_slice().iter().filter_map(written_object).collect();
    let restored = written.iter().find_map(|object| match object {
        Object::Restore(restore) if restore.plan.is_some() => Some(&restore.status.stack),
        _ => None,
    });
    if let Some(stack) = restored {
        return vec![Request { action: Action::Restore, scope: Scope::of_stack(stack) }];
    }

    let services = written.iter().filter_map(|object| match object {
        Object::Service(service) => Some(service.id),
        _ => None,
    });
    let services = services.collect();
    let mut finder = Finder { store, origin, written: &written, services, scopes: BTreeMap::new() };
    for object in &written {
        match object {
            Object::Stack(stack) => finder.stack(stack),
            Object::Service(service) => finder.service(service),
            Object::Task(task) => finder.task(task),
            Object::Volume(volume) => finder.volume(volume),
            Object::Node(node) => finder.node(node),
            _ => {}
        }
    }
    finder.scopes.into_iter().map(|(action, scope)| Request { action, scope }).collect()
}

fn written_object(change: &Change) -> Option<&Object> {
    match change {
        Change::Put { object, .. } => Some(object),
        _ => None,
    }
}

fn expect_unchanged(store: &Store, requests: &[Request], changes: &mut Changes) {
    let mut covered: BTreeSet<Key> =
        changes.as_slice().iter().filter_map(Change::changed).collect();
    for Request { scope, .. } in requests {
        let stacks = scope.stacks.iter().filter_map(|name| store.stack_by_name(name));
        let stacks = stacks.map(|stack| Object::Stack(Arc::clone(stack)));
        let volumes = scope.related_volumes(store).into_values();
        let volumes = volumes.map(|volume| Object::Volume(Arc::clone(volume)));

        for object in stacks.chain(volumes).filter(|object| covered.insert(object.key())) {
            changes.expect(&object);
        }
    }
}

/// Collects the scope of each action in a change set.
struct Finder<'a> {
    store: &'a Store,
    origin: Origin,
    written: &'a [&'a Object],
    /// The services in `written`.
    services: BTreeSet<ServiceId>,
    scopes: BTreeMap<Action, Scope>,
}

impl Finder<'_> {
    /// Returns the action of a change that replaces tasks.
    fn update_action(&self) -> Action {
        match self.origin {
            Origin::Deploy => Action::Deploy,
            Origin::GitSync => Action::Sync,
            Origin::ImageUpdate => Action::ImageUpdate,
            Origin::Rollback => Action::Rollback,
            Origin::AutomaticRollback => Action::AutomaticRollback,
            Origin::Restore => Action::VolumeRestore,
            Origin::Edit | Origin::Clone => Action::Update,
        }
    }

    fn scope(&mut self, action: Action) -> &mut Scope {
        self.scopes.entry(action).or_default()
    }

    fn stack(&mut self, new: &Stack) {
        let old = self.store.stack(new.id);
        let name = new.spec.name.clone();
        if new.removing && old.is_some_and(|old| !old.removing) {
            let scope = self.scope(Action::Remove);
            scope.stacks.insert(name);
            scope.is_whole = true;
        } else if old.is_none_or(|old| old.revision != new.revision || old.rollout != new.rollout) {
            self.scope(self.update_action()).stacks.insert(name);
        }
    }

    fn service(&mut self, new: &Service) {
        let store = self.store;
        let old = store.service(new.id);
        let runs_anew = old.is_none_or(|old| {
            (old.spec_version, old.job.iteration) != (new.spec_version, new.job.iteration)
        });

        self.migration(new, runs_anew);

        let Some(old) = old else { return };
        if let Some(action) = self.service_action(old, new, runs_anew) {
            self.scope(action).add_service(store, old);
        }
    }

    /// A task that does not run is written in order to retry or resume it.
    fn task(&mut self, new: &Task) {
        let store = self.store;
        let is_running = |old: &Task| {
            matches!(old.state(), TaskState::Starting | TaskState::Running) && !old.is_suspended()
        };
        let is_service_written = self.services.contains(&new.service);
        if is_service_written || store.task(new.id).is_some_and(|old| is_running(old)) {
            return;
        }

        if let Some(service) = store.service(new.service) {
            let runs_anew = false;
            self.migration(service, runs_anew);
        }
    }

    /// Any write to a migration with unfinished work may run it, which changes the data of every
    /// service of its stack.
    fn migration(&mut self, service: &Service, runs_anew: bool) {
        let Some(stack) = self.stack_of(service) else { return };
        let is_off = stack.removing
            || service.removing
            || service.is_stopped()
            || replicas(&service.spec) == Some(0);
        if is_off || !conflict::is_migration(stack, service) {
            return;
        }

        let name = stack.spec.name.clone();
        let is_settled = finished_work::is_complete(self.store, service)
            || finished_work::is_canceled(self.store, service);
        if runs_anew || !is_settled {
            let scope = self.scope(self.update_action());
            scope.stacks.insert(name);
            scope.is_whole = true;
        }
    }

    fn service_action(&self, old: &Service, new: &Service, runs_anew: bool) -> Option<Action> {
        let enters = |state: RunState| new.run.state() == state && old.run.state() != state;
        let is_scaled_down = replicas(&new.spec) < replicas(&old.spec);
        let is_emptied = is_scaled_down && replicas(&new.spec) == Some(0);
        let is_removed = new.removing && !old.removing;
        let ends = is_removed || is_emptied || enters(RunState::Stopped);

        // A deploy that drops a service is no explicit request to interrupt its work.
        if ends && self.origin == Origin::Edit {
            Some(Action::Stop)
        } else if ends || runs_anew || is_scaled_down || enters(RunState::Restarting) {
            Some(self.update_action())
        } else {
            enters(RunState::Started).then_some(Action::Start)
        }
    }

    /// Returns the service's stack as the change set leaves it.
    fn stack_of(&self, service: &Service) -> Option<&Stack> {
        let id = service.stack?;
        let written = self.written.iter().rev().find_map(|object| match object {
            Object::Stack(stack) if stack.id == id => Some(stack),
            _ => None,
        });
        written.or_else(|| self.store.stack(id)).map(Arc::as_ref)
    }

    fn volume(&mut self, new: &Volume) {
        use VolumeOperationKind as Kind;

        let store = self.store;
        let earlier = store.volume(new.id).and_then(|old| old.operation.as_ref());
        let Some(operation) = new.running_operation() else { return };
        if earlier.is_some_and(|earlier| earlier.id == operation.id) {
            return;
        }

        match operation.kind() {
            Kind::Backup | Kind::OfflineBackup => {
                self.scope(Action::VolumeBackup).add_volume(store, new);
            }
            Kind::Move | Kind::Switch => self.scope(Action::Move).add_volume(store, new),
            // A conversion is part of a rollout.
            Kind::Convert => {
                for service in new.services().filter_map(|name| store.service_by_name(name)) {
                    self.scope(self.update_action()).add_service(store, service);
                }
            }
            Kind::Import | Kind::Restore => {
                self.scope(Action::VolumeRestore).add_volume(store, new);
            }
            Kind::Copy => {
                let originals = operation.originals.values();
                for original in originals.filter_map(|copy| store.volume_by_name(&copy.name)) {
                    self.scope(Action::Clone).add_volume(store, original);
                }
            }
            Kind::Unspecified => {}
        }
    }

    fn node(&mut self, new: &Node) {
        let store = self.store;
        let is_drained = |node: &Node| node.spec.availability() == NodeAvailability::Drain;
        if !is_drained(new) || store.node(new.id).is_none_or(|old| is_drained(old)) {
            return;
        }

        let tasks = store.node_tasks(new.id).filter(|task| task.is_live() && !store.is_lost(task));
        for service in tasks.filter_map(|task| store.service(task.service)) {
            self.scope(Action::Drain).add_service(store, service);
        }
    }
}

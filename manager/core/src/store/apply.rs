//! Applies the changes of a Raft entry to the store's tables and indexes.

use std::sync::Arc;

use shoal_proto::v1::TaskStatus;
use shoal_proto::{NodeId, TaskId};

use super::{Change, Conflict, Event, Key, Object, Observation, Store, Task};

impl Store {
    /// Applies `changes` atomically. `index` is the entry's Raft index and becomes the version of
    /// the changed objects.
    ///
    /// # Errors
    ///
    /// Returns the first conflict. The store is then unchanged except for its version.
    pub fn apply(&mut self, index: u64, changes: Vec<Change>) -> Result<Vec<Event>, Conflict> {
        self.version = index;
        let mut next = self.clone();
        let mut events = Vec::with_capacity(changes.len());
        for change in changes {
            next.apply_one(index, change, &mut events)?;
        }
        next.check_invariants(self, &events)?;
        next.update_reservations(self, &mut events)?;
        *self = next;
        Ok(events)
    }

    fn apply_one(
        &mut self,
        index: u64,
        change: Change,
        events: &mut Vec<Event>,
    ) -> Result<(), Conflict> {
        match change {
            Change::Put { expected, object } => events.push(self.put(index, expected, object)?),
            Change::Delete { expected, key } => {
                let Some(old) = self.object(key) else {
                    return Err(Conflict::Stale { key, expected, found: 0 });
                };
                check_version(&old, expected)?;
                // Revisions are deleted together with their service or stack.
                let owned: Vec<_> = match key {
                    Key::Service(id) => self.revisions(id).cloned().map(Object::Revision).collect(),
                    Key::Stack(id) => {
                        self.stack_revisions(id).cloned().map(Object::StackRevision).collect()
                    }
                    _ => Vec::new(),
                };
                owned.iter().for_each(|revision| self.remove(revision));
                events.extend(owned.into_iter().map(Event::Deleted));
                self.remove(&old);
                events.push(Event::Deleted(old));
            }
            Change::Expect { version, key } => {
                let found = self.object(key).map_or(0, |object| object.meta().version);
                if found != version {
                    return Err(Conflict::Stale { key, expected: version, found });
                }
            }
            Change::Report { task, status } => events.extend(self.apply_report(task, status)),
            Change::Observe { node, seen } => events.extend(self.apply_observation(node, seen)),
            Change::RecordEvent(entry) => self.history.add(*entry),
        }
        Ok(())
    }

    fn put(&mut self, index: u64, expected: u64, object: Object) -> Result<Event, Conflict> {
        let key = object.key();
        let old = self.object(key);
        match &old {
            Some(old) => check_version(old, expected)?,
            None if expected != 0 => return Err(Conflict::Stale { key, expected, found: 0 }),
            None => {}
        }
        let new = Self::set_managed_fields(index, old.as_ref(), object);
        if let Some(old) = &old {
            self.indexes.remove(old);
        }
        self.insert(new.clone());
        Ok(Event::Put { old, new })
    }

    /// Sets the fields that writers do not control: versions, the creation time, a node's observed
    /// state, and any task status that the agent has reported since the writer's read.
    fn set_managed_fields(index: u64, old: Option<&Object>, mut object: Object) -> Object {
        let meta = object.meta_mut();
        meta.version = index;
        meta.created_version = index;
        if let Some(old) = old {
            meta.created_version = old.meta().created_version;
            meta.created_at = old.meta().created_at;
        }

        // An update keeps the index of the entry that started it. Its start time identifies it.
        if let Object::Service(new) = &mut object {
            let old = match old {
                Some(Object::Service(old)) => Some(&old.update),
                _ => None,
            };
            let same_update = old.filter(|old| old.started_at == new.update.started_at);
            let if_new_update = if new.update.started_at.is_some() { index } else { 0 };
            let started_version = same_update.map_or(if_new_update, |old| old.started_version);
            if new.update.started_version != started_version {
                Arc::make_mut(new).update.started_version = started_version;
            }
        }

        // Once a task is scheduled, a writer can only advance its state.
        if let (Some(Object::Task(old)), Object::Task(new)) = (old, &mut object)
            && old.node.is_some()
            && old.state() >= new.state()
        {
            Arc::make_mut(new).status = old.status.clone();
        }

        // Only `Change::Observe` changes the observed state of an existing node.
        if let (Some(Object::Node(old)), Object::Node(new)) = (old, &mut object) {
            let new = Arc::make_mut(new);
            (new.description, new.status) = (old.description.clone(), old.status.clone());
        }
        object
    }

    /// Updates a node's observed state. Returns `None` if the node is gone or nothing changes.
    fn apply_observation(&mut self, id: NodeId, seen: Observation) -> Option<Event> {
        let old = self.tables.nodes.get(&id)?.clone();
        let mut new = (*old).clone();
        match seen {
            Observation::Description(description) => new.description = *description,
            Observation::Volumes(volumes) => new.description.volumes = volumes,
            Observation::Status(status) => new.status = *status,
        }
        if new == *old {
            return None;
        }
        let (old, new) = (Object::Node(old), Object::Node(Arc::new(new)));
        self.indexes.remove(&old);
        self.insert(new.clone());
        Some(Event::Put { old: Some(old), new })
    }

    /// Updates a task's status. Returns `None` if the task is gone or the report is outdated.
    fn apply_report(&mut self, id: TaskId, status: TaskStatus) -> Option<Event> {
        let old = self.tables.tasks.get(&id)?.clone();
        if !is_update(&old.status, &status) {
            return None;
        }
        let new = Arc::new(Task { status, ..(*old).clone() });
        // Fast path: most reports change no indexed field.
        let keeps_indexes = old.node.is_some()
            && !new.state().is_terminal()
            && old.status.ports == new.status.ports;
        if keeps_indexes {
            self.tables.tasks.insert(id, new.clone());
        } else {
            self.indexes.remove(&Object::Task(old.clone()));
            self.insert(Object::Task(new.clone()));
        }
        Some(Event::Put { old: Some(Object::Task(old)), new: Object::Task(new) })
    }

    /// Shares the spec and service name between tasks of a service. Copies would dominate the
    /// memory of a large store.
    fn share_allocations(&self, task: &mut Arc<Task>) {
        let others = self.indexes.tasks_by_service.get(&task.service);
        let other = others.and_then(|ids| ids.get_max()).and_then(|id| self.tables.tasks.get(id));
        let Some(other) = other else { return };
        if !Arc::ptr_eq(&other.spec, &task.spec) && other.spec == task.spec {
            Arc::make_mut(task).spec = Arc::clone(&other.spec);
        }
        if !Arc::ptr_eq(&other.service_name, &task.service_name)
            && other.service_name == task.service_name
        {
            Arc::make_mut(task).service_name = Arc::clone(&other.service_name);
        }
    }

    pub(super) fn insert(&mut self, mut object: Object) {
        if let Object::Task(task) = &mut object {
            self.share_allocations(task);
        }
        self.indexes.insert(&object);
        self.tables.insert(object);
    }

    fn remove(&mut self, object: &Object) {
        self.indexes.remove(object);
        self.tables.remove(object.key());
    }
}

fn check_version(old: &Object, expected: u64) -> Result<(), Conflict> {
    let found = old.meta().version;
    if found == expected {
        return Ok(());
    }
    Err(Conflict::Stale { key: old.key(), expected, found })
}

/// Returns whether a report should replace the stored status. States only increase, and terminal
/// states are final.
pub(crate) fn is_update(known: &TaskStatus, reported: &TaskStatus) -> bool {
    reported.state() >= known.state() && !known.state().is_terminal() && reported != known
}

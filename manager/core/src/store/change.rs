//! Changes proposed by the control loops and the API, and the events or conflicts that result from
//! applying them.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::v1::{HistoryEntry, NodeDescription, NodeStatus, TaskStatus, VolumeCopy};
use shoal_proto::{NodeId, TaskId};

use super::kind::{Key, Object};
use super::object::{Meta, Service, Stack, Task};
use super::unique_keys::Claim;
use crate::clock_random::Context;

/// One operation in a change set.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::large_enum_variant)] // Most changes are task reports.
pub enum Change {
    /// Creates an object or replaces the version that the writer read.
    Put {
        /// The version read; 0 for an object that must not exist yet.
        expected: u64,
        /// The new content; its version is set when it commits.
        object: Object,
    },
    /// Deletes an object.
    Delete {
        /// The version read.
        expected: u64,
        /// The object to delete.
        key: Key,
    },
    /// Asserts that an object still has the given version, without modifying it.
    Expect {
        /// The version read.
        version: u64,
        /// The object to check.
        key: Key,
    },
    /// A task status report from an agent. Dropped if it would move the state backward or the task
    /// no longer exists.
    Report {
        /// The task ID.
        task: TaskId,
        /// The reported status.
        status: TaskStatus,
    },
    /// An update to a node's observed state. It is unversioned, so it does not invalidate decisions
    /// based on the node's spec.
    Observe {
        /// The node ID.
        node: NodeId,
        /// The new observed state.
        seen: Observation,
    },
    /// Appends a node event to the history without changing any object. The entry is numbered on
    /// commit.
    RecordEvent(Box<HistoryEntry>),
}

/// A part of a node's observed state.
#[derive(Debug, Clone, PartialEq)]
pub enum Observation {
    /// The host description reported by the agent.
    Description(Box<NodeDescription>),
    /// Only the volume list of the description.
    Volumes(BTreeMap<String, VolumeCopy>),
    /// The node's status, including reachability.
    Status(Box<NodeStatus>),
}

impl Change {
    /// Returns the key of the object that this change modifies, if any.
    #[must_use]
    pub fn changed(&self) -> Option<Key> {
        match self {
            Self::Put { object, .. } => Some(object.key()),
            Self::Delete { key, .. } => Some(*key),
            Self::Expect { .. } | Self::RecordEvent(_) => None,
            Self::Report { task, .. } => Some(Key::Task(*task)),
            Self::Observe { node, .. } => Some(Key::Node(*node)),
        }
    }
}

/// The reason why a change set was rejected. None of its changes were applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// The object was modified concurrently. Read it again and retry.
    #[error("{key} was modified concurrently: expected version {expected}, found {found}")]
    Stale {
        /// The object.
        key: Key,
        /// The version the writer had read.
        expected: u64,
        /// The current version, or 0 if the object does not exist.
        found: u64,
    },
    /// An exclusive resource is already held by another object.
    #[error("{claim} is taken by {holder}")]
    Taken {
        /// The contested resource.
        claim: Box<Claim>,
        /// The object that holds the resource.
        holder: Key,
        /// The object that requested the resource.
        by: Key,
    },
    /// A referenced object does not exist.
    #[error("{by} references {key}, which does not exist")]
    Missing {
        /// The missing object.
        key: Key,
        /// The referencing object.
        by: Key,
    },
    /// An object cannot be deleted because it is still referenced.
    #[error("{key} is used by {by}")]
    InUse {
        /// The object being deleted.
        key: Key,
        /// The referencing object.
        by: Key,
    },
}

/// The effect of a committed change.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// An object was created or updated.
    Put {
        /// The previous value, or `None` for a new object.
        old: Option<Object>,
        /// The new value.
        new: Object,
    },
    /// An object was deleted.
    Deleted(Object),
}

impl Event {
    /// Returns the key of the affected object.
    #[must_use]
    pub fn key(&self) -> Key {
        match self {
            Self::Put { new, .. } => new.key(),
            Self::Deleted(object) => object.key(),
        }
    }

    /// Returns the object before and after the change, as far as it existed.
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        let versions = match self {
            Self::Put { old, new } => [old.as_ref(), Some(new)],
            Self::Deleted(old) => [Some(old), None],
        };
        versions.into_iter().flatten()
    }

    /// Returns the task if this event is only a non-terminal status report from its agent.
    #[must_use]
    pub fn progress(&self) -> Option<&Task> {
        let Self::Put { old: Some(Object::Task(old)), new: Object::Task(new) } = self else {
            return None;
        };
        // Changes by managers increase the version; status reports do not.
        let same = old.meta.version == new.meta.version;
        let is_ending = new.state().is_terminal() || new.status.is_stopped_by_host();
        (same && new.node.is_some() && !is_ending).then_some(new)
    }

    /// Returns the old and new task if this is a task event.
    #[must_use]
    pub fn task(&self) -> Option<(Option<&Task>, Option<&Task>)> {
        match self {
            Self::Put { old, new: Object::Task(new) } => {
                let old = match old {
                    Some(Object::Task(task)) => Some(&**task),
                    _ => None,
                };
                Some((old, Some(new)))
            }
            Self::Deleted(Object::Task(task)) => Some((Some(task), None)),
            _ => None,
        }
    }
}

/// Collects changes and sets the timestamps of their objects.
#[derive(Debug, Default)]
pub struct Changes {
    list: Vec<Change>,
}

/// An object with mutable store metadata.
pub trait Stamped: Into<Object> {
    /// Returns the object's version and timestamps.
    fn meta_mut(&mut self) -> &mut Meta;
}

impl Changes {
    /// Creates an object that must not exist yet.
    pub fn create<T: Stamped>(&mut self, context: &Context<'_>, mut object: T) {
        let meta = object.meta_mut();
        meta.created_at = context.stamp();
        meta.updated_at = context.stamp();
        self.list.push(Change::Put { expected: 0, object: object.into() });
    }

    /// Updates an object, provided that it is still at `object.meta.version`.
    pub fn update<T: Stamped>(&mut self, context: &Context<'_>, mut object: T) {
        let meta = object.meta_mut();
        meta.updated_at = context.stamp();
        let expected = meta.version;
        self.list.push(Change::Put { expected, object: object.into() });
    }

    /// Creates an object that has never been committed, and updates any other.
    pub fn put<T: Stamped>(&mut self, context: &Context<'_>, mut object: T) {
        match object.meta_mut().version {
            0 => self.create(context, object),
            _ => self.update(context, object),
        }
    }

    /// Returns the pending write of the named service for further modification, if there is one.
    pub(crate) fn service_mut(&mut self, name: &str) -> Option<&mut Service> {
        self.list.iter_mut().find_map(|change| match change {
            Change::Put { object: Object::Service(service), .. } if service.spec.name == name => {
                Some(Arc::make_mut(service))
            }
            _ => None,
        })
    }

    /// Returns the pending write of the cluster for further modification, if there is one.
    pub(crate) fn cluster_mut(&mut self) -> Option<&mut super::Cluster> {
        self.list.iter_mut().find_map(|change| match change {
            Change::Put { object: Object::Cluster(cluster), .. } => Some(Arc::make_mut(cluster)),
            _ => None,
        })
    }

    /// Returns the pending write of a stack for further modification, if there is one.
    pub(crate) fn stack_mut(&mut self) -> Option<&mut Stack> {
        self.list.iter_mut().find_map(|change| match change {
            Change::Put { object: Object::Stack(stack), .. } => Some(Arc::make_mut(stack)),
            _ => None,
        })
    }

    /// Withdraws the pending write of a volume record, so that it can be changed and written again.
    pub(crate) fn take_volume(&mut self, id: shoal_proto::VolumeId) -> Option<super::Volume> {
        let index =
            self.list.iter().position(|change| change.changed() == Some(Key::Volume(id)))?;
        let Change::Put { object: Object::Volume(volume), .. } = &self.list[index] else {
            return None;
        };
        let volume = (**volume).clone();
        self.list.remove(index);
        Some(volume)
    }

    /// Returns the objects to be written, for further modification.
    pub(crate) fn objects_mut(&mut self) -> impl Iterator<Item = &mut Object> {
        self.list.iter_mut().filter_map(|change| match change {
            Change::Put { object, .. } => Some(object),
            _ => None,
        })
    }

    /// Withdraws the pending writes of the objects for which `is_withdrawn` returns `true`.
    pub(crate) fn withdraw(&mut self, is_withdrawn: impl Fn(&Object) -> bool) {
        self.list
            .retain(|change| !matches!(change, Change::Put { object, .. } if is_withdrawn(object)));
    }

    /// Deletes an object, provided that its version is unchanged.
    pub fn delete(&mut self, object: &Object) {
        self.list.push(Change::Delete { expected: object.meta().version, key: object.key() });
    }

    /// Records an update to a node's observed state.
    pub fn observe(&mut self, node: NodeId, seen: Observation) {
        self.list.push(Change::Observe { node, seen });
    }

    /// Records an event in the history without changing any object.
    pub fn record_event(&mut self, entry: HistoryEntry) {
        self.list.push(Change::RecordEvent(Box::new(entry)));
    }

    /// Adds a precondition that `object` is unchanged.
    pub fn expect(&mut self, object: &Object) {
        self.list.push(Change::Expect { version: object.meta().version, key: object.key() });
    }

    /// Adds `later` after the changes that were recorded so far.
    pub(crate) fn append(&mut self, later: Self) {
        self.list.extend(later.list);
    }

    /// Adds changes that were decided on the state after these, so that both commit at once. An
    /// object that both write gets its later content, and keeps the version that was read first.
    pub(crate) fn merge(&mut self, later: Self) {
        let mut read_versions = BTreeMap::new();
        for change in &self.list {
            if let Change::Put { expected, object } = change {
                read_versions.insert(object.key(), *expected);
            }
        }

        for mut change in later.list {
            let (key, expected) = match &mut change {
                Change::Expect { key, .. } if read_versions.contains_key(&*key) => continue,
                Change::Put { object, expected } => (object.key(), expected),
                Change::Delete { key, expected } => (*key, expected),
                _ => {
                    self.list.push(change);
                    continue;
                }
            };
            if let Some(version) = read_versions.get(&key) {
                *expected = *version;
                self.withdraw(|object| object.key() == key);
            }

            let was_never_stored = matches!(change, Change::Delete { expected: 0, .. });
            if !was_never_stored {
                self.list.push(change);
            }
        }
    }

    /// Returns whether no changes were recorded.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns the changes in the order they were recorded.
    #[must_use]
    pub fn as_slice(&self) -> &[Change] {
        &self.list
    }

    /// Consumes `self` and returns the changes in the order they were recorded.
    #[must_use]
    pub fn into_vec(self) -> Vec<Change> {
        self.list
    }
}

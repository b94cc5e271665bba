//! Changes as control loops and the API propose them, and what the store answers.

use std::sync::Arc;

use shoal_proto::v1::{HistoryEntry, NodeDescription, NodeStatus, TaskStatus};
use shoal_proto::{NodeId, TaskId};

use super::kind::{Key, Object};
use super::object::{Meta, Service, Task};
use super::unique_keys::Claim;
use crate::context::Context;

/// One step of a change set.
#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    /// Makes the object, or replaces the version that the writer had read.
    Put {
        /// The version read; 0 for an object that must not exist yet.
        expected: u64,
        /// The new content; its version is set when it commits.
        object: Object,
    },
    /// Takes the object away.
    Delete {
        /// The version read.
        expected: u64,
        /// Which.
        key: Key,
    },
    /// Does nothing; the object must still be of that version.
    Expect {
        /// The version read.
        version: u64,
        /// Which.
        key: Key,
    },
    /// An agent's report of a task. One that would lower the state, or of a task that is gone, is dropped.
    Report {
        /// Which task.
        task: TaskId,
        /// What its agent saw.
        status: TaskStatus,
    },
    /// What was seen of a node. It has no version: who has decided on what operators want of the node
    /// need not decide anew.
    Observe {
        /// Which node.
        node: NodeId,
        /// What is another now.
        seen: Seen,
    },
    /// Something that has happened on a node, for people to read. It changes no object, and gets its number
    /// when it commits.
    Tell(Box<HistoryEntry>),
}

/// A part of a node that nobody decides on.
#[derive(Debug, Clone, PartialEq)]
pub enum Seen {
    /// All that its agent says of the host.
    Description(Box<NodeDescription>),
    /// The volumes among that.
    Volumes(Vec<String>),
    /// Whether it can be reached.
    Status(NodeStatus),
}

impl Change {
    /// What it changes; none when it only expects something.
    #[must_use]
    pub fn changed(&self) -> Option<Key> {
        match self {
            Self::Put { object, .. } => Some(object.key()),
            Self::Delete { key, .. } => Some(*key),
            Self::Expect { .. } | Self::Tell(_) => None,
            Self::Report { task, .. } => Some(Key::Task(*task)),
            Self::Observe { node, .. } => Some(Key::Node(*node)),
        }
    }
}

/// Why a change set was refused. Nothing of it was done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// Someone else changed the object first. Read again and retry.
    #[error("{key} changed meanwhile: expected version {expected}, found {found}")]
    Stale {
        /// The object.
        key: Key,
        /// The version the writer had read.
        expected: u64,
        /// The version there is; 0 for none.
        found: u64,
    },
    /// Another object has what this one claims.
    #[error("{claim} is taken by {holder}")]
    Taken {
        /// What both want.
        claim: Box<Claim>,
        /// Who has it.
        holder: Key,
        /// Who wants it too.
        by: Key,
    },
    /// What an object refers to is not there.
    #[error("{by} needs {key}, which is not there")]
    Missing {
        /// What is not there.
        key: Key,
        /// What refers to it.
        by: Key,
    },
    /// What is to go is referred to.
    #[error("{key} is used by {by}")]
    InUse {
        /// What is to go.
        key: Key,
        /// What refers to it.
        by: Key,
    },
}

/// What a committed change did.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// An object is new or has changed.
    Put {
        /// Before; none for a new object.
        old: Option<Object>,
        /// Now.
        new: Object,
    },
    /// An object is gone.
    Deleted(Object),
}

impl Event {
    /// Which object it is about.
    #[must_use]
    pub fn key(&self) -> Key {
        match self {
            Self::Put { new, .. } => new.key(),
            Self::Deleted(object) => object.key(),
        }
    }

    /// The task that an agent has brought further on its way up, when that is all that happened.
    #[must_use]
    pub fn progress(&self) -> Option<&Task> {
        let Self::Put { old: Some(Object::Task(old)), new: Object::Task(new) } = self else {
            return None;
        };
        // What managers change has another version.
        let same = old.meta.version == new.meta.version;
        (same && new.node.is_some() && !new.state().is_terminal()).then_some(new)
    }

    /// The task before and after, when it is about a task.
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

/// Gathers changes and stamps their times.
#[derive(Debug, Default)]
pub struct Changes {
    list: Vec<Change>,
}

/// An object whose version and times can be set.
pub trait Stamped: Into<Object> {
    /// Version and times.
    fn meta_mut(&mut self) -> &mut Meta;
}

impl Changes {
    /// Makes an object that must not exist yet.
    pub fn create<T: Stamped>(&mut self, context: &Context<'_>, mut object: T) {
        let meta = object.meta_mut();
        meta.created_at = context.stamp();
        meta.updated_at = context.stamp();
        self.list.push(Change::Put { expected: 0, object: object.into() });
    }

    /// Replaces the version that `object.meta.version` names.
    pub fn update<T: Stamped>(&mut self, context: &Context<'_>, mut object: T) {
        let meta = object.meta_mut();
        meta.updated_at = context.stamp();
        let expected = meta.version;
        self.list.push(Change::Put { expected, object: object.into() });
    }

    /// The service of that name as the changes make it, to be changed further; none where they leave it.
    pub(crate) fn service_mut(&mut self, name: &str) -> Option<&mut Service> {
        self.list.iter_mut().find_map(|change| match change {
            Change::Put { object: Object::Service(service), .. } if service.spec.name == name => {
                Some(Arc::make_mut(service))
            }
            _ => None,
        })
    }

    /// Takes away the version that was read.
    pub fn delete(&mut self, object: &Object) {
        self.list.push(Change::Delete { expected: object.meta().version, key: object.key() });
    }

    /// Notes what was seen of a node.
    pub fn observe(&mut self, node: NodeId, seen: Seen) {
        self.list.push(Change::Observe { node, seen });
    }

    /// Has people read of something that is no object's.
    pub fn tell(&mut self, entry: HistoryEntry) {
        self.list.push(Change::Tell(Box::new(entry)));
    }

    /// States what the changes rest on without changing it.
    pub fn expect(&mut self, object: &Object) {
        self.list.push(Change::Expect { version: object.meta().version, key: object.key() });
    }

    /// Nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// The changes in the order they were made.
    #[must_use]
    pub fn as_slice(&self) -> &[Change] {
        &self.list
    }

    /// The changes in the order they were made.
    #[must_use]
    pub fn into_vec(self) -> Vec<Change> {
        self.list
    }
}

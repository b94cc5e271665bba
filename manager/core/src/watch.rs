//! Determines what a watch must send: which objects have changed, and which the client wants.
//!
//! A watch transfers state, not a log. The [`Journal`] names the objects whose API representation
//! may have changed since a Raft index, and the client receives their current [`view`].

mod filter;
mod journal;

use shoal_proto::v1::watch_event::Object as Wire;
use shoal_proto::v1::{ObjectKey, PayloadKind, WatchEvent, WatchKind};

pub use filter::Filter;
pub use journal::Journal;

use crate::store::{Key, Object, Store};
use crate::view::{self, RaftGroup};

/// An object that clients can watch. Subjects sort after the subjects that they reference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    key: Key,
    kind: WatchKind,
}

impl Subject {
    /// Returns `None` for objects that are never sent, many of which hold credentials.
    fn of(object: &Object) -> Option<Self> {
        let kind = match object {
            Object::Payload(payload) if payload.kind() == PayloadKind::Secret => WatchKind::Secret,
            Object::Payload(payload) if payload.kind() == PayloadKind::Config => WatchKind::Config,
            _ => return Self::from_key(object.key()),
        };
        Some(Self { key: object.key(), kind })
    }

    /// Returns the subject for any key but a payload's, whose kind is not part of the key.
    fn from_key(key: Key) -> Option<Self> {
        let kind = match key {
            Key::Node(_) => WatchKind::Node,
            Key::Stack(_) => WatchKind::Stack,
            Key::Network(_) => WatchKind::Network,
            Key::Service(_) => WatchKind::Service,
            Key::Volume(_) => WatchKind::Volume,
            Key::Task(_) => WatchKind::Task,
            Key::GitSource(_) => WatchKind::GitSource,
            Key::Alert(_) => WatchKind::Alert,
            _ => return None,
        };
        Some(Self { key, kind })
    }

    /// Returns whether the representation has fields that are computed from other objects.
    #[must_use]
    pub fn is_computed(self) -> bool {
        matches!(self.key, Key::Node(_) | Key::Stack(_) | Key::Service(_) | Key::Payload(_))
    }

    /// Returns the object, unless it was deleted, is a superseded payload or is a local network.
    fn object(self, store: &Store) -> Option<Object> {
        store.object(self.key).filter(|object| match object {
            Object::Payload(payload) => {
                let newest = store.newest_payload(payload.kind(), &payload.spec.name);
                newest.is_some_and(|newest| newest.id == payload.id)
            }
            Object::Network(network) => network.node().is_none(),
            _ => true,
        })
    }

    /// Returns the event that brings a client up to date with the object's state in `store`.
    #[must_use]
    pub fn event(self, store: &Store, group: &RaftGroup, omit_task_spec: bool) -> WatchEvent {
        let object = match self.object(store) {
            Some(Object::Node(node)) => Wire::Node(view::node(store, group, &node)),
            Some(Object::Stack(stack)) => Wire::Stack(view::stack_summary(store, &stack)),
            Some(Object::Network(network)) => Wire::Network((&*network).into()),
            Some(Object::Payload(payload)) if self.kind == WatchKind::Secret => {
                Wire::Secret(view::payload_summary(store, &payload))
            }
            Some(Object::Payload(payload)) => Wire::Config(view::payload_summary(store, &payload)),
            Some(Object::Service(service)) => Wire::Service(view::service_summary(store, &service)),
            Some(Object::Volume(volume)) => Wire::Volume(view::volume(store, &volume)),
            Some(Object::Task(task)) => Wire::Task(view::task(store, &task, omit_task_spec)),
            Some(Object::GitSource(source)) => Wire::GitSource((&*source).into()),
            Some(Object::Alert(alert)) => Wire::Alert((&*alert).into()),
            _ => return self.removal(),
        };
        WatchEvent { removed: false, object: Some(object), ..self.removal() }
    }

    /// Returns the event that makes a client discard the object.
    #[must_use]
    pub fn removal(self) -> WatchEvent {
        let id = ObjectKey::from(self.key).id;
        WatchEvent { kind: self.kind.into(), id, removed: true, object: None }
    }
}

#[cfg(test)]
mod tests;

//! Visibility rules for a viewer who is limited to stacks.
//!
//! The manager that receives a call [checks its request](StackScope::authorize_request) and
//! [filters its responses](StackScope::filter_response), so other nodes need not know the limit. A
//! method without a rule is denied. Listings that are paged, truncated or counted are filtered by
//! their handlers instead, because a page token or a count would reveal the other objects. So is
//! a watch, which must remove an object that leaves the scope.

mod request;
mod response;

use shoal_proto::v1::{Access, HistoryEntry};
use shoal_proto::{StackId, TaskId};

use super::{OWNER_LABEL, grant};
use crate::store::{Object, Payload, Store, Volume};

/// The stacks that a user may see. Objects outside any stack are visible only without a limit.
#[derive(Clone, Copy)]
pub struct StackScope<'a> {
    store: &'a Store,
    /// The patterns of the visible stacks. Empty if there is no limit.
    patterns: &'a [String],
}

impl<'a> StackScope<'a> {
    /// Returns the scope of a user with `access`. `None` stands for a manager, which sees everything.
    #[must_use]
    pub fn new(store: &'a Store, access: Option<&'a Access>) -> Self {
        let limited = access.filter(|access| access.is_limited_viewer());
        Self { store, patterns: limited.map_or(&[][..], |access| &access.stacks) }
    }

    /// Returns whether the user sees the whole cluster.
    #[must_use]
    pub fn is_unlimited(&self) -> bool {
        self.patterns.is_empty()
    }

    /// Returns whether the named stack is visible. An empty name stands for no stack.
    #[must_use]
    pub fn has_stack(&self, name: &str) -> bool {
        let is_listed = self.patterns.iter().any(|pattern| grant::matches(pattern, name));
        self.is_unlimited() || (is_listed && !name.is_empty())
    }

    /// Returns whether the objects of the stack with this ID are visible.
    #[must_use]
    pub fn has_stack_id(&self, id: Option<StackId>) -> bool {
        let stack = id.and_then(|id| self.store.stack(id));
        self.has_stack(stack.map_or("", |stack| &stack.spec.name))
    }

    /// Returns whether a secret or config is visible.
    #[must_use]
    pub fn has_payload(&self, payload: &Payload) -> bool {
        match payload.spec.labels.get(OWNER_LABEL).filter(|_| payload.stack.is_none()) {
            Some(owner) => self.has_stack(owner),
            None => self.has_stack_id(payload.stack),
        }
    }

    /// Returns whether a volume is visible. Its record describes all services that use it, so a
    /// volume that is shared with another stack is not.
    #[must_use]
    pub fn has_volume(&self, volume: &Volume) -> bool {
        match volume.users.is_empty() {
            true => self.has_name(&volume.name),
            false => volume.users.iter().all(|user| self.has_service(&user.service)),
        }
    }

    /// Returns whether a watch delivers `object`.
    #[must_use]
    pub fn has_watched(&self, object: &Object) -> bool {
        match object {
            Object::Node(_) => true,
            Object::Stack(stack) => self.has_stack(&stack.spec.name),
            Object::Network(network) => self.has_stack_id(network.stack),
            Object::Payload(payload) => self.has_payload(payload),
            Object::Service(service) => self.has_stack_id(service.stack),
            Object::Volume(volume) => self.has_volume(volume),
            Object::Task(task) => {
                let service = self.store.service(task.service);
                service.is_some_and(|service| self.has_stack_id(service.stack))
            }
            Object::GitSource(source) => self.has_stack(&source.status.stack),
            Object::Alert(alert) => self.has_stack(&alert.subject.stack),
            _ => false,
        }
    }

    /// Returns whether the volume `name` has records, all of which are visible.
    fn has_copies(&self, name: &str) -> bool {
        let mut records = self.store.volumes_named(name).peekable();
        records.peek().is_some() && records.all(|volume| self.has_volume(volume))
    }

    /// Returns whether the named service, which may have been removed, is visible.
    fn has_service(&self, name: &str) -> bool {
        match self.store.service_by_name(name) {
            Some(service) => self.has_stack_id(service.stack),
            None => self.has_name(name),
        }
    }

    fn has_task(&self, id: &str) -> bool {
        let task = id.parse::<TaskId>().ok().and_then(|id| self.store.task(id));
        let service = task.and_then(|task| self.store.service(task.service));
        service.is_some_and(|service| self.has_stack_id(service.stack))
    }

    /// Judges an object without a record by its name. `a_b_c` may have belonged to stack `a` or to
    /// stack `a_b`, so both must be visible.
    fn has_name(&self, name: &str) -> bool {
        let mut stacks = name.match_indices('_').map(|(end, _)| &name[..end]);
        self.is_unlimited() || (name.contains('_') && stacks.all(|stack| self.has_stack(stack)))
    }

    /// Returns whether an event concerns a visible object. Audit events never do.
    fn has_event(&self, event: &HistoryEntry) -> bool {
        let attribute = |name: &str| {
            let found = event.attributes.iter().find(|attribute| attribute.name == name);
            found.map_or("", |attribute| attribute.value.as_str())
        };
        match event.kind.as_str() {
            "task" => self.has_service(attribute("service")),
            "alert" => attribute("subject")
                .split_once(' ')
                .is_some_and(|(kind, name)| self.has_object(kind, "", name)),
            kind => self.has_object(kind, &event.id, &event.name),
        }
    }

    /// Returns whether the object of an event is visible. `id` may be empty.
    fn has_object(&self, kind: &str, id: &str, name: &str) -> bool {
        let store = self.store;
        let is_visible = match kind {
            "stack" | "source" => Some(self.has_stack(name)),
            "service" => Some(self.has_service(name)),
            "volume" => store.volume_by_name(name).map(|volume| self.has_volume(volume)),
            "network" => store.network_by_name(name).map(|found| self.has_stack_id(found.stack)),
            "secret" | "config" => {
                let payload = id.parse().ok().and_then(|id| store.payload(id));
                payload.map(|payload| self.has_payload(payload))
            }
            _ => Some(false),
        };
        is_visible.unwrap_or_else(|| self.has_name(name))
    }
}

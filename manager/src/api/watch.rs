//! The `Watch` stream: a snapshot of the existing objects, followed by changes.

use std::collections::BTreeSet;
use std::pin::Pin;

use shoal_core::lookup::{self, LookupError};
use shoal_core::store::{Event, Key, Object, Store};
use shoal_proto::v1::watch_event::Event as Wire;
use shoal_proto::v1::{RemovedObject, WatchEvent, WatchRequest};
use shoal_proto::{NodeId, ServiceId, StackId};
use tokio::sync::broadcast::error::RecvError;
use tokio_stream::Stream;
use tonic::Status;

use super::nodes;
use crate::raft::Raft;

/// Selects the objects of a watch. Service IDs are remembered, so that a task's removal is reported
/// even if its service was deleted with it.
struct Filter {
    all: bool,
    stack: Option<StackId>,
    services: BTreeSet<ServiceId>,
    node: Option<NodeId>,
}

impl Filter {
    fn parse(store: &Store, request: &WatchRequest) -> Result<Self, LookupError> {
        let stack = match request.stack.as_str() {
            "" => None,
            name => Some(lookup::stack(store, name)?.id),
        };
        let mut services = BTreeSet::new();
        if !request.service.is_empty() {
            services.insert(lookup::service(store, &request.service)?.id);
        }
        let node = match request.node.as_str() {
            "" => None,
            name => Some(lookup::node(store, name)?.id),
        };
        let all = stack.is_none() && services.is_empty() && node.is_none();
        Ok(Self { all, stack, services, node })
    }

    fn wants(&mut self, object: &Object) -> bool {
        if self.all {
            return true;
        }
        match object {
            Object::Service(service) => {
                if self.stack.is_some() && service.stack == self.stack {
                    self.services.insert(service.id);
                }
                self.services.contains(&service.id)
            }
            Object::Task(task) => {
                self.services.contains(&task.service)
                    || (self.node.is_some() && task.node == self.node)
            }
            Object::Network(network) => self.stack.is_some() && network.stack == self.stack,
            Object::Stack(stack) => self.stack == Some(stack.id),
            Object::Node(node) => self.node == Some(node.id),
            _ => false,
        }
    }
}

/// Converts an object to a watch event. Returns `None` for the cluster object, which holds token
/// secrets, and for payloads and standalone containers, which have their own APIs.
fn wire(store: &Store, raft: &Raft, object: &Object) -> Option<WatchEvent> {
    let event = match object {
        Object::Node(object) => {
            Wire::Node(nodes::to_api(store, &nodes::Group::from_raft(raft), object))
        }
        Object::Service(object) => Wire::Service((&**object).into()),
        Object::Task(object) => Wire::Task((&**object).into()),
        Object::Network(object) => Wire::Network((&**object).into()),
        Object::Stack(object) => Wire::Stack((&**object).into()),
        _ => return None,
    };
    Some(WatchEvent { event: Some(event) })
}

fn removed(object: &Object) -> Option<WatchEvent> {
    let (kind, id) = match object.key() {
        Key::Node(id) => ("node", id.to_string()),
        Key::Service(id) => ("service", id.to_string()),
        Key::Task(id) => ("task", id.to_string()),
        Key::Network(id) => ("network", id.to_string()),
        Key::Stack(id) => ("stack", id.to_string()),
        _ => return None,
    };
    let object = RemovedObject { kind: kind.to_owned(), id };
    Some(WatchEvent { event: Some(Wire::Removed(object)) })
}

type Events = Pin<Box<dyn Stream<Item = Result<WatchEvent, Status>> + Send>>;

pub(super) fn stream(raft: Raft, request: WatchRequest) -> Result<Events, LookupError> {
    let (store, mut commits) = raft.commits();
    let mut filter = Filter::parse(&store, &request)?;
    Ok(Box::pin(async_stream::try_stream! {
        for object in store.objects() {
            if filter.wants(&object) && let Some(event) = wire(&store, &raft, &object) {
                yield event;
            }
        }
        yield WatchEvent { event: Some(Wire::Synced(true)) };
        let first = store.version();
        drop(store);
        loop {
            let commit = match commits.recv().await {
                Ok(commit) => commit,
                Err(RecvError::Closed) => return,
                Err(RecvError::Lagged(missed)) => Err(Status::data_loss(format!(
                    "the watch fell behind and missed {missed} changes; restart the watch"
                )))?,
            };
            if commit.index <= first {
                continue;
            }
            if commit.from_snapshot {
                Err(Status::data_loss("this manager restored a snapshot and skipped changes; restart the watch"))?;
            }
            for event in commit.events.iter() {
                let message = match event {
                    Event::Put { new, .. } if filter.wants(new) => wire(&commit.store, &raft, new),
                    Event::Deleted(old) if filter.wants(old) => removed(old),
                    _ => None,
                };
                if let Some(message) = message {
                    yield message;
                }
            }
        }
    }))
}

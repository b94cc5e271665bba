//! Decides which request logs to read from which node.
//!
//! A request is logged at the edge node where it has entered, which may run no task of its service.
//! There is therefore one cursor per node and service.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use shoal_core::rules::edge;
use shoal_core::rules::version::Feature;
use shoal_core::store::{Key, Service, Store};
use shoal_proto::api::request_log::RequestSelector;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{LogOptions, LogSubscription, RequestFilter};
use shoal_proto::{NodeId, ServiceId};
use tonic::Status;

use super::Selection;
use crate::logs::LogCursor;
use crate::raft::Commit;

/// An older node logs no requests.
const REQUEST_LOGS: Feature = Feature { name: "reading requests", since: 12 };

/// Checks that the requests of `selection` can be read with `filter`.
pub(super) fn check(
    store: &Store,
    selection: &Selection,
    filter: &RequestFilter,
) -> Result<(), Status> {
    RequestSelector::new(filter).map_err(|error| Status::invalid_argument(error.to_string()))?;
    REQUEST_LOGS.require(store).map_err(|error| Status::failed_precondition(error.to_string()))?;

    let problem = match selection {
        Selection::Task(_) => {
            return Err(Status::invalid_argument(
                "requests are logged per service; name the task's service, and search for the \
                 task's ID",
            ));
        }
        _ if !routed_services(store, selection).is_empty() => return Ok(()),
        Selection::Service(_) => "the service has no HTTP route",
        Selection::Stack(_) => "no service of the stack has an HTTP route",
    };
    Err(Status::failed_precondition(format!(
        "{problem}; only the requests to routes (x-shoal-ingress) are logged"
    )))
}

/// Returns whether `commit` can add an edge node or a service with routes.
pub(super) fn may_add_logs(commit: &Commit) -> bool {
    let mut keys = commit.events.iter().map(|event| event.key());
    keys.any(|key| matches!(key, Key::Service(_) | Key::Node(_) | Key::Cluster(_)))
}

/// Returns the selected services that have routes, or had them in a retained revision.
fn routed_services<'a>(store: &'a Store, selection: &Selection) -> Vec<&'a Arc<Service>> {
    let mut services = match selection {
        Selection::Stack(stack) => Vec::from_iter(store.stack_services(*stack)),
        Selection::Service(id) => Vec::from_iter(store.service(*id)),
        Selection::Task(_) => Vec::new(),
    };
    services.retain(|service| {
        !service.spec.routes.is_empty()
            || store.revisions(service.id).any(|revision| !revision.spec.routes.is_empty())
    });
    services
}

/// A client's read position in each request log.
pub(super) struct RequestCursors {
    selection: Selection,
    nodes: BTreeMap<NodeId, BTreeMap<ServiceId, LogCursor>>,
    /// The node of each subscription, by ID.
    subscriptions: BTreeMap<String, NodeId>,
}

impl RequestCursors {
    pub(super) fn new(selection: Selection) -> Self {
        Self { selection, nodes: BTreeMap::new(), subscriptions: BTreeMap::new() }
    }

    pub(super) fn get(&mut self, node: NodeId, service: ServiceId) -> Option<&mut LogCursor> {
        self.nodes.get_mut(&node)?.get_mut(&service)
    }

    /// Returns the cursors of the node that has the subscription `id`.
    pub(super) fn of_subscription(&mut self, id: &str) -> impl Iterator<Item = &mut LogCursor> {
        let cursors = self.subscriptions.get(id).and_then(|node| self.nodes.get_mut(node));
        cursors.into_iter().flat_map(BTreeMap::values_mut)
    }

    /// Returns the subscriptions that are missing on each edge node. A log that has not been read
    /// yet gets `options`.
    pub(super) fn missing(
        &mut self,
        store: &Store,
        options: &LogOptions,
    ) -> Vec<(NodeId, LogSubscription)> {
        let services = routed_services(store, &self.selection);
        let mut missing = Vec::new();
        for node in edge::nodes(store) {
            let cursors = self.nodes.entry(node.id).or_default();
            // Services that need the same options share a subscription.
            let mut subscriptions: Vec<LogSubscription> = Vec::new();
            for service in &services {
                let cursor =
                    cursors.entry(service.id).or_insert_with(|| LogCursor::new(options.clone()));
                let options @ Some(_) = cursor.next_request() else { continue };
                let known = subscriptions.iter().position(|other| other.options == options);
                let index = known.unwrap_or(subscriptions.len());
                if known.is_none() {
                    subscriptions.push(LogSubscription { options, ..LogSubscription::default() });
                }
                let names = &mut subscriptions[index].request_services;
                names.insert(service.id.to_string(), service.spec.name.clone());
            }
            missing.extend(subscriptions.into_iter().map(|subscription| (node.id, subscription)));
        }
        missing
    }

    /// Records that `subscription` was sent to `node` with the ID `id`.
    pub(super) fn mark_requested(
        &mut self,
        node: NodeId,
        subscription: &LogSubscription,
        id: &str,
    ) {
        let now = timestamp(SystemTime::now());
        self.subscriptions.insert(id.to_owned(), node);
        for service in subscription.request_services.keys().filter_map(|text| text.parse().ok()) {
            if let Some(cursor) = self.get(node, service) {
                cursor.mark_requested(id.to_owned(), now);
            }
        }
    }
}

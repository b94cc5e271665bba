//! Converts store objects to their API representations for listings.

use shoal_core::lookup::{self, LookupError};
use shoal_core::orchestrator::counts;
use shoal_core::store::{Service, Stack, Store, Task};
use shoal_proto::v1::{self, ListTasksRequest, ServiceCounts, ServiceSummary, StackSummary};
use shoal_proto::{NodeId, ServiceId, StackId};

/// Converts a service, adding its revisions and IPv6 VIPs.
pub(super) fn service(store: &Store, service: &Service) -> v1::Service {
    let revisions = store.revisions(service.id).map(|revision| (&**revision).into()).collect();
    v1::Service { revisions, ..with_ipv6_vips(store, service.into()) }
}

/// Converts a task, adding its IPv6 addresses.
pub(super) fn task(store: &Store, task: &Task) -> v1::Task {
    let networks = task.networks.iter().map(|held| {
        let network = store.network(held.network);
        let ipv6 = network.and_then(|network| {
            let ipv6 = network.ipv6_for(held.address.addr())?;
            Some(format!("{ipv6}/{}", network.subnet6?.prefix_len()))
        });
        v1::NetworkAttachment { address6: ipv6.unwrap_or_default(), ..held.into() }
    });
    v1::Task { networks: networks.collect(), ..task.into() }
}

fn with_ipv6_vips(store: &Store, mut service: v1::Service) -> v1::Service {
    for vip in &mut service.vips {
        let network = vip.network_id.parse().ok().and_then(|id| store.network(id));
        let address = vip.address.parse().ok();
        let ipv6 = network.zip(address).and_then(|(network, address)| network.ipv6_for(address));
        vip.address6 = ipv6.map(|ipv6| ipv6.to_string()).unwrap_or_default();
    }
    service
}

pub(super) fn service_summary(store: &Store, service: &Service) -> ServiceSummary {
    let shown = with_ipv6_vips(store, service.into());
    ServiceSummary { service: Some(shown), counts: Some(counts(store, service)) }
}

pub(super) fn stack_summary(store: &Store, stack: &Stack) -> StackSummary {
    let mut tasks = ServiceCounts::default();
    let mut services = 0;
    for service in store.stack_services(stack.id) {
        let counts = counts(store, service);
        tasks.running += counts.running;
        tasks.desired += counts.desired;
        services += 1;
    }
    StackSummary { stack: Some(stack.into()), services, tasks: Some(tasks) }
}

/// Filter for task listings.
pub(super) struct TaskFilter {
    stack: Option<StackId>,
    service: Option<ServiceId>,
    node: Option<NodeId>,
}

impl TaskFilter {
    pub(super) fn parse(store: &Store, request: &ListTasksRequest) -> Result<Self, LookupError> {
        let named = |name: &String| (!name.is_empty()).then(|| name.clone());
        let stack = named(&request.stack).map(|name| lookup::stack(store, &name).map(|s| s.id));
        let service =
            named(&request.service).map(|name| lookup::service(store, &name).map(|s| s.id));
        let node = named(&request.node).map(|name| lookup::node(store, &name).map(|n| n.id));
        Ok(Self {
            stack: stack.transpose()?,
            service: service.transpose()?,
            node: node.transpose()?,
        })
    }

    pub(super) fn matches(&self, store: &Store, task: &Task) -> bool {
        let stack = || store.service(task.service).and_then(|service| service.stack);
        self.service.is_none_or(|service| service == task.service)
            && self.node.is_none_or(|node| Some(node) == task.node)
            && (self.stack.is_none() || stack() == self.stack)
    }
}

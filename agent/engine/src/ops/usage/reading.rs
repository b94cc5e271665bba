//! The values that one round of sampling adds to the history.

use std::collections::BTreeMap;

use shoal_proto::v1::{RequestCounts, ResourceUsage, UsagePoint};

use super::{Sample, rates};

/// The measurements since the previous round.
#[derive(Default)]
pub(super) struct Reading {
    /// `None` if there are no rates, as in the first round.
    pub(super) host: Option<ResourceUsage>,
    /// The services that had a task, a request or a kill on this node, by ID.
    pub(super) services: BTreeMap<String, ServiceReading>,
}

#[derive(Default)]
pub(super) struct ServiceReading {
    /// The full name and the stack are known only if the service has a task on this node.
    pub(super) name: String,
    pub(super) stack: String,
    pub(super) point: UsagePoint,
}

impl Reading {
    /// Returns the usage between two samples, and the largest task of each service.
    pub(super) fn between(before: &Sample, after: &Sample) -> Self {
        let usage = rates::between(before, after);
        let by_name: BTreeMap<_, _> =
            usage.services.iter().map(|service| (&service.service, service.usage)).collect();

        let mut services = BTreeMap::new();
        for task in after.containers.iter().filter(|container| !container.service_id.is_empty()) {
            let service = services.entry(task.service_id.clone()).or_insert_with(|| {
                let usage = by_name.get(&task.service).copied().flatten();
                let point = UsagePoint { usage, ..UsagePoint::default() };
                ServiceReading { name: task.service.clone(), stack: task.stack.clone(), point }
            });
            service.point.add_activity(&UsagePoint {
                peak_memory_bytes: task.cgroup.memory,
                memory_limit_bytes: task.cgroup.memory_limit,
                ..UsagePoint::default()
            });
        }
        Self { host: usage.nodes.first().and_then(|node| node.usage), services }
    }

    /// Sets the requests of services, by ID.
    pub(super) fn set_requests(&mut self, requests: BTreeMap<String, RequestCounts>) {
        for (id, counts) in requests {
            self.services.entry(id).or_default().point.requests = Some(counts);
        }
    }

    /// Adds the OOM kills of services and their peak memory, by ID.
    pub(super) fn add_kills(&mut self, kills: BTreeMap<String, UsagePoint>) {
        for (id, point) in kills {
            self.services.entry(id).or_default().point.add_activity(&point);
        }
    }
}

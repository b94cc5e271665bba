//! Turns two samples into rates, and adds rates up.

use std::collections::BTreeMap;

use shoal_proto::v1::{GetUsageResponse, NodeUsage, ResourceUsage, ServiceUsage, UsagePoint};

use super::procfs::total_traffic;
use super::{ContainerSample, HostSample, Sample};

/// Upper limit for a reported value, so that sums stay finite.
const MAX_VALUE: f64 = 1e18;

/// Returns `value`, or 0 if it is negative, too large or NaN. Other nodes' values are untrusted.
pub(super) fn plausible(value: f64) -> f64 {
    if (0.0..=MAX_VALUE).contains(&value) { value } else { 0.0 }
}

/// Adds the plausible values of `share` to `total`.
pub fn add_usage(total: &mut ResourceUsage, share: ResourceUsage) {
    total.cpu_cores += plausible(share.cpu_cores);
    total.memory_bytes += plausible(share.memory_bytes);
    total.received_bytes_per_second += plausible(share.received_bytes_per_second);
    total.sent_bytes_per_second += plausible(share.sent_bytes_per_second);
    total.read_bytes_per_second += plausible(share.read_bytes_per_second);
    total.written_bytes_per_second += plausible(share.written_bytes_per_second);
    total.disk_bytes += plausible(share.disk_bytes);
}

/// Adds the measurements of `share` to `total`.
pub(super) fn add_point(total: &mut UsagePoint, share: &UsagePoint) {
    add_usage(total.usage.get_or_insert_default(), share.usage.unwrap_or_default());
    total.add_activity(share);
}

/// Returns the average of `count` usages whose sum is `sum`.
pub(super) fn divide_usage(sum: ResourceUsage, count: f64) -> ResourceUsage {
    ResourceUsage {
        cpu_cores: sum.cpu_cores / count,
        memory_bytes: sum.memory_bytes / count,
        received_bytes_per_second: sum.received_bytes_per_second / count,
        sent_bytes_per_second: sum.sent_bytes_per_second / count,
        read_bytes_per_second: sum.read_bytes_per_second / count,
        written_bytes_per_second: sum.written_bytes_per_second / count,
        disk_bytes: sum.disk_bytes / count,
    }
}

/// Adds the usage of some of a service's tasks to `total`.
pub fn add_service_usage(total: &mut ServiceUsage, share: &ServiceUsage) {
    let is_unlimited = |usage: &ServiceUsage| usage.tasks > 0 && usage.memory_limit_bytes == 0;
    total.memory_limit_bytes = match is_unlimited(total) || is_unlimited(share) {
        true => 0,
        false => total.memory_limit_bytes.saturating_add(share.memory_limit_bytes),
    };
    total.tasks = total.tasks.saturating_add(share.tasks);
    add_usage(total.usage.get_or_insert_default(), share.usage.unwrap_or_default());
}

/// Returns the usage of the host and of each service between two samples.
pub(super) fn between(before: &Sample, after: &Sample) -> GetUsageResponse {
    let seconds = after.taken_at.duration_since(before.taken_at).as_secs_f64();
    let host = &after.host;
    let usage = ResourceUsage {
        memory_bytes: host.memory_total_bytes.saturating_sub(host.memory_available_bytes) as f64,
        disk_bytes: host.disk_total_bytes.saturating_sub(host.disk_available_bytes) as f64,
        ..Counters::of_host(host).rates(Counters::of_host(&before.host), seconds)
    };
    let node = NodeUsage {
        containers: after.containers.len() as u32,
        usage: Some(usage),
        cpus: host.cpus,
        memory_total_bytes: host.memory_total_bytes,
        disk_total_bytes: host.disk_total_bytes,
        ..NodeUsage::default()
    };

    let services = by_service(before, after, seconds);
    GetUsageResponse { services, nodes: vec![node], ..GetUsageResponse::default() }
}

fn by_service(before: &Sample, after: &Sample, seconds: f64) -> Vec<ServiceUsage> {
    let earlier: BTreeMap<_, _> = before
        .containers
        .iter()
        .map(|container| (&container.id, Counters::of_container(container)))
        .collect();
    let mut services = BTreeMap::new();

    for task in after.containers.iter().filter(|container| !container.service.is_empty()) {
        // A task that started during the interval counts from zero.
        let earlier = earlier.get(&task.id).copied().unwrap_or_default();
        let rates = Counters::of_container(task).rates(earlier, seconds);
        let share = ServiceUsage {
            service: task.service.clone(),
            stack: task.stack.clone(),
            tasks: 1,
            usage: Some(ResourceUsage { memory_bytes: task.cgroup.memory as f64, ..rates }),
            memory_limit_bytes: task.cgroup.memory_limit,
        };
        let entry = services.entry(&task.service);
        entry.and_modify(|total| add_service_usage(total, &share)).or_insert(share);
    }

    for volume in after.volumes.iter() {
        // Split a shared volume, so that a stack's total counts it once.
        let users = volume.services.iter().filter(|name| services.contains_key(name)).count();
        for name in &volume.services {
            if let Some(usage) = services.get_mut(name).and_then(|service| service.usage.as_mut()) {
                usage.disk_bytes += volume.bytes as f64 / users as f64;
            }
        }
    }
    services.into_values().collect()
}

/// Cumulative CPU time and bytes transferred.
#[derive(Clone, Copy, Default)]
struct Counters {
    cpu_seconds: f64,
    received: u64,
    sent: u64,
    read: u64,
    written: u64,
}

impl Counters {
    fn of_host(host: &HostSample) -> Self {
        let (received, sent) = total_traffic(&host.interfaces);
        let read = host.read_bytes;
        let written = host.written_bytes;
        Self { cpu_seconds: host.cpu_seconds, received, sent, read, written }
    }

    fn of_container(container: &ContainerSample) -> Self {
        let (received, sent) = total_traffic(&container.interfaces);
        let read = container.cgroup.devices.iter().map(|device| device.read).sum();
        let written = container.cgroup.devices.iter().map(|device| device.written).sum();
        Self { cpu_seconds: container.cgroup.cpu as f64 / 1e9, received, sent, read, written }
    }

    /// Returns the rates since `before`. The rate of a counter that decreased is 0.
    fn rates(self, before: Self, seconds: f64) -> ResourceUsage {
        let rate = |now: u64, then: u64| plausible(now.saturating_sub(then) as f64 / seconds);
        ResourceUsage {
            cpu_cores: plausible((self.cpu_seconds - before.cpu_seconds) / seconds),
            received_bytes_per_second: rate(self.received, before.received),
            sent_bytes_per_second: rate(self.sent, before.sent),
            read_bytes_per_second: rate(self.read, before.read),
            written_bytes_per_second: rate(self.written, before.written),
            ..ResourceUsage::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use shoal_runtime::Usage;

    use super::*;

    fn sample(taken_at: Instant, tasks: &[(&str, u64)]) -> Sample {
        let task = |&(id, cpu_seconds): &(&str, u64)| ContainerSample {
            id: id.to_owned(),
            service: "web".to_owned(),
            cgroup: Usage { cpu: cpu_seconds * 1_000_000_000, memory: 5, ..Usage::default() },
            ..ContainerSample::default()
        };
        let containers = tasks.iter().map(task).collect();
        Sample { taken_at, host: HostSample::default(), containers, volumes: Default::default() }
    }

    #[test]
    fn replacing_a_task_does_not_distort_the_rate() {
        let before = sample(Instant::now(), &[("kept", 100), ("removed", 900)]);
        let after = sample(before.taken_at + Duration::from_secs(8), &[("kept", 104), ("new", 2)]);
        let web = between(&before, &after).services.remove(0);
        let usage = web.usage.unwrap();
        assert_eq!((web.tasks, usage.cpu_cores, usage.memory_bytes), (2, 0.75, 10.0));
        assert_eq!(between(&after, &after).services[0].usage.unwrap().cpu_cores, 0.0);
    }

    #[test]
    fn implausible_values_do_not_poison_a_sum() {
        let mut total = ResourceUsage::default();
        for cpu_cores in [1.0, f64::NAN, f64::INFINITY, f64::MAX, -5.0] {
            add_usage(&mut total, ResourceUsage { cpu_cores, ..ResourceUsage::default() });
        }
        assert_eq!(total.cpu_cores, 1.0);
    }
}

//! Container resource usage, sampled once or every second.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use rustix::time::{ClockId, clock_gettime};
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    ContainerStatsEntry, ContainerStatsRequest, ContainerStatsResponse, ContainerSummary,
    GetContainerCountersResponse, IoCounters,
};
use shoal_runtime::Usage;

use super::{ContainerOps, inspect};
use crate::host::host_memory;
use crate::node::Node;
use crate::ops::usage::{process_interfaces, process_traffic};
use crate::ops::{OpError, OpStream};
use crate::standalone::{StandaloneContainers, Target};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Time and CPU usage of the previous sample, by container ID.
type CpuSamples = BTreeMap<String, (Instant, u64)>;

pub(super) fn stream(
    api: &ContainerOps,
    request: ContainerStatsRequest,
) -> Result<OpStream<ContainerStatsResponse>, OpError> {
    let mut chosen = Vec::new();
    for name in &request.containers {
        chosen.push(api.target(name)?.id().to_owned());
    }

    let standalone = api.standalone.clone();
    Ok(Box::pin(async_stream::stream! {
        let mut samples = CpuSamples::new();
        sample(&standalone, &chosen, &mut samples).await;
        loop {
            // The CPU percentage needs two samples.
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let containers = sample(&standalone, &chosen, &mut samples).await;
            yield Ok(ContainerStatsResponse { containers, node_errors: Vec::new() });
            if !request.stream {
                return;
            }
        }
    }))
}

/// Measures the `chosen` containers, or all running ones if there are none, and updates `samples`.
async fn sample(
    standalone: &StandaloneContainers,
    chosen: &[String],
    samples: &mut CpuSamples,
) -> Vec<ContainerStatsEntry> {
    let standalone = standalone.clone();
    let chosen = chosen.to_vec();
    let measured = shoal_spawn::blocking(move || {
        let runtime = &standalone.node().runtime;
        let include_stopped = !chosen.is_empty();
        let listed = inspect::list(&standalone, include_stopped).into_iter();
        let wanted = listed.filter(|container| chosen.is_empty() || chosen.contains(&container.id));
        wanted
            .map(|container| {
                let pid = container.state.as_ref().map_or(0, |state| state.pid);
                let usage = runtime.usage(&container.id);
                let network = process_traffic(pid);
                (container, Instant::now(), usage, network)
            })
            .collect::<Vec<_>>()
    });

    let mut entries = Vec::new();
    for (container, at, usage, network) in measured.await.unwrap_or_default() {
        let before = samples.insert(container.id.clone(), (at, usage.cpu));
        let cpu_percent = before.map_or(0.0, |(then, cpu)| {
            let wall = at.duration_since(then).as_nanos().max(1);
            usage.cpu.saturating_sub(cpu) as f64 * 100.0 / wall as f64
        });
        entries.push(entry(container, &usage, cpu_percent, network));
    }
    entries
}

fn entry(
    container: ContainerSummary,
    usage: &Usage,
    cpu_percent: f64,
    (received_bytes, sent_bytes): (u64, u64),
) -> ContainerStatsEntry {
    ContainerStatsEntry {
        id: container.id,
        name: container.name,
        cpu_percent,
        memory_bytes: usage.memory,
        memory_limit_bytes: memory_limit(usage),
        received_bytes,
        sent_bytes,
        read_bytes: usage.devices.iter().map(|device| device.read).sum(),
        written_bytes: usage.devices.iter().map(|device| device.written).sum(),
        pids: usage.pids,
        ..ContainerStatsEntry::default()
    }
}

fn memory_limit(usage: &Usage) -> u64 {
    match usage.memory_limit {
        0 => host_memory().0,
        limit => limit,
    }
}

/// Reads a container's raw counters. Blocks on file I/O.
pub(super) fn counters(node: &Node, target: &Target) -> GetContainerCountersResponse {
    let pid @ 1.. = target.pid(node) else { return GetContainerCountersResponse::default() };
    let usage = node.runtime.usage(target.id());
    let uptime = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
    let host_cpus = crate::host::cpus() as u32;

    let io =
        |input_bytes, output_bytes| IoCounters { input_bytes, output_bytes, ..Default::default() };
    let interfaces = process_interfaces(pid).into_iter();
    let devices = usage.devices.iter();

    GetContainerCountersResponse {
        time: Some(timestamp(SystemTime::now())),
        cpu_nanos: usage.cpu,
        kernel_cpu_nanos: usage.cpu_system,
        host_cpu_nanos: (uptime * host_cpus).as_nanos() as u64,
        host_cpus,
        periods: usage.periods,
        throttled_periods: usage.throttled,
        throttled_nanos: usage.throttled_time,
        file_bytes: usage.file,
        memory_bytes: usage.memory,
        anonymous_bytes: usage.anonymous,
        inactive_file_bytes: usage.cache,
        memory_limit_bytes: memory_limit(&usage),
        pids: usage.pids,
        pids_limit: usage.pids_limit,
        interfaces: interfaces
            .map(|interface| {
                let counters = IoCounters {
                    input_packets: Some(interface.received_packets),
                    output_packets: Some(interface.sent_packets),
                    ..io(interface.received_bytes, interface.sent_bytes)
                };
                (interface.name, counters)
            })
            .collect(),
        devices: devices
            .map(|device| (device.device.clone(), io(device.read, device.written)))
            .collect(),
    }
}

//! Container resource usage, sampled once or every second.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use shoal_proto::v1::{
    ContainerStatsEntry, ContainerStatsRequest, ContainerStatsResponse, ContainerSummary,
};
use shoal_runtime::Usage;

use super::{ContainerOps, inspect};
use crate::engine::ops::usage::{host_memory, process_traffic};
use crate::engine::ops::{OpError, OpStream};
use crate::engine::standalone::StandaloneContainers;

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

async fn sample(
    standalone: &StandaloneContainers,
    chosen: &[String],
    samples: &mut CpuSamples,
) -> Vec<ContainerStatsEntry> {
    let standalone = standalone.clone();
    let chosen = chosen.to_vec();
    let measured = tokio::task::spawn_blocking(move || {
        let runtime = &standalone.node().runtime;
        let listed = inspect::list(&standalone, !chosen.is_empty()).into_iter();
        let wanted = listed.filter(|one| chosen.is_empty() || chosen.contains(&one.id));
        wanted
            .map(|one| {
                let pid = one.state.as_ref().map_or(0, |state| state.pid);
                let (usage, network) = (runtime.usage(&one.id), process_traffic(pid));
                (one, Instant::now(), usage, network)
            })
            .collect::<Vec<_>>()
    });
    let mut entries = Vec::new();
    for (container, at, usage, network) in measured.await.unwrap_or_default() {
        let before = samples.insert(container.id.clone(), (at, usage.cpu));
        let share = before.map_or(0.0, |(then, cpu)| {
            let wall = at.duration_since(then).as_nanos().max(1);
            usage.cpu.saturating_sub(cpu) as f64 * 100.0 / wall as f64
        });
        entries.push(entry(container, &usage, share, network));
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
        memory_limit_bytes: match usage.memory_limit {
            0 => host_memory().0,
            limit => limit,
        },
        received_bytes,
        sent_bytes,
        read_bytes: usage.devices.iter().map(|device| device.read).sum(),
        written_bytes: usage.devices.iter().map(|device| device.written).sum(),
        pids: usage.pids,
        ..ContainerStatsEntry::default()
    }
}

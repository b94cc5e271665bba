//! Container metrics, under cAdvisor's names so that existing dashboards and rules work.

use std::fmt;
use std::time::UNIX_EPOCH;

use shoal_engine::usage::ContainerSample;

use super::page::Page;

/// The name, help text and value of a metric.
type Definition = (&'static str, &'static str, fn(&ContainerSample) -> f64);

const PER_CONTAINER: &[Definition] = &[
    ("container_cpu_usage_seconds_total", "CPU time used.", |container| {
        container.cgroup.cpu as f64 / 1e9
    }),
    ("container_cpu_system_seconds_total", "CPU time used in the kernel.", |container| {
        container.cgroup.cpu_system as f64 / 1e9
    }),
    ("container_cpu_cfs_periods_total", "Periods in which a CPU limit applied.", |container| {
        container.cgroup.periods as f64
    }),
    (
        "container_cpu_cfs_throttled_periods_total",
        "Periods that reached the CPU limit.",
        |container| container.cgroup.throttled as f64,
    ),
    ("container_memory_usage_bytes", "Memory in use, including all page cache.", |container| {
        (container.cgroup.memory + container.cgroup.cache) as f64
    }),
    (
        "container_memory_working_set_bytes",
        "Memory in use, without inactive page cache.",
        |container| container.cgroup.memory as f64,
    ),
    ("container_memory_rss", "Anonymous memory in bytes.", |container| {
        container.cgroup.anonymous as f64
    }),
    ("container_spec_memory_limit_bytes", "Memory limit, or 0 if unlimited.", |container| {
        container.cgroup.memory_limit as f64
    }),
    ("container_oom_events_total", "Processes killed for lack of memory.", |container| {
        container.cgroup.oom_kills as f64
    }),
    ("container_threads", "Processes and threads.", |container| container.cgroup.pids as f64),
    ("container_start_time_seconds", "Unix time at which the container started.", |container| {
        container.started_at.seconds as f64
    }),
    ("container_last_seen", "Unix time at which the container was last measured.", |_| {
        UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as f64
    }),
];

pub(super) fn write(page: &mut Page<'_>, containers: &[ContainerSample]) -> fmt::Result {
    for (name, help, value) in PER_CONTAINER {
        page.series(
            name,
            help,
            containers.iter().map(|container| (labels(container), value(container))),
        )?;
    }
    let interfaces = containers.iter().flat_map(|container| {
        let all = container.interfaces.iter();
        all.map(move |interface| {
            ((labels(container), [("interface", interface.name.as_str())]), interface)
        })
    });
    let received =
        interfaces.clone().map(|(labels, interface)| (labels, interface.received_bytes as f64));
    page.series("container_network_receive_bytes_total", "Bytes received.", received)?;
    let sent = interfaces.map(|(labels, interface)| (labels, interface.sent_bytes as f64));
    page.series("container_network_transmit_bytes_total", "Bytes sent.", sent)?;

    let devices = containers.iter().flat_map(|container| {
        let all = container.cgroup.devices.iter();
        all.map(move |device| ((labels(container), [("device", device.device.as_str())]), device))
    });
    let read = devices.clone().map(|(labels, device)| (labels, device.read as f64));
    page.series("container_fs_reads_bytes_total", "Bytes read from a block device.", read)?;
    let written = devices.map(|(labels, device)| (labels, device.written as f64));
    page.series("container_fs_writes_bytes_total", "Bytes written to a block device.", written)
}

fn labels(container: &ContainerSample) -> [(&'static str, &String); 8] {
    let ContainerSample { id, name, image, stack, service, slot, .. } = container;
    [
        ("id", id),
        ("name", name),
        ("image", image),
        ("stack", stack),
        ("service", service),
        ("slot", slot),
        // Dashboards written for Swarm group by these labels.
        ("container_label_com_docker_stack_namespace", stack),
        ("container_label_com_docker_swarm_service_name", service),
    ]
}

//! Reads a container's resource usage from its cgroups.

use std::path::{Path, PathBuf};

use shoal_files::kernel_file::read_lossy;

use super::Hierarchy;

/// Reads and writes of one block device.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeviceUsage {
    /// The device number as `MAJOR:MINOR`.
    pub device: String,
    /// Bytes read.
    pub read: u64,
    /// Bytes written.
    pub written: u64,
}

/// A container's resource usage. Values that the host does not track are zero.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// Total CPU time across all CPUs, in nanoseconds.
    pub cpu: u64,
    /// CPU time in kernel mode, in nanoseconds.
    pub cpu_system: u64,
    /// The number of periods in which a CPU quota applied.
    pub periods: u64,
    /// The number of periods in which the CPU quota was exhausted.
    pub throttled: u64,
    /// Time for which the CPU quota held the container back, in nanoseconds.
    pub throttled_time: u64,
    /// Memory usage in bytes, excluding inactive file cache.
    pub memory: u64,
    /// Anonymous memory in bytes.
    pub anonymous: u64,
    /// Inactive file cache in bytes.
    pub cache: u64,
    /// Active and inactive file cache in bytes.
    pub file: u64,
    /// The memory limit in bytes, or 0 if unlimited.
    pub memory_limit: u64,
    /// The number of processes that an OOM killer has killed since the container started.
    pub oom_kills: u64,
    /// The number of processes and threads.
    pub pids: u64,
    /// The process limit, or 0 if unlimited.
    pub pids_limit: u64,
    /// I/O usage per block device.
    pub devices: Vec<DeviceUsage>,
}

/// Values of at least this size mean "unlimited", which v1 reports as a huge page-aligned number.
pub(super) const NO_LIMIT: u64 = 1 << 62;

pub(super) fn read(paths: &[(Hierarchy, PathBuf)]) -> Usage {
    let mut usage = Usage::default();
    for (hierarchy, path) in paths {
        if hierarchy.v2 {
            if hierarchy.enforces_limits {
                v2(path, &mut usage);
            }
            continue;
        }
        for controller in &hierarchy.controllers {
            v1(controller, path, &mut usage);
        }
    }
    if usage.memory_limit >= NO_LIMIT {
        usage.memory_limit = 0;
    }
    usage
}

pub(super) fn number(path: &Path, file: &str) -> u64 {
    let text = read_lossy(path.join(file));
    // "max" fails to parse and becomes 0, meaning unlimited.
    text.trim().parse().unwrap_or(0)
}

/// Reads values from a file of `name value` lines.
pub(super) fn fields<const N: usize>(path: &Path, file: &str, names: [&str; N]) -> [u64; N] {
    let text = read_lossy(path.join(file));
    names.map(|name| {
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.and_then(|value| value.trim().parse().ok()).unwrap_or(0)
    })
}

fn v1(controller: &str, path: &Path, usage: &mut Usage) {
    match controller {
        "cpuacct" => {
            usage.cpu = number(path, "cpuacct.usage");
            usage.cpu_system = number(path, "cpuacct.usage_sys");
        }
        "cpu" => {
            [usage.periods, usage.throttled, usage.throttled_time] =
                fields(path, "cpu.stat", ["nr_periods", "nr_throttled", "throttled_time"]);
        }
        "memory" => {
            [usage.cache, usage.anonymous, usage.file] =
                fields(path, "memory.stat", ["total_inactive_file", "total_rss", "total_cache"]);
            usage.memory = number(path, "memory.usage_in_bytes").saturating_sub(usage.cache);
            usage.memory_limit = number(path, "memory.limit_in_bytes");
            [usage.oom_kills] = fields(path, "memory.oom_control", ["oom_kill"]);
        }
        "pids" => {
            usage.pids = number(path, "pids.current");
            usage.pids_limit = number(path, "pids.max");
        }
        "blkio" => {
            let text = read_lossy(path.join("blkio.throttle.io_service_bytes"));
            for line in text.lines() {
                let mut fields = line.split(' ');
                let (Some(device), Some(kind), Some(count)) =
                    (fields.next(), fields.next(), fields.next())
                else {
                    continue;
                };

                let count = count.parse().unwrap_or(0);
                match kind {
                    "Read" => device_entry(usage, device).read += count,
                    "Write" => device_entry(usage, device).written += count,
                    _ => {}
                }
            }
        }
        _ => {}
    }
}

fn device_entry<'a>(usage: &'a mut Usage, device: &str) -> &'a mut DeviceUsage {
    let index = match usage.devices.iter().position(|known| known.device == device) {
        Some(index) => index,
        None => {
            usage.devices.push(DeviceUsage { device: device.to_owned(), ..DeviceUsage::default() });
            usage.devices.len() - 1
        }
    };
    &mut usage.devices[index]
}

fn v2(path: &Path, usage: &mut Usage) {
    let names = ["usage_usec", "system_usec", "nr_periods", "nr_throttled", "throttled_usec"];
    let [total, system, periods, throttled, held_back] = fields(path, "cpu.stat", names);
    usage.cpu = total * 1000;
    usage.cpu_system = system * 1000;
    usage.periods = periods;
    usage.throttled = throttled;
    usage.throttled_time = held_back * 1000;

    [usage.cache, usage.anonymous, usage.file] =
        fields(path, "memory.stat", ["inactive_file", "anon", "file"]);
    usage.memory = number(path, "memory.current").saturating_sub(usage.cache);
    usage.memory_limit = number(path, "memory.max");
    [usage.oom_kills] = fields(path, "memory.events", ["oom_kill"]);
    usage.pids = number(path, "pids.current");
    usage.pids_limit = number(path, "pids.max");

    let text = read_lossy(path.join("io.stat"));
    for line in text.lines() {
        let Some((device, counts)) = line.split_once(' ') else { continue };
        for (name, count) in counts.split(' ').filter_map(|part| part.split_once('=')) {
            let count = count.parse().unwrap_or(0);
            match name {
                "rbytes" => device_entry(usage, device).read += count,
                "wbytes" => device_entry(usage, device).written += count,
                _ => {}
            }
        }
    }
}

//! Container resource limits.

use std::path::Path;

use anyhow::bail;
use shoal_proto::v1::{ContainerLimits, DeviceLimit};
use shoal_runtime::spec::{BlockIo, ContainerOptions, DeviceRate};

use super::devices;

/// Minimum memory limit in bytes, as in Docker.
const MIN_MEMORY: i64 = 6 << 20;

/// Validates the limits and copies them into `options`.
///
/// # Errors
///
/// Returns an error if a limit is out of range or conflicts with another.
pub(crate) fn apply_limits(
    options: &mut ContainerOptions,
    limits: &ContainerLimits,
) -> anyhow::Result<()> {
    let swap = limits.memory_swap_bytes;
    if swap > 0 && swap < limits.memory_bytes {
        bail!("the memory-swap limit must not be lower than the memory limit");
    }
    if limits.memory_bytes > 0 && limits.memory_bytes < MIN_MEMORY {
        bail!("the memory limit must be at least 6m");
    }
    if limits.nano_cpus > 0 && limits.cpu_quota > 0 {
        bail!("cpus and cpu-quota cannot both be set");
    }

    options.memory_limit = limits.memory_bytes;
    options.memory_swap = swap;
    options.memory_reservation = limits.memory_reservation_bytes;
    options.nano_cpus = limits.nano_cpus;
    options.pids_limit = limits.pids;
    options.cpu_shares = limits.cpu_shares;
    options.cpu_quota = limits.cpu_quota;
    options.cpu_period = limits.cpu_period;
    options.cpuset_cpus.clone_from(&limits.cpuset_cpus);
    options.cpuset_mems.clone_from(&limits.cpuset_mems);
    options.oom_kill_disable = limits.oom_kill_disable;
    options.memory_swappiness = limits.memory_swappiness;

    let block_io = limits.block_io.clone().unwrap_or_default();
    if block_io.weight != 0 && !(10..=1000).contains(&block_io.weight) {
        bail!("block I/O weight {} is not between 10 and 1000", block_io.weight);
    }
    options.block_io = BlockIo {
        weight: block_io.weight as u16,
        read_bytes: rates(&block_io.read_bytes)?,
        write_bytes: rates(&block_io.write_bytes)?,
        read_operations: rates(&block_io.read_operations)?,
        write_operations: rates(&block_io.write_operations)?,
        weights: rates(&block_io.device_weights)?,
    };
    Ok(())
}

fn rates(limits: &[DeviceLimit]) -> anyhow::Result<Vec<DeviceRate>> {
    let convert = |limit: &DeviceLimit| {
        let number = devices::number(Path::new(&limit.path))?;
        Ok(DeviceRate { device: number, rate: limit.rate })
    };
    limits.iter().map(convert).collect()
}

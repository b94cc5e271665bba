//! Container resource limits.

use std::path::Path;

use shoal_proto::spec::settings::check_limits;
use shoal_proto::v1::{ContainerLimits, DeviceLimit};
use shoal_runtime::spec::{BlockIo, ContainerOptions, DeviceRate};

use super::devices;

/// Validates the limits and copies them into `options`.
///
/// # Errors
///
/// Returns an error if a limit is out of range or conflicts with another.
pub(crate) fn apply_limits(
    options: &mut ContainerOptions,
    limits: &ContainerLimits,
) -> anyhow::Result<()> {
    check_limits(limits)?;

    options.memory_limit = limits.memory_bytes;
    options.memory_swap = limits.memory_swap_bytes;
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

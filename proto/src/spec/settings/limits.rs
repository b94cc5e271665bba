//! Rules for cgroup limits and the limits of processes.

use super::error::{SettingError, check_range};
use crate::v1::{ContainerLimits, ContainerSpec};

/// Minimum memory limit in bytes, as in Docker.
const MIN_MEMORY: i64 = 6 << 20;
/// The CFS periods in microseconds that the kernel accepts (sched-bwc.rst, "Management").
const CPU_PERIODS: (i64, i64) = (1_000, 1_000_000);
/// The CFS quotas in microseconds that the kernel accepts.
const CPU_QUOTAS: (i64, i64) = (1_000, (1 << 44) - 1);

/// The names of the resource limits that a container can set (setrlimit(2)).
pub const ULIMITS: &str = "core cpu data fsize locks memlock msgqueue nice nofile nproc rss rtprio rttime sigpending stack";

/// Validates a container's cgroup limits.
///
/// # Errors
///
/// Returns an error if a limit is out of range or conflicts with another.
pub fn check_limits(limits: &ContainerLimits) -> Result<(), SettingError> {
    if (1..limits.memory_bytes).contains(&limits.memory_swap_bytes) {
        return Err(SettingError::LowSwap);
    }
    if (1..MIN_MEMORY).contains(&limits.memory_bytes) {
        return Err(SettingError::LowMemory(limits.memory_bytes));
    }

    if limits.nano_cpus > 0 && limits.cpu_quota > 0 {
        return Err(SettingError::TwoCpuLimits);
    }
    if limits.cpu_quota > 0 {
        check_range("cpu-quota", limits.cpu_quota, CPU_QUOTAS)?;
    }
    if limits.cpu_period > 0 {
        check_range("cpu-period", limits.cpu_period, CPU_PERIODS)?;
    }

    match limits.block_io.as_ref().map_or(0, |block_io| block_io.weight) {
        0 => Ok(()),
        weight => check_range("block I/O weight", weight, (10, 1000)),
    }
}

pub(super) fn ulimits(spec: &ContainerSpec) -> Result<(), SettingError> {
    for limit in &spec.ulimits {
        if ULIMITS.split(' ').all(|known| known != limit.name) {
            return Err(SettingError::UnknownUlimit(limit.name.clone()));
        }
        // A negative value means unlimited.
        if limit.hard >= 0 && !(0..=limit.hard).contains(&limit.soft) {
            return Err(SettingError::SoftAboveHard(limit.name.clone()));
        }
    }
    Ok(())
}

pub(super) fn oom_score(spec: &ContainerSpec) -> Result<(), SettingError> {
    check_range("oom_score_adj", spec.oom_score_adj.unwrap_or(0), (-1000, 1000))
}

pub(super) fn cgroup_parent(spec: &ContainerSpec) -> Result<(), SettingError> {
    let parent = &spec.cgroup_parent;
    let is_name = |part: &str| !part.is_empty() && !part.starts_with('.') && !part.contains('\0');
    if parent.is_empty() || parent.trim_matches('/').split('/').all(is_name) {
        return Ok(());
    }
    Err(SettingError::invalid("cgroup parent", parent, "a path below the root of the hierarchy"))
}

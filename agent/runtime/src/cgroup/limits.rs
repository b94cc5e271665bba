//! Writes OCI resource limits to cgroup v1 and v2 files (runtime-spec, config-linux.md, "Control
//! groups").

use std::path::Path;

use oci_spec::runtime::{LinuxBlockIo, LinuxResources};

use super::{Hierarchy, has_controller, write};
use crate::error::RuntimeError;

pub(super) fn set(
    hierarchy: &Hierarchy,
    path: &Path,
    limits: Option<&LinuxResources>,
) -> Result<(), RuntimeError> {
    let Some(limits) = limits else { return Ok(()) };
    if hierarchy.v2 {
        return if hierarchy.enforces_limits { v2(hierarchy, path, limits) } else { Ok(()) };
    }
    hierarchy.controllers.iter().try_for_each(|controller| v1(controller, path, limits))
}

/// Returns whether a v2 cgroup has `controller`. If the kernel lacks it, only a warning is logged,
/// as in Docker. If it was not delegated, this fails.
fn check_controller(
    hierarchy: &Hierarchy,
    path: &Path,
    controller: &str,
) -> Result<bool, RuntimeError> {
    let is_available = has_controller(path, controller);
    if !is_available && has_controller(&hierarchy.mount, controller) {
        return Err(RuntimeError::Invalid(format!(
            "cannot set {controller} limits on {}: an ancestor cgroup has processes of its own \
             and cannot delegate controllers (cgroups(7))",
            path.display()
        )));
    }
    if !is_available {
        tracing::warn!(cgroup = %path.display(), controller, "the kernel does not support this controller; ignoring the limit");
    }
    Ok(is_available)
}

fn v1(controller: &str, path: &Path, limits: &LinuxResources) -> Result<(), RuntimeError> {
    match controller {
        "memory" => v1_memory(path, limits),
        "blkio" => match limits.block_io() {
            Some(block_io) => v1_block_io(path, block_io),
            None => Ok(()),
        },
        "cpu" => v1_cpu(path, limits),
        "cpuset" => v1_cpuset(path, limits),
        "pids" => match limits.pids().as_ref().map(oci_spec::runtime::LinuxPids::limit) {
            Some(limit) if limit > 0 => write(path, "pids.max", limit),
            Some(_) => write(path, "pids.max", "max"),
            None => Ok(()),
        },
        _ => Ok(()),
    }
}

fn v1_memory(path: &Path, limits: &LinuxResources) -> Result<(), RuntimeError> {
    let Some(memory) = limits.memory() else { return Ok(()) };
    let limit = memory.limit().map(|limit| ("memory.limit_in_bytes", limit));
    let swap_file = "memory.memsw.limit_in_bytes";
    let swap =
        memory.swap().filter(|_| path.join(swap_file).exists()).map(|swap| (swap_file, swap));

    // The memory+swap limit must never be below the memory limit, so raise it first and
    // lower it last.
    let text = std::fs::read_to_string(path.join("memory.limit_in_bytes"));
    let current_limit: i64 =
        text.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(i64::MAX);
    let is_raised = limit.is_some_and(|(_, limit)| limit > current_limit);
    let order = if is_raised { [swap, limit] } else { [limit, swap] };
    for (file, value) in order.into_iter().flatten() {
        write(path, file, value)?;
    }

    if let Some(reservation) = memory.reservation() {
        v1_reserve(path, reservation)?;
    }
    if memory.disable_oom_killer() == Some(true) {
        write(path, "memory.oom_control", 1)?;
    }
    if let Some(percent) = memory.swappiness() {
        write(path, "memory.swappiness", percent)?;
    }
    Ok(())
}

fn v1_cpu(path: &Path, limits: &LinuxResources) -> Result<(), RuntimeError> {
    let Some(cpu) = limits.cpu() else { return Ok(()) };
    if let Some(shares) = cpu.shares() {
        write(path, "cpu.shares", shares)?;
    }
    if let Some(period) = cpu.period() {
        write(path, "cpu.cfs_period_us", period)?;
    }
    match cpu.quota() {
        Some(quota) => write(path, "cpu.cfs_quota_us", quota),
        None => Ok(()),
    }
}

fn v1_cpuset(path: &Path, limits: &LinuxResources) -> Result<(), RuntimeError> {
    let Some(cpu) = limits.cpu() else { return Ok(()) };
    if let Some(cpus) = cpu.cpus() {
        write(path, "cpuset.cpus", cpus)?;
    }
    match cpu.mems() {
        Some(mems) => write(path, "cpuset.mems", mems),
        None => Ok(()),
    }
}

/// Sets the v1 soft limit, and warns if it is silently ignored, as it is by newer kernels.
fn v1_reserve(path: &Path, bytes: i64) -> Result<(), RuntimeError> {
    let file = "memory.soft_limit_in_bytes";
    write(path, file, bytes)?;
    let actual = std::fs::read_to_string(path.join(file)).unwrap_or_default();
    if bytes > 0 && actual.trim().parse().is_ok_and(|actual: i64| actual > bytes) {
        tracing::warn!(
            cgroup = %path.display(),
            fix = "boot the host with cgroup v2",
            "this kernel supports memory reservations only with cgroup v2"
        );
    }
    Ok(())
}

fn v1_block_io(path: &Path, block_io: &LinuxBlockIo) -> Result<(), RuntimeError> {
    // The file name depends on the kernel's I/O scheduler.
    if let Some(weight) = block_io.weight()
        && let Some(file) = weight_file(path, &["blkio.bfq.weight", "blkio.weight"])
    {
        write(path, file, weight)?;
    }
    for device in block_io.weight_device().iter().flatten() {
        let files = ["blkio.bfq.weight_device", "blkio.weight_device"];
        let Some(file) = weight_file(path, &files) else { break };
        let weight = device.weight().unwrap_or_default();
        write(path, file, format!("{}:{} {weight}", device.major(), device.minor()))?;
    }

    for (file, rates) in [
        ("blkio.throttle.read_bps_device", block_io.throttle_read_bps_device()),
        ("blkio.throttle.write_bps_device", block_io.throttle_write_bps_device()),
        ("blkio.throttle.read_iops_device", block_io.throttle_read_iops_device()),
        ("blkio.throttle.write_iops_device", block_io.throttle_write_iops_device()),
    ] {
        for rate in rates.iter().flatten() {
            write(path, file, format!("{}:{} {}", rate.major(), rate.minor(), rate.rate()))?;
        }
    }
    Ok(())
}

/// Returns the first weight file that exists. As in Docker, missing support only causes a warning.
fn weight_file<'a>(path: &Path, files: &[&'a str]) -> Option<&'a str> {
    let found = files.iter().copied().find(|file| path.join(file).exists());
    if found.is_none() {
        tracing::warn!(
            cgroup = %path.display(),
            fix = "use the BFQ I/O scheduler, or remove the weight",
            "the kernel does not support block I/O weights"
        );
    }
    found
}

fn v2(hierarchy: &Hierarchy, path: &Path, limits: &LinuxResources) -> Result<(), RuntimeError> {
    let can_use = |controller| check_controller(hierarchy, path, controller);

    v2_memory(hierarchy, path, limits)?;
    if let Some(block_io) = limits.block_io()
        && sets_io_limit(block_io)
        && can_use("io")?
    {
        v2_block_io(path, block_io)?;
    }
    v2_cpu(hierarchy, path, limits)?;
    v2_cpuset(hierarchy, path, limits)?;

    match limits.pids().as_ref().map(oci_spec::runtime::LinuxPids::limit) {
        None => Ok(()),
        Some(_) if !can_use("pids")? => Ok(()),
        Some(limit) if limit > 0 => write(path, "pids.max", limit),
        Some(_) => write(path, "pids.max", "max"),
    }
}

fn v2_memory(
    hierarchy: &Hierarchy,
    path: &Path,
    limits: &LinuxResources,
) -> Result<(), RuntimeError> {
    let memory = limits.memory().as_ref();
    let memory = memory.filter(|memory| memory.limit().is_some() || memory.reservation().is_some());
    if let Some(memory) = memory
        && check_controller(hierarchy, path, "memory")?
    {
        if let Some(limit) = memory.limit() {
            write(path, "memory.max", limit)?;
            // v1 limits memory plus swap, while v2 limits swap alone. The file is missing if the
            // kernel has no swap support.
            if let Some(swap) = memory.swap()
                && path.join("memory.swap.max").exists()
            {
                match swap {
                    -1 => write(path, "memory.swap.max", "max")?,
                    swap => write(path, "memory.swap.max", swap.saturating_sub(limit).max(0))?,
                }
            }
        }

        if let Some(reservation) = memory.reservation() {
            super::reservation::set(&hierarchy.mount, path, reservation)?;
        }
    }

    // As in Docker, settings without a v2 equivalent only cause a warning.
    if limits.memory().as_ref().is_some_and(|memory| {
        memory.disable_oom_killer() == Some(true) || memory.swappiness().is_some()
    }) {
        tracing::warn!(
            cgroup = %path.display(),
            fix = "remove these settings from the container",
            "cgroup v2 supports neither per-cgroup swappiness nor disabling the OOM killer"
        );
    }
    Ok(())
}

fn v2_cpu(hierarchy: &Hierarchy, path: &Path, limits: &LinuxResources) -> Result<(), RuntimeError> {
    let cpu = limits.cpu().as_ref();
    // A weight is only a preference, and every build step has one, so it never prevents a start.
    let has_cpu = |has_quota: bool| match check_controller(hierarchy, path, "cpu") {
        Err(error) if !has_quota => {
            tracing::warn!(%error, "ignoring the CPU weight");
            Ok(false)
        }
        result => result,
    };

    if let Some(cpu) = cpu.filter(|cpu| cpu.shares().is_some() || cpu.quota().is_some())
        && has_cpu(cpu.quota().is_some())?
    {
        if let Some(shares) = cpu.shares() {
            write(path, "cpu.weight", cpu_weight(shares))?;
        }
        if let Some(quota) = cpu.quota() {
            let quota = if quota > 0 { quota.to_string() } else { "max".to_owned() };
            write(path, "cpu.max", format!("{quota} {}", cpu.period().unwrap_or(100_000)))?;
        }
    }
    Ok(())
}

/// Converts v1 CPU shares to a v2 weight, with the same results as runc 1.3.2 and later.
///
/// The logarithm of the weight is the parabola through the minimums (2 and 1), the defaults (1024 and
/// 100) and the maximums (262144 and 10000). In factored form, it is exact at those points.
fn cpu_weight(shares: u64) -> u64 {
    let doublings = (shares.clamp(2, 262_144) as f64).log2();
    let digits = (doublings - 1.0) * (doublings + 126.0) / 612.0;
    10_f64.powf(digits).ceil() as u64
}

fn v2_cpuset(
    hierarchy: &Hierarchy,
    path: &Path,
    limits: &LinuxResources,
) -> Result<(), RuntimeError> {
    let cpu = limits.cpu().as_ref();
    if let Some(cpu) = cpu.filter(|cpu| cpu.cpus().is_some() || cpu.mems().is_some())
        && check_controller(hierarchy, path, "cpuset")?
    {
        if let Some(cpus) = cpu.cpus() {
            write(path, "cpuset.cpus", cpus)?;
        }
        if let Some(mems) = cpu.mems() {
            write(path, "cpuset.mems", mems)?;
        }
    }
    Ok(())
}

/// Converts a v1 block I/O weight (10 to 1000) to a v2 weight (1 to 10000).
fn v2_weight(weight: u16) -> u64 {
    1 + (u64::from(weight).clamp(10, 1000) - 10) * 9_999 / 990
}

/// Returns whether `io` has any setting. Containers without one need no io controller.
fn sets_io_limit(io: &LinuxBlockIo) -> bool {
    let throttles = [
        io.throttle_read_bps_device(),
        io.throttle_write_bps_device(),
        io.throttle_read_iops_device(),
        io.throttle_write_iops_device(),
    ];
    io.weight().is_some_and(|weight| weight > 0)
        || io.weight_device().iter().any(|devices| !devices.is_empty())
        || throttles.into_iter().flatten().any(|devices| !devices.is_empty())
}

fn v2_block_io(path: &Path, block_io: &LinuxBlockIo) -> Result<(), RuntimeError> {
    let files = ["io.bfq.weight", "io.weight"];
    if let Some(weight) = block_io.weight()
        && let Some(file) = weight_file(path, &files)
    {
        match file {
            "io.weight" => write(path, file, format!("default {}", v2_weight(weight)))?,
            _ => write(path, file, weight)?,
        }
    }

    for device in block_io.weight_device().iter().flatten() {
        let Some(file) = weight_file(path, &files) else { break };
        let weight = device.weight().unwrap_or_default();
        let weight = if file == "io.weight" { v2_weight(weight) } else { weight.into() };
        write(path, file, format!("{}:{} {weight}", device.major(), device.minor()))?;
    }

    for (name, rates) in [
        ("rbps", block_io.throttle_read_bps_device()),
        ("wbps", block_io.throttle_write_bps_device()),
        ("riops", block_io.throttle_read_iops_device()),
        ("wiops", block_io.throttle_write_iops_device()),
    ] {
        for rate in rates.iter().flatten() {
            let line = format!("{}:{} {name}={}", rate.major(), rate.minor(), rate.rate());
            write(path, "io.max", line)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_weight_matches_runc() {
        let shares = [0, 2, 128, 512, 1024, 2048, 262_144, u64::MAX];
        assert_eq!(shares.map(cpu_weight), [1, 1, 21, 59, 100, 174, 10_000, 10_000]);
    }
}

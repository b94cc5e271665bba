//! Maps the fields of `HostConfig` that can be updated: resource limits and the restart policy.

use std::mem::take;

use serde::Deserialize;
use serde_json::Value as Json;
use shoal_proto::v1::{
    BlockIo, ContainerLimits, ContainerRestart, ContainerRestartPolicy, DeviceLimit,
};

use crate::mapping::field::{Field, Settings, field, store, value};
use crate::mapping::list;
use crate::request::{RequestError, Result};
use crate::{Value, object};

pub(super) const FIELDS: &[Field] = &[
    field!("RestartPolicy", config.restart, show_restart, read_restart),
    field!("CpuShares", limits.cpu_shares),
    field!("Memory", limits.memory_bytes, Value::from, read_amount),
    field!("NanoCpus", limits.nano_cpus, Value::from, read_amount),
    field!("BlkioWeight", block_io.weight),
    field!("BlkioWeightDevice", block_io.device_weights, show_weights, read_devices).repeated(),
    field!("BlkioDeviceReadBps", block_io.read_bytes, show_rates, read_devices).repeated(),
    field!("BlkioDeviceWriteBps", block_io.write_bytes, show_rates, read_devices).repeated(),
    field!("BlkioDeviceReadIOps", block_io.read_operations, show_rates, read_devices).repeated(),
    field!("BlkioDeviceWriteIOps", block_io.write_operations, show_rates, read_devices).repeated(),
    field!("CpuPeriod", limits.cpu_period),
    field!("CpuQuota", limits.cpu_quota),
    Field::input("CpuRealtimePeriod", refuse_real_time),
    Field::input("CpuRealtimeRuntime", refuse_real_time),
    field!("CpusetCpus", limits.cpuset_cpus),
    field!("CpusetMems", limits.cpuset_mems),
    Field::input("KernelMemory", read_kernel_memory),
    Field::input("KernelMemoryTCP", read_kernel_memory),
    field!("MemoryReservation", limits.memory_reservation_bytes, Value::from, read_amount),
    Field::new("MemorySwap", show_swap, |to, json| {
        store(&mut to.limits.memory_swap_bytes, json, Ok)
    }),
    field!("MemorySwappiness", limits.memory_swappiness, show_swappiness, read_swappiness),
    field!("OomKillDisable", limits.oom_kill_disable),
    field!("PidsLimit", limits.pids, show_pids, read_pids),
];

/// Assembles the limits that were read. `pids` is -1 if the request removes that limit.
pub(super) fn take_limits(from: &mut Settings) -> ContainerLimits {
    let block_io = Some(take(&mut from.block_io)).filter(|set| *set != BlockIo::default());
    ContainerLimits { block_io, ..take(&mut from.limits) }
}

/// Describes the limits that have no effect.
pub(super) fn warnings(from: &Settings) -> Vec<String> {
    let warning = "kernel memory limits have no effect; the memory limit includes kernel memory";
    Vec::from_iter(from.pending.limits_kernel_memory.then(|| warning.to_owned()))
}

fn read_kernel_memory(to: &mut Settings, json: &Json) -> Result<()> {
    to.pending.limits_kernel_memory |= value::<i64>(json)? > 0;
    Ok(())
}

fn refuse_real_time(_: &mut Settings, json: &Json) -> Result<()> {
    match value::<i64>(json)? {
        0 => Ok(()),
        _ => Err(RequestError::unsupported("real-time CPU budgets", "use CpuShares or CpusetCpus")),
    }
}

fn read_amount(amount: i64) -> Result<i64> {
    if amount < 0 {
        return Err(RequestError::invalid("memory and CPU limits must not be negative"));
    }
    Ok(amount)
}

/// Shows the limit on memory plus swap, which defaults to twice the memory limit.
fn show_swap(from: &Settings) -> Value {
    Value::Int(match from.limits.memory_swap_bytes {
        0 => from.limits.memory_bytes.saturating_mul(2),
        set => set,
    })
}

fn show_swappiness(swappiness: Option<u32>) -> Value {
    swappiness.map_or(Value::NIL, Value::from)
}

/// Treats a value out of range, such as Docker's -1, as unset.
fn read_swappiness(swappiness: Option<i64>) -> Result<Option<u32>> {
    Ok(swappiness.and_then(|value| value.try_into().ok()))
}

fn show_pids(pids: i64) -> Value {
    if pids == 0 { Value::NIL } else { pids.into() }
}

/// Returns 0 if the request has no limit field, and -1 if it removes the limit.
fn read_pids(pids: Option<i64>) -> Result<i64> {
    Ok(pids.map_or(0, |pids| if pids > 0 { pids } else { -1 }))
}

/// A device with either a rate or a weight.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct BlockDevice {
    path: String,
    rate: u64,
    weight: u64,
}

fn show_rates(devices: Vec<DeviceLimit>) -> Value {
    list(devices.into_iter().map(|device| object! { "Path": device.path, "Rate": device.rate }))
}

fn show_weights(devices: Vec<DeviceLimit>) -> Value {
    list(devices.into_iter().map(|device| object! { "Path": device.path, "Weight": device.rate }))
}

fn read_devices(devices: Vec<BlockDevice>) -> Result<Vec<DeviceLimit>> {
    let limit = |device: BlockDevice| DeviceLimit {
        path: device.path,
        rate: device.rate.max(device.weight),
    };
    Ok(devices.into_iter().map(limit).collect())
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RestartPolicy {
    name: String,
    maximum_retry_count: u32,
}

fn show_restart(policy: Option<ContainerRestartPolicy>) -> Value {
    let policy = policy.unwrap_or_default();
    let name = match policy.condition() {
        ContainerRestart::No => "no",
        ContainerRestart::OnFailure => "on-failure",
        ContainerRestart::Always => "always",
        ContainerRestart::UnlessStopped => "unless-stopped",
    };
    object! { "Name": name, "MaximumRetryCount": policy.max_retries }
}

/// Converts the policy. Returns `None` if the request has none.
fn read_restart(policy: RestartPolicy) -> Result<Option<ContainerRestartPolicy>> {
    let max_retries = policy.maximum_retry_count;
    let condition = match (policy.name.as_str(), max_retries) {
        ("", _) => return Ok(None),
        ("no", 0) => ContainerRestart::No,
        ("always", 0) => ContainerRestart::Always,
        ("unless-stopped", 0) => ContainerRestart::UnlessStopped,
        ("on-failure", _) => ContainerRestart::OnFailure,
        (name, _) => {
            return Err(RequestError::invalid(format!(
                "invalid restart policy {name:?}: use no, always, unless-stopped or on-failure; \
                 only on-failure has a maximum retry count"
            )));
        }
    };
    Ok(Some(ContainerRestartPolicy { condition: condition.into(), max_retries }))
}

//! The settings that create and update requests share: resource limits and the restart policy.

use serde::Deserialize;
use shoal_proto::v1::{
    BlockIo, ContainerLimits, ContainerRestart, ContainerRestartPolicy, DeviceLimit,
};

use crate::error::{ApiError, Result};

/// The limits in Docker's `container.Resources`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Resources {
    memory: i64,
    memory_swap: i64,
    memory_reservation: i64,
    memory_swappiness: Option<i64>,
    kernel_memory: i64,
    kernel_memory_tcp: i64,
    oom_kill_disable: bool,
    nano_cpus: i64,
    cpu_shares: u64,
    cpu_quota: i64,
    cpu_period: u64,
    cpu_realtime_period: i64,
    cpu_realtime_runtime: i64,
    cpuset_cpus: String,
    cpuset_mems: String,
    pids_limit: Option<i64>,
    blkio_weight: u32,
    blkio_weight_device: Vec<BlockDevice>,
    blkio_device_read_bps: Vec<BlockDevice>,
    blkio_device_write_bps: Vec<BlockDevice>,
    blkio_device_read_iops: Vec<BlockDevice>,
    blkio_device_write_iops: Vec<BlockDevice>,
}

/// A device with either a rate or a weight.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct BlockDevice {
    path: String,
    rate: u64,
    weight: u64,
}

impl Resources {
    /// Describes the limits that have no effect.
    pub(super) fn warnings(&self) -> Vec<String> {
        let warning =
            "kernel memory limits have no effect; the memory limit includes kernel memory";
        Vec::from_iter(
            (self.kernel_memory > 0 || self.kernel_memory_tcp > 0).then(|| warning.to_owned()),
        )
    }

    /// Converts the limits. `pids` is -1 if the request removes that limit.
    pub(super) fn limits(self) -> Result<ContainerLimits> {
        if self.cpu_realtime_period != 0 || self.cpu_realtime_runtime != 0 {
            return Err(ApiError::unsupported(
                "real-time CPU budgets",
                "use CpuShares or CpusetCpus",
            ));
        }
        if self.memory.min(self.memory_reservation).min(self.nano_cpus) < 0 {
            return Err(ApiError::bad_request("memory and CPU limits must not be negative"));
        }
        let limit =
            |one: BlockDevice| DeviceLimit { path: one.path, rate: one.rate.max(one.weight) };
        let limits = |devices: Vec<BlockDevice>| devices.into_iter().map(limit).collect();
        let block_io = BlockIo {
            weight: self.blkio_weight,
            device_weights: limits(self.blkio_weight_device),
            read_bytes: limits(self.blkio_device_read_bps),
            write_bytes: limits(self.blkio_device_write_bps),
            read_operations: limits(self.blkio_device_read_iops),
            write_operations: limits(self.blkio_device_write_iops),
        };
        Ok(ContainerLimits {
            memory_bytes: self.memory,
            memory_swap_bytes: self.memory_swap,
            memory_reservation_bytes: self.memory_reservation,
            memory_swappiness: self.memory_swappiness.and_then(|value| value.try_into().ok()),
            oom_kill_disable: self.oom_kill_disable,
            nano_cpus: self.nano_cpus,
            cpu_shares: self.cpu_shares,
            cpu_quota: self.cpu_quota,
            cpu_period: self.cpu_period,
            cpuset_cpus: self.cpuset_cpus,
            cpuset_mems: self.cpuset_mems,
            pids: self.pids_limit.map_or(0, |pids| if pids > 0 { pids } else { -1 }),
            block_io: Some(block_io).filter(|block_io| *block_io != BlockIo::default()),
        })
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct RestartPolicy {
    name: String,
    maximum_retry_count: u32,
}

impl RestartPolicy {
    /// Converts the policy. Returns `None` if the request has none.
    pub(super) fn to_proto(&self) -> Result<Option<ContainerRestartPolicy>> {
        let max_retries = self.maximum_retry_count;
        let condition = match (self.name.as_str(), max_retries) {
            ("", _) => return Ok(None),
            ("no", 0) => ContainerRestart::No,
            ("always", 0) => ContainerRestart::Always,
            ("unless-stopped", 0) => ContainerRestart::UnlessStopped,
            ("on-failure", _) => ContainerRestart::OnFailure,
            (name, _) => {
                return Err(ApiError::bad_request(format!(
                    "invalid restart policy {name:?}: use no, always, unless-stopped or on-failure; \
                     only on-failure has a maximum retry count"
                )));
            }
        };
        Ok(Some(ContainerRestartPolicy { condition: condition.into(), max_retries }))
    }
}

//! Resource limit flags, compatible with `docker run` and `docker update`.

use clap::Args;
use shoal_proto::ByteSize;
use shoal_proto::v1::{BlockIo, ContainerLimits, DeviceLimit};

/// Resource limit flags.
#[derive(Debug, Default, PartialEq, Args)]
pub(in crate::command) struct Limits {
    /// Memory limit (e.g. "512m")
    #[arg(short, long, value_name = "SIZE", value_parser = bytes)]
    memory: Option<i64>,
    /// Memory plus swap limit; -1 for unlimited swap [default: twice the memory limit]
    #[arg(long, value_name = "SIZE", value_parser = swap, allow_hyphen_values = true)]
    memory_swap: Option<i64>,
    /// Memory soft limit
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    memory_reservation: Option<i64>,
    /// Memory swappiness (0 to 100, or -1 for the host's value; cgroup v1 only)
    #[arg(
        long,
        value_name = "PERCENT",
        value_parser = clap::value_parser!(i64).range(-1..=100),
        allow_hyphen_values = true
    )]
    memory_swappiness: Option<i64>,
    /// Number of CPUs (e.g. "1.5")
    #[arg(long, value_name = "NUMBER", value_parser = cpus)]
    cpus: Option<i64>,
    /// CPU shares (relative weight, normally 1024)
    #[arg(short, long, value_name = "WEIGHT")]
    cpu_shares: Option<u64>,
    /// CPU CFS quota in microseconds per period; -1 for unlimited
    #[arg(long, value_name = "MICROSECONDS", allow_hyphen_values = true)]
    cpu_quota: Option<i64>,
    /// CPU CFS period in microseconds
    #[arg(long, value_name = "MICROSECONDS")]
    cpu_period: Option<u64>,
    /// CPUs on which to allow execution (e.g. "0-2,4")
    #[arg(long, value_name = "LIST")]
    cpuset_cpus: Option<String>,
    /// NUMA memory nodes to use (e.g. "0,1")
    #[arg(long, value_name = "LIST")]
    cpuset_mems: Option<String>,
    /// Maximum number of processes and threads; -1 for unlimited
    #[arg(long, value_name = "NUMBER", allow_hyphen_values = true)]
    pids_limit: Option<i64>,
    /// Block I/O relative weight (10 to 1000)
    #[arg(long, value_name = "WEIGHT")]
    blkio_weight: Option<u32>,
}

/// Per-device block I/O flags, accepted only by `run` and `create`.
#[derive(Debug, Args)]
pub(super) struct Rates {
    /// Limit the read rate from a device in bytes per second (e.g. "/dev/sda:10m")
    #[arg(long, value_name = "DEVICE:RATE", value_parser = byte_rate)]
    device_read_bps: Vec<DeviceLimit>,
    /// Limit the write rate to a device in bytes per second (e.g. "/dev/sda:10m")
    #[arg(long, value_name = "DEVICE:RATE", value_parser = byte_rate)]
    device_write_bps: Vec<DeviceLimit>,
    /// Limit the read rate from a device in operations per second (e.g. "/dev/sda:100")
    #[arg(long, value_name = "DEVICE:RATE", value_parser = rate)]
    device_read_iops: Vec<DeviceLimit>,
    /// Block I/O relative weight for a device, 10 to 1000 (e.g. "/dev/sda:500")
    #[arg(long, value_name = "DEVICE:WEIGHT", value_parser = rate)]
    blkio_weight_device: Vec<DeviceLimit>,
    /// Limit the write rate to a device in operations per second (e.g. "/dev/sda:100")
    #[arg(long, value_name = "DEVICE:RATE", value_parser = rate)]
    device_write_iops: Vec<DeviceLimit>,
}

pub(in crate::command) fn bytes(text: &str) -> Result<i64, String> {
    let size: ByteSize = text.parse().map_err(|error| format!("{error}"))?;
    i64::try_from(size.0).map_err(|_| format!("{text} is too large"))
}

fn swap(text: &str) -> Result<i64, String> {
    if text == "-1" { Ok(-1) } else { bytes(text) }
}

/// Parses a CPU count into nano-CPUs.
pub(in crate::command) fn cpus(text: &str) -> Result<i64, String> {
    match text.parse::<f64>() {
        // No limit, as in Docker.
        Ok(0.0) => Ok(0),
        Ok(number) if (0.01..1e6).contains(&number) => Ok((number * 1e9).round() as i64),
        _ => Err(format!("invalid CPU count {text:?}: expected a number such as 0.5")),
    }
}

fn split(text: &str) -> Result<(String, &str), String> {
    match text.rsplit_once(':') {
        Some((path, rate)) if path.starts_with("/dev/") => Ok((path.to_owned(), rate)),
        _ => Err(format!("{text:?} is not of the form /dev/NAME:RATE")),
    }
}

fn byte_rate(text: &str) -> Result<DeviceLimit, String> {
    let (path, rate) = split(text)?;
    Ok(DeviceLimit { path, rate: bytes(rate)? as u64 })
}

fn rate(text: &str) -> Result<DeviceLimit, String> {
    let (path, rate) = split(text)?;
    let rate = rate.parse().map_err(|_| format!("{rate:?} is not a number"))?;
    Ok(DeviceLimit { path, rate })
}

impl Limits {
    /// Returns whether no flag is set. An explicit 0 counts as set.
    pub(in crate::command) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(in crate::command) fn to_proto(&self) -> ContainerLimits {
        ContainerLimits {
            memory_bytes: self.memory.unwrap_or_default(),
            memory_swap_bytes: self.memory_swap.unwrap_or_default(),
            memory_reservation_bytes: self.memory_reservation.unwrap_or_default(),
            nano_cpus: self.cpus.unwrap_or_default(),
            cpu_shares: self.cpu_shares.unwrap_or_default(),
            cpu_quota: self.cpu_quota.unwrap_or_default(),
            cpu_period: self.cpu_period.unwrap_or_default(),
            cpuset_cpus: self.cpuset_cpus.clone().unwrap_or_default(),
            cpuset_mems: self.cpuset_mems.clone().unwrap_or_default(),
            pids: self.pids_limit.unwrap_or_default(),
            block_io: self.blkio_weight.map(|weight| BlockIo { weight, ..BlockIo::default() }),
            oom_kill_disable: false,
            memory_swappiness: self
                .memory_swappiness
                .and_then(|percent| u32::try_from(percent).ok()),
        }
    }
}

impl Rates {
    pub(super) fn add_to(self, limits: &mut ContainerLimits) {
        let Self {
            blkio_weight_device,
            device_read_bps,
            device_write_bps,
            device_read_iops,
            device_write_iops,
        } = self;
        let lists = [
            &blkio_weight_device,
            &device_read_bps,
            &device_write_bps,
            &device_read_iops,
            &device_write_iops,
        ];
        if lists.iter().all(|list| list.is_empty()) {
            return;
        }
        let block_io = limits.block_io.get_or_insert_default();
        block_io.device_weights = blkio_weight_device;
        block_io.read_bytes = device_read_bps;
        block_io.write_bytes = device_write_bps;
        block_io.read_operations = device_read_iops;
        block_io.write_operations = device_write_iops;
    }
}

//! Converts service-level resource limits. Their equivalents under `deploy` take precedence.

use shoal_proto::v1::{BlockIo, ContainerLimits, DeviceLimit, TaskSpec};

use super::deploy::{bytes, cpus};
use crate::diagnostic::Log;
use crate::mapping_reader::{Section, parse_int};
use crate::syntax_tree::SourceLocation;
use crate::value_error::ValueError;

pub(super) fn read(service: &mut Section<'_>, log: &mut Log) -> ContainerLimits {
    for key in ["cpu_count", "cpu_percent"] {
        service.warn_no_effect(key, "it applies only to Windows containers; use cpus instead", log);
    }
    for key in ["cpu_rt_runtime", "cpu_rt_period"] {
        let rule = "real-time CPU budgets are not supported; use ulimits: {rtprio: 99} and cap_add: \
             [SYS_NICE]";
        service.warn_no_effect_if(key, |text| text == "0", "0 is the default", log);
        service.reject(key, rule, log);
    }
    service.warn_no_effect_if("mem_swappiness", |text| text == "-1", "-1 is the default", log);
    let (quota, quota_at) = (service.location_of("cpu_quota"), service.key_path("cpu_quota"));
    let limits = ContainerLimits {
        memory_bytes: service.parsed("mem_limit", log, bytes).unwrap_or(0),
        memory_swap_bytes: service.parsed("memswap_limit", log, swap).unwrap_or(0),
        memory_reservation_bytes: service.parsed("mem_reservation", log, bytes).unwrap_or(0),
        memory_swappiness: service.parsed("mem_swappiness", log, |text| {
            match parse_int::<u32>(text) {
                Ok(percent @ 0..=100) => Ok(percent),
                _ => Err(format!("{text:?} is not a number from 0 to 100")),
            }
        }),
        oom_kill_disable: service.flag("oom_kill_disable").unwrap_or(false),
        nano_cpus: service.parsed("cpus", log, cpus).unwrap_or(0),
        cpu_shares: service.parsed("cpu_shares", log, parse_int).unwrap_or(0),
        cpu_quota: service.parsed("cpu_quota", log, parse_int).unwrap_or(0),
        cpu_period: service.parsed("cpu_period", log, parse_int).unwrap_or(0),
        cpuset_cpus: service.text("cpuset").unwrap_or_default(),
        cpuset_mems: String::new(),
        pids: service.parsed("pids_limit", log, parse_int::<i64>).unwrap_or(0).max(0),
        block_io: service.subsection("blkio_config").map(|section| block_io(section, log)),
    };
    if let Some(place) = quota.filter(|_| limits.cpu_quota > 0 && limits.nano_cpus > 0) {
        log.error(place, format!("{quota_at}: cannot be combined with cpus; remove one of them"));
    }
    limits
}

/// Parses `memswap_limit`, where -1 means unlimited.
fn swap(text: &str) -> Result<i64, ValueError> {
    parse_int::<i64>(text).map(|bytes| bytes.max(-1))
}

/// Validates `memswap_limit` against the memory limit from `mem_limit` or `deploy`.
pub(super) fn check_swap(place: SourceLocation, path: &str, task: &TaskSpec, log: &mut Log) {
    let limits = task.container.as_ref().and_then(|container| container.limits.as_ref());
    let Some(limits) = limits.filter(|limits| limits.memory_swap_bytes > 0) else { return };
    if limits.memory_bytes == 0 {
        let rule = "limits memory plus swap and requires mem_limit to be set";
        log.error(place, format!("{path}: {rule}"));
    } else if limits.memory_swap_bytes < limits.memory_bytes {
        let rule = "limits memory plus swap and cannot be less than the memory limit";
        log.error(place, format!("{path}: {rule}"));
    }
}

fn block_io(mut section: Section<'_>, log: &mut Log) -> BlockIo {
    let weight = section.parsed("weight", log, weight).unwrap_or(0);
    let read = BlockIo {
        weight,
        read_bytes: devices(&mut section, "device_read_bps", log),
        write_bytes: devices(&mut section, "device_write_bps", log),
        read_operations: devices(&mut section, "device_read_iops", log),
        write_operations: devices(&mut section, "device_write_iops", log),
        device_weights: devices(&mut section, "weight_device", log),
    };
    section.finish(log);
    read
}

fn weight(text: &str) -> Result<u32, ValueError> {
    match parse_int::<u32>(text) {
        Ok(weight @ (0 | 10..=1000)) => Ok(weight),
        _ => Err(ValueError::invalid("weight", text, "10 to 1000")),
    }
}

fn devices(section: &mut Section<'_>, key: &str, log: &mut Log) -> Vec<DeviceLimit> {
    let path = section.key_path(key);
    let items = section.items(key).iter();
    let read = items.filter_map(|item| {
        let mut section = Section::new(&path, item);
        let device = section.parsed("path", log, |text| match text.starts_with('/') {
            true => Ok(text.to_owned()),
            false => Err(format!("invalid device {text:?}: expected a path such as /dev/sda")),
        });
        let rate = match key {
            "weight_device" => section.parsed("weight", log, weight).map(u64::from),
            _ => section.parsed("rate", log, parse_int::<u64>),
        };
        section.finish(log);
        Some(DeviceLimit { path: device?, rate: rate? })
    });
    read.collect()
}

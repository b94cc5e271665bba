//! Service flags for resource limits and reservations.

use clap::Args;
use shoal_proto::v1::{ContainerLimits, GenericReservation, Resources, TaskSpec};

use super::{edit, upsert};
use crate::command::container::limits::{bytes, cpus};

/// Resource limit and reservation flags.
#[derive(Debug, Args)]
pub(super) struct ResourceArgs {
    /// Limit CPUs per task (e.g. "1.5"); 0 for unlimited
    #[arg(long, value_name = "NUMBER", value_parser = cpus_or_none)]
    limit_cpu: Option<i64>,
    /// Limit memory per task (e.g. "512m"); 0 for unlimited
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    limit_memory: Option<i64>,
    /// Limit processes and threads per task; 0 for unlimited
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(i64).range(0..))]
    limit_pids: Option<i64>,
    /// Reserve CPUs for each task
    #[arg(long, value_name = "NUMBER", value_parser = cpus_or_none)]
    reserve_cpu: Option<i64>,
    /// Reserve memory for each task
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    reserve_memory: Option<i64>,
    /// Reserve a generic resource for each task
    #[arg(long, alias = "generic-resource-add", value_name = "KIND=NUMBER", value_parser = generic)]
    generic_resource: Vec<GenericReservation>,
}

fn cpus_or_none(text: &str) -> Result<i64, String> {
    if text == "0" { Ok(0) } else { cpus(text) }
}

fn generic(text: &str) -> Result<GenericReservation, String> {
    let read = text.split_once('=').and_then(|(kind, count)| {
        let count = count.parse().ok().filter(|count| *count > 0)?;
        (!kind.is_empty()).then(|| GenericReservation { kind: kind.to_owned(), count })
    });
    read.ok_or_else(|| {
        format!("invalid generic resource {text:?}: expected KIND=NUMBER, such as gpu=2")
    })
}

impl ResourceArgs {
    pub(super) fn apply(&self, task: &mut TaskSpec) {
        let container = task.container.get_or_insert_default();
        edit(&mut container.limits, |limits: &mut ContainerLimits| {
            limits.nano_cpus = self.limit_cpu.unwrap_or(limits.nano_cpus);
            limits.memory_bytes = self.limit_memory.unwrap_or(limits.memory_bytes);
            limits.pids = self.limit_pids.unwrap_or(limits.pids);
        });
        edit(&mut task.reservations, |reserved: &mut Resources| {
            reserved.nano_cpus = self.reserve_cpu.unwrap_or(reserved.nano_cpus);
            reserved.memory_bytes = self.reserve_memory.unwrap_or(reserved.memory_bytes);
        });
        for reservation in &self.generic_resource {
            upsert(&mut task.generic_reservations, reservation.clone(), |a, b| a.kind == b.kind);
        }
    }
}

//! Formats a service's mode and replica counts.

use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{Service, ServiceCounts, ServiceSpec};

fn mode(spec: &ServiceSpec) -> Option<&Mode> {
    spec.mode.as_ref().and_then(|mode| mode.mode.as_ref())
}

pub(super) fn name(spec: &ServiceSpec) -> &'static str {
    match mode(spec) {
        Some(Mode::Replicated(_)) | None => "replicated",
        Some(Mode::Global(_)) => "global",
        Some(Mode::ReplicatedJob(_)) => "replicated job",
        Some(Mode::GlobalJob(_)) => "global job",
    }
}

/// Formats the mode, or the schedule of a scheduled job, such as `cron */5 * * * *`.
pub(super) fn describe(spec: &ServiceSpec) -> String {
    match &spec.schedule {
        None => name(spec).to_owned(),
        Some(schedule) => {
            let suspended = if schedule.suspended { " (suspended)" } else { "" };
            format!("cron {}{suspended}", schedule.cron)
        }
    }
}

/// Formats the REPLICAS column.
///
/// Docker's forms are `2/3`, `3/3 (max 1 per node)` and, for jobs, `1/1 (4/5 completed)`. Completed
/// tasks of other services appear as `done` or `1/1 (2 done)`. A global service restricted to
/// another service's nodes shows `2/2 (co-located with shop_vpn)`.
pub(super) fn replicas(service: &Service, counts: &ServiceCounts) -> String {
    let spec = service.spec();
    let running = format!("{}/{}", counts.running, counts.desired);
    match mode(spec) {
        Some(Mode::Replicated(mode)) if service.is_stopped() => {
            format!("{}/{} (stopped)", counts.running, mode.replicas)
        }
        _ if service.is_stopped() => format!("{running} (stopped)"),
        _ if counts.stopped > 0 => {
            format!(
                "{}/{} ({} stopped)",
                counts.running,
                counts.desired + counts.stopped,
                counts.stopped
            )
        }
        Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_)) => {
            format!("{running} ({}/{} completed)", counts.completed, counts.completions)
        }
        Some(Mode::Replicated(_) | Mode::Global(_)) | None if counts.completed > 0 => {
            match counts.running + counts.desired {
                0 => "done".to_owned(),
                _ => format!("{running} ({} done)", counts.completed),
            }
        }
        Some(Mode::Replicated(_) | Mode::Global(_)) | None => {
            let task = spec.task();
            let others = task.colocated_services().join(", ");
            let is_global = matches!(mode(spec), Some(Mode::Global(_)));
            match task.placement().max_replicas_per_node {
                _ if is_global && !others.is_empty() => {
                    format!("{running} (co-located with {others})")
                }
                0 => running,
                max => format!("{running} (max {max} per node)"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{
        GlobalMode, ReplicatedJobMode, ReplicatedMode, Schedule, ServiceMode, TaskSpec, VolumesFrom,
    };

    use super::*;

    #[test]
    fn jobs_show_completions() {
        let mode =
            Mode::ReplicatedJob(ReplicatedJobMode { max_concurrent: 1, total_completions: 5 });
        let mut spec =
            ServiceSpec { mode: Some(ServiceMode { mode: Some(mode) }), ..ServiceSpec::default() };
        assert_eq!(describe(&spec), "replicated job");
        let cron = "*/5 * * * *".to_owned();
        spec.schedule = Some(Schedule { cron, ..Schedule::default() });
        assert_eq!(describe(&spec), "cron */5 * * * *");
        let service = Service { spec: Some(spec), ..Service::default() };
        let counts = ServiceCounts {
            running: 1,
            desired: 1,
            completed: 4,
            completions: 5,
            ..ServiceCounts::default()
        };
        assert_eq!(replicas(&service, &counts), "1/1 (4/5 completed)");
        assert_eq!(replicas(&Service::default(), &ServiceCounts::default()), "0/0");
    }

    #[test]
    fn global_service_shows_colocation() {
        let volumes_from = vec![VolumesFrom { service: "shop_db".to_owned(), read_only: true }];
        let task = Some(TaskSpec { volumes_from, ..TaskSpec::default() });
        let shown = |mode: Mode| {
            let mode = Some(ServiceMode { mode: Some(mode) });
            let spec = ServiceSpec { mode, task: task.clone(), ..ServiceSpec::default() };
            let counts = ServiceCounts { running: 2, desired: 2, ..ServiceCounts::default() };
            replicas(&Service { spec: Some(spec), ..Service::default() }, &counts)
        };
        assert_eq!(shown(Mode::Global(GlobalMode {})), "2/2 (co-located with shop_db)");
        assert_eq!(shown(Mode::Replicated(ReplicatedMode { replicas: 2 })), "2/2");
    }

    #[test]
    fn completed_tasks_show_as_done() {
        let shown = |running, desired, completed| {
            let counts = ServiceCounts { running, desired, completed, ..ServiceCounts::default() };
            replicas(&Service::default(), &counts)
        };
        assert_eq!(shown(0, 0, 3), "done");
        assert_eq!(shown(1, 1, 2), "1/1 (2 done)");
        assert_eq!(shown(0, 1, 0), "0/1");
    }
}

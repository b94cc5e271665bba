//! Tells what a deploy means for the runs of the scheduled jobs that it creates or changes.

use std::time::SystemTime;

use shoal_proto::v1::{ServiceSpec, StackSpec};

use super::DeploySummary;
use crate::rules::cron_schedule::Schedule;
use crate::store::Store;

/// Adds the notes to `summary`. `store` is the state before the deploy.
pub(super) fn add(store: &Store, stack: &StackSpec, now: SystemTime, summary: &mut DeploySummary) {
    let specs = stack.services.iter().flat_map(|declared| &declared.spec);
    for spec in specs.filter(|spec| spec.schedule.is_some()) {
        if summary.created.contains(&spec.name) || summary.updated.contains(&spec.name) {
            summary.notes.extend(continuing_run(store, spec));
            summary.notes.extend(next_run(spec, now));
        }
    }
}

fn continuing_run(store: &Store, spec: &ServiceSpec) -> Option<String> {
    let old = store.service_by_name(&spec.name)?;
    let is_running = store
        .service_tasks(old.id)
        .any(|task| task.is_live() && task.state() >= shoal_proto::v1::TaskState::Starting);
    is_running.then(|| {
        format!("job {}: run {} continues with its previous settings", spec.name, old.job.iteration)
    })
}

fn next_run(spec: &ServiceSpec, now: SystemTime) -> Option<String> {
    let schedule = spec.schedule.as_ref().filter(|schedule| !schedule.suspended)?;
    let next = Schedule::from_spec(schedule).ok()?.describe_next(now)?;

    let container = spec.task.as_ref().and_then(|task| task.container.as_ref());
    let sets_zone =
        container.is_some_and(|container| container.env.iter().any(|pair| pair.starts_with("TZ=")));
    let advice = if sets_zone && schedule.time_zone.is_empty() {
        "; the variable TZ does not apply to the schedule, but its time_zone does"
    } else {
        ""
    };
    Some(format!("job {}: the next run is at {next}{advice}", spec.name))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shoal_proto::v1;

    use super::*;
    use crate::testing::service_spec;

    #[test]
    fn next_run_is_given_in_the_zone_of_the_schedule() {
        for (zone, variable, expected) in [
            ("", "A=1", "1970-01-02 03:30 UTC"),
            ("Asia/Tokyo", "TZ=Asia/Tokyo", "1970-01-03 03:30 Asia/Tokyo"),
            ("", "TZ=Asia/Tokyo", "but its time_zone does"),
        ] {
            let mut spec = service_spec("report", 1);
            let (cron, time_zone) = ("30 3 * * *".to_owned(), zone.to_owned());
            spec.schedule = Some(v1::Schedule { cron, time_zone, ..v1::Schedule::default() });
            let container = spec.task.get_or_insert_default().container.get_or_insert_default();
            container.env.push(variable.to_owned());

            let now = SystemTime::UNIX_EPOCH + Duration::from_secs(24 * 3600);
            let note = next_run(&spec, now).unwrap();
            assert!(note.ends_with(expected), "{note}");
        }
    }
}

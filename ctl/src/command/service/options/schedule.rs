//! Service flags for the schedules and time limits of jobs.

use std::time::Duration;

use anyhow::bail;
use clap::{Args, ValueEnum};
use shoal_proto::api::time::proto_duration;
use shoal_proto::units::duration;
use shoal_proto::v1::{ConcurrencyPolicy, ServiceSpec};

/// Job schedule flags.
#[derive(Debug, Args)]
pub(super) struct ScheduleArgs {
    /// Cron schedule (e.g. "*/5 * * * *" or @hourly); an empty value removes the schedule
    #[arg(long, value_name = "CRON")]
    schedule: Option<String>,
    /// Time zone of the schedule (e.g. Europe/Berlin) [default: UTC]
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// Action if the previous run is still active: skip the new run, run both, or stop the previous
    /// run [default: forbid]
    #[arg(long, value_enum, value_name = "POLICY")]
    concurrency: Option<Concurrency>,
    /// Skip a run that is late by more than this [default: catch up with one run]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    starting_deadline: Option<Duration>,
    /// Stop and fail a job's run that takes longer than this, including retries; 0s removes the
    /// limit [default: none]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    job_timeout: Option<Duration>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Concurrency {
    Forbid,
    Allow,
    Replace,
}

impl ScheduleArgs {
    pub(super) fn is_set(&self) -> bool {
        self.schedule.as_ref().is_some_and(|cron| !cron.is_empty())
    }

    pub(super) fn apply(&self, spec: &mut ServiceSpec) -> anyhow::Result<()> {
        if let Some(timeout) = self.job_timeout {
            spec.job_timeout = (!timeout.is_zero()).then(|| proto_duration(timeout));
        }

        let schedule = &mut spec.schedule;
        match self.schedule.as_deref() {
            Some("") => *schedule = None,
            Some(cron) => cron.clone_into(&mut schedule.get_or_insert_default().cron),
            None => {}
        }
        let has_schedule_flags = self.time_zone.is_some()
            || self.concurrency.is_some()
            || self.starting_deadline.is_some();
        let Some(schedule) = schedule else {
            if has_schedule_flags {
                bail!(
                    "--time-zone, --concurrency and --starting-deadline require a schedule; set \
                     one with --schedule"
                );
            }
            return Ok(());
        };
        if let Some(zone) = &self.time_zone {
            schedule.time_zone.clone_from(zone);
        }
        match self.concurrency {
            Some(Concurrency::Forbid) => schedule.set_concurrency(ConcurrencyPolicy::Forbid),
            Some(Concurrency::Allow) => schedule.set_concurrency(ConcurrencyPolicy::Allow),
            Some(Concurrency::Replace) => schedule.set_concurrency(ConcurrencyPolicy::Replace),
            None => {}
        }
        if let Some(deadline) = self.starting_deadline {
            schedule.starting_deadline = Some(proto_duration(deadline));
        }
        Ok(())
    }
}

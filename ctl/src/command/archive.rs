//! `ctl alerts` and `ctl service runs`: past alerts and the results of jobs.

use std::process::ExitCode;
use std::time::SystemTime;

use anyhow::ensure;
use clap::Args;
use shoal_docker::object;
use shoal_proto::Timestamp;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{Alert, ArchiveFilter, JobRun, ListAlertsRequest, ListJobRunsRequest};

use crate::cli::known_names;
use crate::client::Client;
use crate::ui::listing::{ListArgs, Row, Table};
use crate::ui::{output, time};

const ALERTS: Table<'static> = Table {
    headers: &[
        ("StartedAt", "STARTED"),
        ("Duration", "DURATION"),
        ("State", "STATE"),
        ("Severity", "SEVERITY"),
        ("Condition", "CONDITION"),
        ("Summary", "SUMMARY"),
        ("Error", "ERROR"),
    ],
    shown: &["StartedAt", "Duration", "State", "Severity", "Condition", "Summary", "Error"],
};

const RUNS: Table<'static> = Table {
    headers: &[
        ("Name", "JOB"),
        ("Run", "RUN"),
        ("StartedAt", "STARTED"),
        ("Duration", "DURATION"),
        ("State", "STATE"),
        ("Error", "ERROR"),
    ],
    shown: &["Name", "Run", "StartedAt", "Duration", "State", "Error"],
};

#[derive(Debug, Args)]
pub(crate) struct Alerts {
    /// Only show the alerts about this stack, service, node, volume or host. As in other groups,
    /// "ls" may precede it
    subject: Vec<String>,
    #[command(flatten)]
    filter: Filter,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Runs {
    /// Name or ID of a job, which may have been removed [default: all jobs]
    service: Option<String>,
    /// Only show runs that have failed or are being retried
    #[arg(long)]
    failed: bool,
    #[command(flatten)]
    filter: Filter,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Debug, Args)]
struct Filter {
    /// Only show the entries of this stack
    #[arg(long)]
    stack: Option<String>,
    /// Omit entries that ended before a timestamp or a relative time, such as 12h
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    since: Option<Timestamp>,
    /// Omit entries that started after a timestamp or a relative time
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    until: Option<Timestamp>,
    /// Number of entries to show, at most 1000
    #[arg(short = 'n', long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    last: u32,
}

impl Filter {
    fn with_name(self, name: Option<String>) -> ArchiveFilter {
        let (stack, name) = (self.stack.unwrap_or_default(), name.unwrap_or_default());
        ArchiveFilter { stack, name, since: self.since, until: self.until, limit: self.last }
    }
}

pub(super) async fn alerts(client: &Client, args: Alerts) -> anyhow::Result<ExitCode> {
    let mut filter = args.filter.with_name(subject(&args.subject)?);
    resolve_names(client, &mut filter).await?;

    let request = ListAlertsRequest { filter: Some(filter) };
    let listed = client.alerts.clone().list_alerts(request).await?.into_inner();
    let rows: Vec<Row> = listed.alerts.iter().map(alert_row).collect();
    args.list.print(ALERTS, &rows, &listed.alerts)?;
    note_omitted(listed.omitted);
    Ok(ExitCode::SUCCESS)
}

/// Returns the subject among the arguments of `ctl alerts [ls] [SUBJECT]`.
fn subject(words: &[String]) -> anyhow::Result<Option<String>> {
    let has_verb = words.first().is_some_and(|word| word == "ls" || word == "list");
    let names = &words[usize::from(has_verb)..];
    ensure!(names.len() <= 1, "expected at most one subject, but got: {}", names.join(" "));
    Ok(names.first().cloned())
}

/// Checks that each name in `filter` belongs to an object or to a recorded alert. A subject that
/// names only a stack selects all alerts of that stack.
async fn resolve_names(client: &Client, filter: &mut ArchiveFilter) -> anyhow::Result<()> {
    if !filter.stack.is_empty() && !is_known_stack(client, &filter.stack).await? {
        return Err(known_names::unknown("stack", &filter.stack));
    }

    let name = filter.name.clone();
    if name.is_empty() {
        return Ok(());
    }
    for kind in ["service", "node", "host", "volume"] {
        if known_names::exists(client, kind, &name).await? {
            return Ok(());
        }
    }
    if filter.stack.is_empty() && is_known_stack(client, &name).await? {
        filter.stack = std::mem::take(&mut filter.name);
        return Ok(());
    }

    let of_subject = ArchiveFilter { name: name.clone(), ..ArchiveFilter::default() };
    let is_known = has_alerts(client, of_subject).await?
        || known_names::is_service_or_node_id(client, &name).await;
    ensure!(is_known, "no such stack, service, node, volume or host: {name}");
    Ok(())
}

/// Returns whether the stack exists, or was removed and has left alerts.
async fn is_known_stack(client: &Client, name: &str) -> anyhow::Result<bool> {
    let of_stack = ArchiveFilter { stack: name.to_owned(), ..ArchiveFilter::default() };
    Ok(has_alerts(client, of_stack).await? || known_names::exists(client, "stack", name).await?)
}

async fn has_alerts(client: &Client, filter: ArchiveFilter) -> anyhow::Result<bool> {
    let request = ListAlertsRequest { filter: Some(ArchiveFilter { limit: 1, ..filter }) };
    let listed = client.alerts.clone().list_alerts(request).await?.into_inner();
    Ok(!listed.alerts.is_empty())
}

async fn has_runs(client: &Client, stack: &str) -> anyhow::Result<bool> {
    let filter = ArchiveFilter { stack: stack.to_owned(), limit: 1, ..ArchiveFilter::default() };
    let request = ListJobRunsRequest { filter: Some(filter), failed: false };
    let listed = client.alerts.clone().list_job_runs(request).await?.into_inner();
    Ok(!listed.runs.is_empty())
}

pub(super) async fn runs(client: &Client, args: Runs) -> anyhow::Result<ExitCode> {
    let filter = args.filter.with_name(args.service);
    if !filter.stack.is_empty() && !has_runs(client, &filter.stack).await? {
        known_names::require_stack(client, &filter.stack).await?;
    }

    let request = ListJobRunsRequest { filter: Some(filter), failed: args.failed };
    let listed = client.alerts.clone().list_job_runs(request).await?.into_inner();
    let rows: Vec<Row> = listed.runs.iter().map(run_row).collect();
    args.list.print(RUNS, &rows, &listed.runs)?;
    note_omitted(listed.omitted);
    Ok(ExitCode::SUCCESS)
}

fn note_omitted(count: u64) {
    if count > 0 {
        output::note(format!("{count} more not shown; use --last or --until"));
    }
}

fn duration(start: Option<Timestamp>, end: Option<Timestamp>) -> String {
    let [start, end] = [start, end].map(|at| at.as_ref().map_or_else(SystemTime::now, system_time));
    match end.duration_since(start).unwrap_or_default().as_secs() {
        seconds @ ..60 => format!("{seconds}s"),
        seconds @ 60..3600 => format!("{}m{}s", seconds / 60, seconds % 60),
        seconds => format!("{}h{}m", seconds / 3600, seconds / 60 % 60),
    }
}

fn alert_row(alert: &Alert) -> Row {
    let started_at = alert.meta.as_ref().and_then(|meta| meta.created_at);
    let state = match alert.resolved_at {
        Some(_) => "resolved",
        None if alert.silenced => "silenced",
        None => "firing",
    };
    let fields = object! {
        "StartedAt": time::format_go(started_at.as_ref()),
        "Duration": duration(started_at, alert.resolved_at),
        "State": state,
        "Severity": alert.severity().name(),
        "Condition": alert.condition().name(),
        "Summary": &alert.summary,
        "Error": &alert.detail,
    };
    Row::new(&alert.id, fields)
}

fn run_row(run: &JobRun) -> Row {
    let fields = object! {
        "Name": &run.service_name,
        "Run": run.number.to_string(),
        "StartedAt": time::format_go(run.started_at.as_ref()),
        "Duration": duration(run.started_at, run.ended_at),
        "State": run.state().name(),
        "Error": &run.error,
    };
    Row::new(run.number.to_string(), fields)
}

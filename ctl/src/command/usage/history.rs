//! Implements `ctl stack stats --since`, which shows the history of services beside the deploys and
//! alerts of their stacks.

mod chart;
mod report;
mod rows;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use jiff::tz::TimeZone;
use shoal_proto::api::time::{proto_duration, system_time, timestamp};
use shoal_proto::v1::{
    ArchiveFilter, GetUsageHistoryRequest, ListAlertsRequest, ListServicesRequest,
    ListStackRevisionsRequest, ListStacksRequest, Service, Stack,
};
use tokio::task::JoinSet;
use tonic::Code;

use self::report::{ServiceHistory, StackReport};
use crate::cli::all_nodes;
use crate::client::Client;
use crate::ui::listing::{Format, Table};
use crate::ui::{output, time};

/// How far back the nodes keep their history.
const MAX_RANGE: Duration = Duration::from_secs(30 * 24 * 3600);
/// Maximum number of services whose histories are requested at a time.
const MAX_CONCURRENT_CALLS: usize = 8;

/// Parses `--since` into the length of the period that ends now.
pub(crate) fn parse_range(text: &str) -> Result<Duration, String> {
    let since = system_time(&time::parse(text)?);
    let age = SystemTime::now().duration_since(since).unwrap_or_default();
    let range = Duration::from_secs(age.as_secs());
    if range.is_zero() || range > MAX_RANGE {
        return Err("the history covers the last 30 days; use a time such as 1h or 7d".to_owned());
    }
    Ok(range)
}

/// Prints the last `range` of the services of `stack`, or of all services if it is empty.
pub(super) async fn show(
    client: &Client,
    stack: String,
    range: Duration,
    format: &Format,
) -> anyhow::Result<ExitCode> {
    let request = ListServicesRequest { stack, ..ListServicesRequest::default() };
    let (services, stacks) =
        tokio::try_join!(client.list(request), client.list(ListStacksRequest::default()))?;
    let services: Vec<_> = services.into_iter().filter_map(|summary| summary.service).collect();
    let stacks: Vec<_> = stacks.into_iter().filter_map(|summary| summary.stack).collect();

    let mut by_stack = BTreeMap::<String, Vec<ServiceHistory>>::new();
    for (service, history) in fetch_histories(client, &services, range).await? {
        by_stack.entry(service.stack_id).or_default().push(history);
    }
    let mut reports = Vec::new();
    for (id, services) in by_stack {
        let mut report = StackReport::new(services, timestamp(SystemTime::now() - range).seconds);
        if let Some(stack) = stacks.iter().find(|stack| stack.id == id) {
            fetch_markers(client, stack, &mut report).await?;
        }
        reports.push(report);
    }
    reports.sort_by(|left, right| left.name.cmp(&right.name));

    print(&reports, format)?;
    Ok(warn_of_missing_nodes(&reports))
}

async fn fetch_histories(
    client: &Client,
    services: &[Service],
    range: Duration,
) -> anyhow::Result<Vec<(Service, ServiceHistory)>> {
    let mut histories = Vec::new();
    for batch in services.chunks(MAX_CONCURRENT_CALLS) {
        let mut calls = JoinSet::new();
        for service in batch {
            let request = GetUsageHistoryRequest {
                service: service.id.clone(),
                range: Some(proto_duration(range)),
                ..GetUsageHistoryRequest::default()
            };
            let (mut stats, service) = (client.stats.clone(), service.clone());
            calls.spawn(async move { (service, stats.get_usage_history(request).await) });
        }

        for (service, response) in calls.join_all().await {
            let history = match response {
                // The service was removed after it was listed.
                Err(status) if status.code() == Code::NotFound => continue,
                response => response?.into_inner(),
            };
            let name = service.spec.as_ref().map(|spec| spec.name.clone()).unwrap_or_default();
            histories.push((service, ServiceHistory { name, history }));
        }
    }
    Ok(histories)
}

/// Adds the name, the deploys and the alerts of `stack` to `report`.
async fn fetch_markers(
    client: &Client,
    stack: &Stack,
    report: &mut StackReport,
) -> anyhow::Result<()> {
    let name = stack.spec.as_ref().map(|spec| spec.name.clone()).unwrap_or_default();
    let request = ListStackRevisionsRequest { stack: name.clone(), limit: 1 };
    let listed = client.stacks.clone().list_stack_revisions(request).await?.into_inner();
    report.set_changes(listed.markers);

    // The archive also has the alerts of earlier stacks with this name.
    let created_at = stack.meta.as_ref().and_then(|meta| meta.created_at).unwrap_or_default();
    let since = shoal_proto::Timestamp { seconds: report.since.max(created_at.seconds), nanos: 0 };
    let filter = ArchiveFilter { stack: name.clone(), since: Some(since), ..Default::default() };
    let request = ListAlertsRequest { filter: Some(filter) };
    let listed = client.alerts.clone().list_alerts(request).await?.into_inner();
    if listed.omitted > 0 {
        output::note(format!("{} older alerts of {name} are not shown", listed.omitted));
    }
    report.set_alerts(listed.alerts, created_at.seconds);
    report.name = name;
    Ok(())
}

fn print(reports: &[StackReport], format: &Format) -> anyhow::Result<()> {
    match format {
        Format::Table => {
            for (index, report) in reports.iter().enumerate() {
                if index > 0 {
                    output::line("")?;
                }
                print_charts(report)?;
            }
            Ok(())
        }
        Format::Api => output::document(&reports.iter().flat_map(rows::api_objects).collect()),
        Format::Json | Format::Lines(_) | Format::Columns(_) => {
            let rows: Vec<_> = reports.iter().flat_map(rows::services).collect();
            format.print(rows::SERVICES, &rows)
        }
    }
}

fn print_charts(report: &StackReport) -> anyhow::Result<()> {
    let zone = TimeZone::system();
    chart::draw(report, output::terminal_size().0, &zone).iter().try_for_each(output::line)?;

    let print_table = |table: Table<'_>, rows: Vec<_>| {
        if rows.is_empty() {
            return Ok(());
        }
        output::line("")?;
        Format::Table.print(table, &rows)
    };
    let format_time = |seconds| chart::local_time(seconds, &zone, "%b %-d %H:%M:%S");
    print_table(rows::CHANGES, rows::changes(report, &format_time))?;
    print_table(rows::ALERTS, rows::alerts(&report.alerts, &format_time))
}

/// Names each node whose share is missing. Only a node that should have responded fails the command.
fn warn_of_missing_nodes(reports: &[StackReport]) -> ExitCode {
    let mut removed = BTreeSet::<&String>::new();
    let mut errors = BTreeMap::new();
    for ServiceHistory { history, .. } in reports.iter().flat_map(|report| &report.services) {
        removed.extend(&history.removed_nodes);
        errors.extend(history.node_errors.iter().map(|error| (&error.node_name, error.clone())));
    }
    for name in removed {
        output::note(format!("warning: node {name} is not included: it was removed"));
    }
    all_nodes::report(&Vec::from_iter(errors.into_values()))
}

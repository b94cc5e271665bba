//! The history as rows, for tables, JSON and templates.

use serde_json::json;
use shoal_docker::{Value, object};
use shoal_proto::Timestamp;
use shoal_proto::v1::{Alert, StackMarker, UsagePoint};

use super::report::{ServiceHistory, StackReport, changed_at, raised_at};
use crate::ui::listing::{Row, Table};
use crate::ui::{output, time};

/// The headers for `table` templates. The default format draws charts instead.
pub(super) const SERVICES: Table<'_> = Table {
    headers: &[
        ("Name", "SERVICE"),
        ("Stack", "STACK"),
        ("Requests", "REQUESTS"),
        ("ClientErrors", "4XX"),
        ("ServerErrors", "5XX"),
        ("LatencyMedian", "MEDIAN"),
        ("LatencyP99", "P99"),
        ("PeakMemoryBytes", "PEAK MEMORY"),
        ("MemoryLimitBytes", "MEMORY LIMIT"),
        ("OOMKills", "OOM KILLS"),
    ],
    shown: &[],
};

pub(super) const CHANGES: Table<'_> = Table {
    headers: &[
        ("Time", "DEPLOYED"),
        ("Revision", "REVISION"),
        ("Commit", "COMMIT"),
        ("Author", "BY"),
        ("Subject", "CHANGE"),
    ],
    shown: &["Time", "Revision", "Commit", "Author", "Subject"],
};

pub(super) const ALERTS: Table<'_> = Table {
    headers: &[("StartedAt", "ALERT RAISED"), ("ResolvedAt", "RESOLVED"), ("Summary", "SUMMARY")],
    shown: &["StartedAt", "ResolvedAt", "Summary"],
};

/// Formats a Unix time.
type TimeFormat<'a> = &'a dyn Fn(i64) -> String;

fn rfc3339(seconds: i64) -> String {
    time::rfc3339(&Timestamp { seconds, nanos: 0 })
}

/// Returns a row for each service, with its totals, points, deploys and alerts.
pub(super) fn services(report: &StackReport) -> Vec<Row> {
    let row = |service: &ServiceHistory| {
        let history = &service.history;
        let points: Vec<_> = history.points.iter().map(|point| point_row(service, point)).collect();
        let failed = history.node_errors.iter().map(|error| &error.node_name);
        let missing: Vec<_> = failed.chain(&history.removed_nodes).collect();
        let fields = object! {
            "Name": &service.name,
            "Stack": &report.name,
            "StepSeconds": service.step(),
            "Points": points,
            "Deploys": changes(report, &rfc3339),
            "Alerts": alerts(&report.alerts_of(service), &rfc3339),
            "MissingNodes": missing,
        };
        Row::new(&service.name, with_activity(fields, service, &service.total()))
    };
    report.services.iter().map(row).collect()
}

fn point_row(service: &ServiceHistory, point: &UsagePoint) -> Row {
    let usage = point.usage.unwrap_or_default();
    let fields = object! {
        "Time": rfc3339(point.start()),
        "CPUCores": usage.cpu_cores,
        "MemoryBytes": usage.memory_bytes as u64,
    };
    Row::new("", with_activity(fields, service, point))
}

/// Adds the requests, peak memory and kills of `point` to the struct `fields`.
fn with_activity(mut fields: Value, service: &ServiceHistory, point: &UsagePoint) -> Value {
    let requests = point.requests.clone().unwrap_or_default();
    let latency = |percent| {
        service.latency(point, percent).map(|range| range.to_string()).unwrap_or_default()
    };
    if let Value::Struct(fields) = &mut fields {
        fields.extend([
            ("Requests", requests.total.into()),
            ("ClientErrors", requests.client_errors.into()),
            ("ServerErrors", requests.server_errors.into()),
            ("LatencyMedian", latency(50).into()),
            ("LatencyP99", latency(99).into()),
            ("PeakMemoryBytes", point.peak_memory_bytes.into()),
            ("MemoryLimitBytes", point.memory_limit_bytes.into()),
            ("OOMKills", point.oom_kills.into()),
        ]);
    }
    fields
}

/// Returns the deploys and manual changes. A change without a commit has its user as the author,
/// and its description as the subject.
pub(super) fn changes(report: &StackReport, format_time: TimeFormat<'_>) -> Vec<Row> {
    let row = |marker: &StackMarker| {
        let commit = marker.commit.clone().unwrap_or_default();
        let author = if commit.author.is_empty() { &marker.user } else { &commit.author };
        let subject = match (commit.subject.as_str(), marker.description.as_str()) {
            ("", "") => marker.origin.clone(),
            ("", description) => format!("{}: {description}", marker.origin),
            // A rollback or an image update has the commit of an earlier deploy.
            (subject, _) => format!("{subject} ({})", marker.origin),
        };
        let fields = object! {
            "Time": format_time(changed_at(marker)),
            "Revision": marker.revision,
            "Manual": marker.manual,
            "User": &marker.user,
            "Commit": commit.short_id(),
            "CommitID": &commit.id,
            "Author": author,
            "Subject": subject,
        };
        Row::new("", fields)
    };
    report.changes.iter().map(row).collect()
}

pub(super) fn alerts(alerts: &[Alert], format_time: TimeFormat<'_>) -> Vec<Row> {
    let row = |alert: &Alert| {
        let resolved_at = alert.resolved_at.map(|time| format_time(time.seconds));
        let fields = object! {
            "StartedAt": format_time(raised_at(alert)),
            "ResolvedAt": resolved_at.unwrap_or_default(),
            "Severity": alert.severity().name(),
            "Condition": alert.condition().name(),
            "Summary": &alert.summary,
        };
        Row::new(&alert.id, fields)
    };
    alerts.iter().map(row).collect()
}

/// Returns the gRPC messages of each service, for `--format api`.
pub(super) fn api_objects(report: &StackReport) -> Vec<serde_json::Value> {
    let messages = |service: &ServiceHistory| {
        json!({
            "service": service.name,
            "history": output::api(&service.history),
            "markers": Vec::from_iter(report.changes.iter().map(output::api)),
            "alerts": Vec::from_iter(report.alerts_of(service).iter().map(output::api)),
        })
    };
    report.services.iter().map(messages).collect()
}

//! Implements `ctl stack logs` and `ctl service logs`.

pub(super) mod printer;
mod requests;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::time::SystemTime;

use clap::Args;
use shoal_proto::Timestamp;
use shoal_proto::api::log_batch::call_batched;
use shoal_proto::api::log_pattern::{LogPattern, PatternError};
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    ListServicesRequest, LogEntry, LogOptions, LogSource, LogsRequest, ServiceSpec,
};
use tokio_stream::StreamExt;
use tonic::{Status, Streaming};

use self::printer::{Layout, Printer, TaskLabel};
use self::requests::{KEPT_REQUESTS, RequestArgs};
use crate::cli::report_format::ReportFormat;
use crate::client::Client;
use crate::stream_resume::{EntryPosition, GAP_NOTICE, LogCursor, is_connection_error, with_retry};
use crate::ui::{output, time};

/// The options that the logs of containers, services and stacks share.
#[derive(Debug, Args)]
pub(super) struct SearchArgs {
    /// Show only lines that match a regular expression (e.g. "(?i)error|timeout"); --tail counts
    /// those lines
    #[arg(long, value_name = "PATTERN", value_parser = pattern, allow_hyphen_values = true)]
    pub(super) grep: Option<String>,
    #[command(flatten)]
    pub(super) format: ReportFormat,
}

fn pattern(text: &str) -> Result<String, PatternError> {
    LogPattern::new(text).map(|_| text.to_owned())
}

/// Options for selecting and formatting task logs.
#[derive(Debug, Args)]
pub(crate) struct LogArgs {
    /// Follow log output
    #[arg(short, long)]
    follow: bool,
    /// Number of lines to show from the end of each task's log, or "all"; a service's removed tasks
    /// count as one task per node
    #[arg(short = 'n', long, default_value = "all", value_parser = tail, allow_hyphen_values = true)]
    tail: i64,
    /// Show timestamps
    #[arg(short, long)]
    timestamps: bool,
    /// Show logs since a timestamp (e.g. "2026-01-31T12:00:00Z") or relative time (e.g. "10m")
    #[arg(long, value_parser = time::since)]
    since: Option<Timestamp>,
    /// Show logs before a timestamp or relative time
    #[arg(long, value_parser = time::parse)]
    until: Option<Timestamp>,
    #[command(flatten)]
    search: SearchArgs,
    #[command(flatten)]
    request_filter: RequestArgs,
    /// Do not prefix lines with the task name
    #[arg(long, visible_alias = "raw", alias = "no-log-prefix")]
    no_task: bool,
    /// Disable colored output
    #[arg(long)]
    no_color: bool,
    /// Show the labels and environment variables selected with --log-opt labels=…,env=…
    #[arg(long)]
    details: bool,
    /// Show task IDs instead of names
    #[arg(long)]
    no_resolve: bool,
    /// Ignored; task IDs are never appended to names
    #[arg(long, hide = true)]
    no_task_ids: bool,
    /// Ignored; output is never truncated
    #[arg(long, hide = true)]
    no_trunc: bool,
}

impl LogArgs {
    fn task_label(&self) -> TaskLabel {
        match (self.no_task, self.no_resolve) {
            (true, _) => TaskLabel::Hidden,
            (false, true) => TaskLabel::Id,
            (false, false) => TaskLabel::Name,
        }
    }

    fn has_color(&self) -> bool {
        io::stdout().is_terminal() && !self.no_color && std::env::var_os("NO_COLOR").is_none()
    }
}

/// The `--details` prefix of each service, keyed by service name.
type Details = BTreeMap<String, String>;

async fn details(client: &mut Client, request: &LogsRequest) -> anyhow::Result<Details> {
    let request = ListServicesRequest { stack: request.stack.clone(), ..Default::default() };
    let services = client.list(request).await?;
    let specs = services.into_iter().filter_map(|summary| summary.service?.spec);
    let shown = |spec: ServiceSpec| {
        let container = spec.task.unwrap_or_default().container.unwrap_or_default();
        let options = container.log.unwrap_or_default().options;
        let attrs = shoal_proto::spec::log::attributes(&options, &container.labels, &container.env);
        (spec.name, attributes(&attrs))
    };
    Ok(specs.map(shown).collect())
}

/// Formats attributes as `a=1,b=2`. As in Docker, they are URL-encoded so that values cannot
/// contain separators.
pub(super) fn attributes(attrs: &BTreeMap<String, String>) -> String {
    let pairs = attrs.iter().map(|(name, value)| format!("{}={}", escaped(name), escaped(value)));
    pairs.collect::<Vec<_>>().join(",")
}

/// Escapes `text` like Go's `url.QueryEscape`.
fn escaped(text: &str) -> String {
    let encode_byte = |byte: u8| match byte {
        b' ' => "+".to_owned(),
        b'-' | b'_' | b'.' | b'~' => char::from(byte).to_string(),
        byte if byte.is_ascii_alphanumeric() => char::from(byte).to_string(),
        byte => format!("%{byte:02X}"),
    };
    text.bytes().map(encode_byte).collect()
}

pub(super) fn tail(text: &str) -> Result<i64, String> {
    match text {
        "all" => Ok(-1),
        text => text.parse().map_err(|_| format!("{text:?} is neither a number nor \"all\"")),
    }
}

pub(super) async fn show(
    client: &mut Client,
    request: LogsRequest,
    args: &LogArgs,
) -> anyhow::Result<ExitCode> {
    let follow = args.follow && time::is_pending(args.until.as_ref());
    let mut options = LogOptions {
        follow,
        tail: u64::try_from(args.tail).ok(),
        since: args.since,
        until: args.until,
        grep: args.search.grep.clone().unwrap_or_default(),
        requests: args.request_filter.filter(),
        ..LogOptions::default()
    };
    let shows_requests = options.requests.is_some();
    let details = if args.details { details(client, &request).await? } else { Details::default() };
    let is_json = args.search.format.is_json();
    let mut printer = Printer::new(Layout { is_json, has_timestamps: args.timestamps, details });
    let (label, has_color) = (args.task_label(), args.has_color());

    let mut entries = open(client, &request, &options).await?;
    let may_be_incomplete = args.request_filter.needs_access_log();
    if follow && may_be_incomplete {
        output::note(KEPT_REQUESTS);
    }

    let mut cursor = LogCursor::new((args.tail >= 0).then(|| timestamp(SystemTime::now())));
    let mut code = ExitCode::SUCCESS;
    let mut has_lines = false;
    let mut is_caught_up = false;
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());

    loop {
        let entry = tokio::select! {
            entry = entries.next() => entry.transpose(),
            () = time::wait_until(args.until.as_ref()), if follow => return Ok(code),
            _ = &mut interrupted => return Ok(ExitCode::from(130)),
        };

        match entry {
            Ok(Some(entry)) if !entry.error.is_empty() => {
                output::note(format!("error: {}", entry.error));
                code = ExitCode::FAILURE;
            }
            Ok(Some(LogEntry { status: Some(status), .. })) => {
                cursor.mark_caught_up(&status);
                is_caught_up = true;
            }
            Ok(Some(entry)) => {
                for line in entry.into_batch().lines() {
                    has_lines = true;
                    let position = cursor.observe(&log_key(line.source), line.timestamp());
                    if position == EntryPosition::AfterGap {
                        printer.note(&format!("{}: {GAP_NOTICE}", line.source.log_name()))?;
                    }
                    match position {
                        EntryPosition::Shown => {}
                        _ if shows_requests => printer.request_line(line, label, has_color)?,
                        _ => printer.task_line(line, label, has_color)?,
                    }
                }
                printer.flush()?;
            }
            Ok(None) if !follow => {
                if shows_requests && !has_lines {
                    output::note(format!("no requests found; {KEPT_REQUESTS}"));
                } else if may_be_incomplete {
                    output::note(KEPT_REQUESTS);
                }
                return Ok(code);
            }
            Err(status) if !follow || !is_connection_error(&status) => return Err(status.into()),
            // A followed stream closes only when the agent stops, so reconnect.
            Ok(None) | Err(_) => {
                if let Some(since) = cursor.reconnect(args.since) {
                    options.since = Some(since);
                    options.tail = None;
                }
                let reopen = with_retry(async || open(client, &request, &options).await);
                entries = tokio::select! {
                    response = reopen => response?,
                    _ = &mut interrupted => return Ok(ExitCode::from(130)),
                };
            }
        }
        if is_caught_up {
            printer.take_drop_notes().into_iter().for_each(output::note);
        }
    }
}

/// Identifies the log of a line: a task's, or the requests for a service at one node.
fn log_key(source: &LogSource) -> Cow<'_, str> {
    if source.task_id.is_empty() {
        Cow::Owned(format!("{} {}", source.node_id, source.service_name))
    } else {
        Cow::Borrowed(&source.task_id)
    }
}

async fn open(
    client: &Client,
    request: &LogsRequest,
    options: &LogOptions,
) -> Result<Streaming<LogEntry>, Status> {
    let response = call_batched(|batched| {
        let mut control = client.control.clone();
        let options = Some(LogOptions { batched, ..options.clone() });
        let request = LogsRequest { options, ..request.clone() };
        async move { control.logs(request).await }
    });
    Ok(response.await?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_match_docker_format() {
        let attrs = [("team", "a b"), ("list", "1,2")].map(|(a, b)| (a.to_owned(), b.to_owned()));
        assert_eq!(attributes(&attrs.into()), "list=1%2C2,team=a+b");
    }
}

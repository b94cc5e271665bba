//! Implements `ctl stack logs` and `ctl service logs`.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::time::SystemTime;

use clap::Args;
use shoal_proto::Timestamp;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    ListServicesRequest, LogEntry, LogOptions, LogStream, LogsRequest, ServiceSpec,
};
use tokio_stream::StreamExt;

use crate::client::Client;
use crate::stream_resume::{EntryPosition, GAP_NOTICE, LogCursor, is_connection_error, with_retry};
use crate::ui::{output, time};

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
    mut request: LogsRequest,
    args: &LogArgs,
) -> anyhow::Result<ExitCode> {
    let follow = args.follow && time::is_pending(args.until.as_ref());
    request.options = Some(LogOptions {
        follow,
        tail: u64::try_from(args.tail).ok(),
        since: args.since,
        until: args.until,
    });
    let details = if args.details { details(client, &request).await? } else { Details::default() };

    let mut entries = client.control.logs(request.clone()).await?.into_inner();
    let mut cursor = LogCursor::new((args.tail >= 0).then(|| timestamp(SystemTime::now())));
    let mut code = ExitCode::SUCCESS;

    loop {
        let entry = tokio::select! {
            entry = entries.next() => entry.transpose(),
            () = time::wait_until(args.until.as_ref()), if follow => return Ok(code),
            _ = tokio::signal::ctrl_c() => return Ok(ExitCode::from(130)),
        };

        match entry {
            Ok(Some(entry)) if !entry.error.is_empty() => {
                output::note(format!("error: {}", entry.error));
                code = ExitCode::FAILURE;
            }
            Ok(Some(entry)) => {
                let position = cursor.observe(&entry);
                if position == EntryPosition::AfterGap {
                    output::note(format!("{}.{}: {GAP_NOTICE}", entry.service_name, entry.slot));
                }
                if position != EntryPosition::Shown {
                    print(&entry, args, &details)?;
                }
            }
            Ok(None) if !follow => return Ok(code),
            Err(status) if !follow || !is_connection_error(&status) => return Err(status.into()),
            // A followed stream closes only when the agent stops, so reconnect.
            Ok(None) | Err(_) => {
                if let Some(since) = cursor.reconnect()
                    && let Some(options) = &mut request.options
                {
                    options.since = Some(since);
                    options.tail = None;
                }
                let reopen = with_retry(async || client.control.logs(request.clone()).await);
                entries = tokio::select! {
                    response = reopen => response?.into_inner(),
                    _ = tokio::signal::ctrl_c() => return Ok(ExitCode::from(130)),
                };
            }
        }
    }
}

fn print(entry: &LogEntry, args: &LogArgs, details: &Details) -> io::Result<()> {
    let mut line = Vec::new();
    if !args.no_task {
        let name = match args.no_resolve {
            true => entry.task_id.clone(),
            false => output::sanitize(format_args!("{}.{}", entry.service_name, entry.slot)),
        };
        if io::stdout().is_terminal() && !args.no_color && std::env::var_os("NO_COLOR").is_none() {
            // Pick one of six colors by slot.
            let colour = 31 + entry.slot % 6;
            line.extend(format!("\x1b[{colour}m{name} |\x1b[0m ").bytes());
        } else {
            line.extend(format!("{name} | ").bytes());
        }
    }

    let head = line_prefix(entry, line, args.timestamps, details.get(&entry.service_name));
    // Prefix every line, so that a node cannot forge another task's output with embedded newlines.
    let mut lines = entry.line.split(|byte| *byte == b'\n');
    lines.try_for_each(|line| write(entry.stream(), &[&head, line, b"\n"].concat()))
}

/// Builds a line prefix by appending the optional timestamp and details to `head`.
pub(super) fn line_prefix(
    entry: &LogEntry,
    head: Vec<u8>,
    timestamps: bool,
    details: Option<&String>,
) -> Vec<u8> {
    let mut line = head;
    if timestamps && let Some(time) = &entry.time {
        line.extend(format!("{} ", time::rfc3339_fixed(time)).bytes());
    }
    if let Some(details) = details {
        line.extend(format!("{details} ").bytes());
    }
    line
}

/// Writes to stdout or stderr, matching the container's stream.
pub(super) fn write(stream: LogStream, bytes: &[u8]) -> io::Result<()> {
    match stream {
        LogStream::Stdout => io::stdout().write_all(bytes),
        LogStream::Stderr => io::stderr().write_all(bytes),
    }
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

//! `ctl stack logs` and `ctl service logs`.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use clap::Args;
use shoal_proto::Timestamp;
use shoal_proto::v1::{
    ListServicesRequest, LogEntry, LogOptions, LogStream, LogsRequest, ServiceSpec,
};
use tokio_stream::StreamExt;

use crate::client::Client;
use crate::stream_resume::{GAP, Place, Resume, ask_again, is_broken};
use crate::ui::{output, time};

/// Which part of the logs.
#[derive(Debug, Args)]
pub(crate) struct LogArgs {
    /// Go on as lines are written, until interrupted
    #[arg(short, long)]
    follow: bool,
    /// Lines from the end of each task's log, or "all"
    #[arg(short = 'n', long, default_value = "all", value_parser = tail, allow_hyphen_values = true)]
    tail: i64,
    /// Show when each line was written
    #[arg(short, long)]
    timestamps: bool,
    /// Lines not older than this: a time (2026-01-31T12:00:00Z) or an age (10m)
    #[arg(long, value_parser = time::since)]
    since: Option<Timestamp>,
    /// Lines not newer than this: a time or an age
    #[arg(long, value_parser = time::parse)]
    until: Option<Timestamp>,
    /// Don't show which task each line is from
    #[arg(long, visible_alias = "raw")]
    no_task: bool,
    /// No colours, also on a terminal
    #[arg(long)]
    no_color: bool,
    /// Show the labels and variables that the logs' options name: --log-opt labels=…,env=…
    #[arg(long)]
    details: bool,
    /// Show ids of tasks instead of their names
    #[arg(long)]
    no_resolve: bool,
    /// Show no ids behind the names, which is so anyway
    #[arg(long, hide = true)]
    no_task_ids: bool,
    /// Cut nothing, which is so anyway
    #[arg(long, hide = true)]
    no_trunc: bool,
}

/// What `--details` shows before each line, by the services' names.
type Details = BTreeMap<String, String>;

async fn details(client: &mut Client, request: &LogsRequest) -> anyhow::Result<Details> {
    let request = ListServicesRequest { stack: request.stack.clone() };
    let services = client.control.list_services(request).await?.into_inner().services;
    let specs = services.into_iter().filter_map(|summary| summary.service?.spec);
    let shown = |spec: ServiceSpec| {
        let container = spec.task.unwrap_or_default().container.unwrap_or_default();
        let options = container.log.unwrap_or_default().options;
        let told = shoal_proto::spec::log::attributes(&options, &container.labels, &container.env);
        (spec.name, attributes(&told))
    };
    Ok(specs.map(shown).collect())
}

/// `a=1,b=2`, as Docker writes them: with escapes as in a URL, so that values part nothing.
pub(super) fn attributes(told: &BTreeMap<String, String>) -> String {
    let pairs = told.iter().map(|(name, value)| format!("{}={}", escaped(name), escaped(value)));
    pairs.collect::<Vec<_>>().join(",")
}

/// As Go's url.QueryEscape.
fn escaped(text: &str) -> String {
    let one = |byte: u8| match byte {
        b' ' => "+".to_owned(),
        b'-' | b'_' | b'.' | b'~' => char::from(byte).to_string(),
        byte if byte.is_ascii_alphanumeric() => char::from(byte).to_string(),
        byte => format!("%{byte:02X}"),
    };
    text.bytes().map(one).collect()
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
    let follow = args.follow && time::is_to_come(args.until.as_ref());
    request.options =
        Some(LogOptions { follow, tail: args.tail, since: args.since, until: args.until });
    let details = if args.details { details(client, &request).await? } else { Details::default() };
    let mut entries = client.control.logs(request.clone()).await?.into_inner();
    let mut resume = Resume::default();
    let mut code = ExitCode::SUCCESS;
    loop {
        let entry = tokio::select! {
            entry = entries.next() => entry.transpose(),
            () = time::comes(args.until.as_ref()), if follow => return Ok(code),
            _ = tokio::signal::ctrl_c() => return Ok(ExitCode::from(130)),
        };
        match entry {
            Ok(Some(entry)) if !entry.error.is_empty() => {
                output::note(format!("error: {}", entry.error));
                code = ExitCode::FAILURE;
            }
            Ok(Some(entry)) => {
                let place = resume.take(&entry);
                if place == Place::AfterGap {
                    output::note(format!("{}.{}: {GAP}", entry.service_name, entry.slot));
                }
                if place != Place::Shown {
                    print(&entry, args, &details)?;
                }
            }
            Ok(None) if !follow => return Ok(code),
            Err(status) if !(follow && is_broken(&status)) => return Err(status.into()),
            // What is followed has no end but the agent's.
            Ok(None) | Err(_) => {
                if let Some(since) = resume.begin_again()
                    && let Some(options) = &mut request.options
                {
                    (options.since, options.tail) = (Some(since), -1);
                }
                let again = ask_again(async || client.control.logs(request.clone()).await);
                entries = tokio::select! {
                    answer = again => answer?.into_inner(),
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
            false => output::harmless(format_args!("{}.{}", entry.service_name, entry.slot)),
        };
        if io::stdout().is_terminal() && !args.no_color && std::env::var_os("NO_COLOR").is_none() {
            // One of six colours for each slot.
            let colour = 31 + entry.slot % 6;
            line.extend(format!("\x1b[{colour}m{name} |\x1b[0m ").bytes());
        } else {
            line.extend(format!("{name} | ").bytes());
        }
    }
    let head = before(entry, line, args.timestamps, details.get(&entry.service_name));
    // A node can put several lines in one entry: none of them is to pass for another task's.
    let mut lines = entry.line.split(|byte| *byte == b'\n');
    lines.try_for_each(|line| write(entry.stream(), &[&head, line, b"\n"].concat()))
}

/// What stands before an entry's text.
pub(super) fn before(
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

/// Writes to where the container has written.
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
    fn details_are_written_as_dockers() {
        let told = [("team", "a b"), ("list", "1,2")].map(|(a, b)| (a.to_owned(), b.to_owned()));
        assert_eq!(attributes(&told.into()), "list=1%2C2,team=a+b");
    }
}

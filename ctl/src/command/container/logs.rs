//! Implements `ctl logs`, which prints and follows a container's log.

use std::io;
use std::process::ExitCode;

use clap::Args;
use shoal_proto::Timestamp;
use shoal_proto::v1::containers_client::ContainersClient;
use shoal_proto::v1::{
    ContainerLogsRequest, ContainerStatus, InspectContainerResponse, LogEntry, LogStream,
};
use shoal_rpc::client::Transport;
use tonic::Code;

use super::inspect_container;
use crate::client::Client;
use crate::command::logs::{attributes, line_prefix, tail, write};
use crate::stream_resume::{EntryPosition, GAP_NOTICE, LogCursor, is_connection_error, with_retry};
use crate::ui::{output, time};

/// Fetch the logs of a container.
#[derive(Debug, Args)]
pub(crate) struct Logs {
    /// Container name or ID
    container: String,
    /// Follow log output until the container exits
    #[arg(short, long)]
    follow: bool,
    /// Number of lines to show from the end of the logs, or "all"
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
    /// Show the labels and environment variables selected with --log-opt labels=…,env=…
    #[arg(long)]
    details: bool,
}

/// Formats the attributes that `--details` prints before each line.
fn details(found: InspectContainerResponse) -> String {
    let spec = found.config.unwrap_or_default().spec.unwrap_or_default();
    let labels = found.summary.unwrap_or_default().labels;
    let image: serde_json::Value = serde_json::from_str(&found.image_config).unwrap_or_default();
    let of_image = image["config"]["Env"].as_array().into_iter().flatten();
    let of_image = of_image.filter_map(|entry| entry.as_str().map(str::to_owned));
    let env: Vec<String> = of_image.chain(spec.env).collect();
    let options = spec.log.unwrap_or_default().options;
    attributes(&shoal_proto::spec::log::attributes(&options, &labels, &env))
}

pub(super) async fn run(client: &mut Client, mut args: Logs) -> anyhow::Result<ExitCode> {
    args.follow &= time::is_pending(args.until.as_ref());
    let mut request = ContainerLogsRequest {
        container: args.container.clone(),
        follow: args.follow,
        tail: u64::try_from(args.tail).ok(),
        since: args.since,
        until: args.until,
    };
    let details = match args.details {
        true => Some(details(inspect_container(&mut client.containers, &args.container).await?)),
        false => None,
    };

    let mut entries = client.containers.container_logs(request.clone()).await?.into_inner();
    let mut resume = LogCursor::default();
    let mut printer = LinePrinter::default();

    loop {
        let entry = tokio::select! {
            entry = entries.message() => entry,
            () = time::wait_until(args.until.as_ref()), if args.follow => return Ok(ExitCode::SUCCESS),
            _ = tokio::signal::ctrl_c() => return Ok(ExitCode::from(130)),
        };

        match entry {
            Ok(Some(entry)) => {
                let position = resume.observe(&entry);
                if position == EntryPosition::AfterGap {
                    output::note(GAP_NOTICE);
                }
                if position != EntryPosition::Shown {
                    printer.print(&entry, args.timestamps, details.as_ref())?;
                }
            }
            Ok(None)
                if !args.follow || has_exited(&mut client.containers, &args.container).await? =>
            {
                return Ok(ExitCode::SUCCESS);
            }
            Err(status) if !(args.follow && is_connection_error(&status)) => {
                return Err(status.into());
            }
            // The agent stopped but the container is still running, so reconnect.
            Ok(None) | Err(_) => {
                if let Some(since) = resume.reconnect() {
                    request.since = Some(since);
                    request.tail = None;
                }
                let call = async || client.containers.container_logs(request.clone()).await;
                entries = tokio::select! {
                    response = with_retry(call) => response?.into_inner(),
                    _ = tokio::signal::ctrl_c() => return Ok(ExitCode::from(130)),
                };
            }
        }
    }
}

/// Minimum length of a log entry that continues in the next entry. Lines are split at 1 MiB, or up
/// to 3 bytes earlier at a UTF-8 boundary.
const SPLIT_LINE_LEN: usize = (1 << 20) - 3;

/// Prints log entries and rejoins lines that span several entries.
#[derive(Debug, Default)]
struct LinePrinter {
    /// The stream whose last printed line has no newline yet.
    open: Option<LogStream>,
    /// Whether the next entry continues that line.
    continues: bool,
}

impl LinePrinter {
    /// Prints an entry. An unterminated line gets a newline only if unrelated output follows it.
    fn print(
        &mut self,
        entry: &LogEntry,
        timestamps: bool,
        details: Option<&String>,
    ) -> io::Result<()> {
        let is_continuation = self.continues && self.open == Some(entry.stream());
        if let Some(stream) = self.open.take()
            && !is_continuation
        {
            write(stream, b"\n")?;
        }
        let mut line = match is_continuation {
            true => Vec::new(),
            false => line_prefix(entry, Vec::new(), timestamps, details),
        };
        line.extend_from_slice(&entry.line);
        match entry.partial {
            true => self.open = Some(entry.stream()),
            false => line.push(b'\n'),
        }
        self.continues = entry.line.len() >= SPLIT_LINE_LEN;
        write(entry.stream(), &line)
    }
}

/// Returns whether the container has stopped. Returns `false` if the agent is unreachable.
pub(super) async fn has_exited(
    client: &mut ContainersClient<Transport>,
    container: &str,
) -> anyhow::Result<bool> {
    let found = match inspect_container(client, container).await {
        Ok(found) => found,
        Err(status) if is_connection_error(&status) => return Ok(false),
        // The container was removed when it exited.
        Err(status) if status.code() == Code::NotFound => return Ok(true),
        Err(status) => return Err(status.into()),
    };
    let state = found.summary.and_then(|summary| summary.state).unwrap_or_default();
    use ContainerStatus::{Paused, Restarting, Running};
    Ok(!matches!(state.status(), Running | Paused | Restarting))
}

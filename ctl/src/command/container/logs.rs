//! Implements `ctl logs`, which prints and follows a container's log.

use std::process::ExitCode;

use clap::Args;
use shoal_proto::Timestamp;
use shoal_proto::api::log_batch::call_batched;
use shoal_proto::v1::containers_client::ContainersClient;
use shoal_proto::v1::{ContainerLogsRequest, ContainerStatus, InspectContainerResponse, LogEntry};
use shoal_rpc::client::Transport;
use tonic::{Code, Status, Streaming};

use super::inspect_container;
use crate::client::Client;
use crate::command::logs::printer::{Layout, Printer};
use crate::command::logs::{SearchArgs, attributes, tail};
use crate::stream_resume::{EntryPosition, GAP_NOTICE, LogCursor, is_connection_error, with_retry};
use crate::ui::time;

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
    #[command(flatten)]
    search: SearchArgs,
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
        grep: args.search.grep.clone().unwrap_or_default(),
        ..ContainerLogsRequest::default()
    };
    let is_json = args.search.format.is_json();
    let mut layout = Layout { is_json, has_timestamps: args.timestamps, ..Layout::default() };
    if args.details {
        let found = inspect_container(&mut client.containers, &args.container).await?;
        layout.details.insert(String::new(), details(found));
    }
    let mut printer = Printer::new(layout);
    // A search may leave out parts of a long line.
    let can_join = request.grep.is_empty();

    let mut entries = open(client, &request).await?;
    let mut resume = LogCursor::default();
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());

    loop {
        let entry = tokio::select! {
            entry = entries.message() => entry,
            () = time::wait_until(args.until.as_ref()), if args.follow => return Ok(ExitCode::SUCCESS),
            _ = &mut interrupted => return Ok(ExitCode::from(130)),
        };

        match entry {
            Ok(Some(LogEntry { status: Some(status), .. })) => resume.mark_caught_up(&status),
            Ok(Some(entry)) => {
                for line in entry.into_batch().lines() {
                    let position = resume.observe(&line.source.task_id, line.timestamp());
                    if position == EntryPosition::AfterGap {
                        printer.note(GAP_NOTICE)?;
                    }
                    if position != EntryPosition::Shown {
                        printer.container_line(line, can_join)?;
                    }
                }
                printer.flush()?;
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
                if let Some(since) = resume.reconnect(args.since) {
                    request.since = Some(since);
                    request.tail = None;
                }
                let call = async || open(client, &request).await;
                entries = tokio::select! {
                    response = with_retry(call) => response?,
                    _ = &mut interrupted => return Ok(ExitCode::from(130)),
                };
            }
        }
    }
}

async fn open(
    client: &Client,
    request: &ContainerLogsRequest,
) -> Result<Streaming<LogEntry>, Status> {
    let response = call_batched(|batched| {
        let mut containers = client.containers.clone();
        let request = ContainerLogsRequest { batched, ..request.clone() };
        async move { containers.container_logs(request).await }
    });
    Ok(response.await?.into_inner())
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

//! Implements `--watch`, which redraws a task listing on every change.

use std::process::ExitCode;
use std::time::Duration;

use shoal_proto::v1::{ListTasksRequest, WatchRequest, WatchResponse};
use tokio::time::{Instant, sleep_until};
use tokio_stream::{StreamExt, StreamMap};
use tonic::{Status, Streaming};

use super::{TaskListing, find};
use crate::client::Client;
use crate::stream_resume::{should_reconnect, with_retry};
use crate::ui::output;

/// Minimum interval between redraws.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// Keeps the listing up to date until Ctrl-C, which counts as success.
pub(super) async fn run(
    client: &mut Client,
    requests: &[ListTasksRequest],
    listing: &TaskListing,
) -> anyhow::Result<ExitCode> {
    tokio::select! {
        ended = show(client, requests, listing) => ended.map(|()| ExitCode::SUCCESS),
        _ = tokio::signal::ctrl_c() => Ok(ExitCode::SUCCESS),
    }
}

async fn show(
    client: &mut Client,
    requests: &[ListTasksRequest],
    listing: &TaskListing,
) -> anyhow::Result<()> {
    let mut changes = Changes::open(client, requests).await?;
    let mut is_first = true;
    loop {
        let next_at = Instant::now() + REFRESH_INTERVAL;
        let is_connected = match find(client, requests, listing).await {
            Ok(found) => {
                output::new_screen(is_first)?;
                found.show(listing)?;
                is_first = false;
                changes.next().await? && changes.drain_until(next_at).await?
            }
            Err(error) if error.downcast_ref::<Status>().is_some_and(should_reconnect) => false,
            Err(error) => return Err(error),
        };
        if !is_connected {
            sleep_until(next_at).await;
            changes = Changes::open(client, requests).await?;
        }
    }
}

/// The merged watch streams of all requests.
struct Changes {
    streams: StreamMap<usize, Streaming<WatchResponse>>,
    expected_streams: usize,
}

impl Changes {
    /// Opens the watch streams and skips their initial snapshots.
    async fn open(client: &mut Client, requests: &[ListTasksRequest]) -> anyhow::Result<Self> {
        let mut streams = StreamMap::new();
        for (index, request) in requests.iter().enumerate() {
            let ListTasksRequest { stack, service, node, .. } = request.clone();
            let request =
                WatchRequest { stack, service, node, omit_task_specs: true, ..Default::default() };
            let open = with_retry(async || client.control.watch(request.clone()).await);
            let mut stream = open.await?.into_inner();
            while let Some(event) = stream.next().await {
                match event {
                    Ok(WatchResponse { synced: true, .. }) => break,
                    Ok(_) => {}
                    Err(status) if should_reconnect(&status) => break,
                    Err(status) => return Err(status.into()),
                }
            }
            streams.insert(index, stream);
        }
        Ok(Self { streams, expected_streams: requests.len() })
    }

    /// Waits for the next change. Returns `false` if a stream has closed, so that changes may be
    /// missed.
    async fn next(&mut self) -> Result<bool, Status> {
        loop {
            let response = match self.streams.next().await {
                Some((_, Ok(response))) => response,
                Some((_, Err(status))) if !should_reconnect(&status) => return Err(status),
                Some((_, Err(_))) | None => return Ok(false),
            };
            let is_connected = self.streams.len() == self.expected_streams;
            let has_changes = !response.events.is_empty() || response.reset;
            if has_changes || !is_connected {
                return Ok(is_connected);
            }
        }
    }

    /// Discards changes until the deadline. Returns `false` if a stream has closed.
    async fn drain_until(&mut self, until: Instant) -> Result<bool, Status> {
        loop {
            tokio::select! {
                is_connected = self.next() => {
                    if !is_connected? {
                        return Ok(false);
                    }
                }
                () = sleep_until(until) => return Ok(true),
            }
        }
    }
}

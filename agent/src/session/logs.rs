//! Sends the logs that a manager has subscribed to.

mod merged;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use shoal_engine::{Node, log_query};
use shoal_proto::api::log_batch::{LogPacker, MAX_BATCH_BYTES};
use shoal_proto::v1::dispatcher_client::DispatcherClient;
use shoal_proto::v1::{LogEntry, LogSubscription, PublishLogsRequest};
use shoal_rpc::dial::{Channel, Endpoint};
use shoal_runtime::LogQuery;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;

use self::merged::{MergedLogs, Source, share_tail};

/// Maximum number of entries per message.
const MAX_BATCH_ENTRIES: usize = 200;
/// Number of queued outbound messages.
const BACKLOG: usize = 4;
/// Polling interval when following a log.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of log connections, beyond which subscriptions share them. A slow reader fills
/// its connection's flow control window (RFC 9113, section 5.2) and blocks the other streams on it.
const MAX_CONNECTIONS: usize = 8;

/// A session's log subscriptions. Dropping this cancels them.
pub(super) struct Publishers {
    node: Node,
    manager: Endpoint,
    /// Connections to the manager, created on demand.
    connections: Vec<Channel>,
    /// Connection index and task of each subscription, by ID.
    running: BTreeMap<String, (usize, AbortOnDropHandle<()>)>,
}

impl Publishers {
    pub(super) fn new(node: Node, manager: Endpoint) -> Self {
        Self { node, manager, connections: Vec::new(), running: BTreeMap::new() }
    }

    pub(super) fn handle(&mut self, subscription: LogSubscription) {
        self.running.retain(|_, (_, publisher)| !publisher.is_finished());
        if subscription.close {
            self.running.remove(&subscription.id);
            return;
        }
        let id = subscription.id.clone();
        let number = self.least_used();
        let publisher = publish(self.node.clone(), self.connections[number].clone(), subscription);
        self.running.insert(id, (number, AbortOnDropHandle::new(shoal_spawn::task(publisher))));
    }

    /// Returns the index of the least used connection, creating it if needed.
    fn least_used(&mut self) -> usize {
        let readers = |index: &usize| {
            self.running.values().filter(|(connection, _)| connection == index).count()
        };
        let index = (0..MAX_CONNECTIONS).min_by_key(readers).unwrap_or_default();
        if index == self.connections.len() {
            self.connections.push(self.manager.connect_lazy());
        }
        index
    }
}

async fn publish(node: Node, channel: Channel, subscription: LogSubscription) {
    let (sender, stream) = mpsc::channel(BACKLOG);
    let _read = AbortOnDropHandle::new(shoal_spawn::task(read(node, subscription, sender)));
    let mut client = DispatcherClient::new(channel);
    if let Err(error) = client.publish_logs(ReceiverStream::new(stream)).await {
        // Usually the client has disconnected.
        tracing::debug!(%error, "log subscription failed");
    }
}

/// Sends the subscribed lines. Returns `None` if the subscription ends early.
async fn read(
    node: Node,
    subscription: LogSubscription,
    sender: mpsc::Sender<PublishLogsRequest>,
) -> Option<()> {
    let subscribed_at = SystemTime::now();
    let options = subscription.options.clone().unwrap_or_default();
    let follows = options.follow;
    let template =
        PublishLogsRequest { subscription_id: subscription.id.clone(), ..Default::default() };
    let task_logs = &node.task_logs;

    let query = match log_query(&options) {
        Ok(query) => query,
        Err(error) => {
            // The leader has checked the pattern, but another release may have other limits.
            let error = error.to_string();
            sender.send(PublishLogsRequest { error, caught_up: true, ..template }).await.ok()?;
            if follows {
                sender.closed().await;
            }
            return Some(());
        }
    };
    let sources = sources(&node, &subscription, &query).await;
    let hold = task_logs.hold(sources.iter().map(|source| source.task.clone()).collect());

    let mut logs = MergedLogs::new(sources, LogPacker::new(options.batched));
    let mut is_caught_up = false;
    while !(is_caught_up && logs.is_finished()) {
        if is_caught_up && logs.backlog().is_none() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let mut entries = logs.read_round(|task| task_logs.is_retained(task)).await;

        while !entries.is_empty() {
            let entries = entries.drain(..batch_len(&entries)).collect();
            sender.send(PublishLogsRequest { entries, ..template.clone() }).await.ok()?;
        }

        // A followed log may never be drained, so only lines from before the subscription count.
        if !is_caught_up && logs.backlog().is_none_or(|time| follows && time > subscribed_at) {
            is_caught_up = true;
            sender.send(PublishLogsRequest { caught_up: true, ..template.clone() }).await.ok()?;
        }
    }

    drop(hold);
    if follows {
        // Keep the stream open, or the manager would assume that the node was lost.
        sender.closed().await;
    }
    Some(())
}

/// Returns how many entries fit in the next message.
fn batch_len(entries: &[LogEntry]) -> usize {
    let max = entries.len().min(MAX_BATCH_ENTRIES);
    (1..max).find(|count| bytes(&entries[..=*count]) > MAX_BATCH_BYTES).unwrap_or(max)
}

fn bytes(entries: &[LogEntry]) -> usize {
    // A batch fills a message.
    let size =
        |entry: &LogEntry| entry.batch.as_ref().map_or(entry.line.len(), |_| MAX_BATCH_BYTES);
    entries.iter().map(size).sum()
}

/// Returns the logs that a subscription selects.
async fn sources(node: &Node, subscription: &LogSubscription, query: &LogQuery) -> Vec<Source> {
    let now = SystemTime::now();
    let source = |task: &str, service: String, slot: u64| Source {
        task: task.to_owned(),
        service,
        slot,
        path: node.log_path(task),
        query: query.clone(),
        start: SystemTime::UNIX_EPOCH,
        end: now,
    };

    let assigned = node.statuses.assignments();
    let of_task = |id: &String| match node.task_logs.get(id) {
        Some(log) => Some(source(id, log.service_name, log.slot)),
        // The task has not created its log yet.
        None => assigned.task(id).map(|task| source(id, task.service_name.clone(), task.slot)),
    };
    let mut sources: Vec<_> = subscription.task_ids.iter().filter_map(of_task).collect();

    let excluded: BTreeSet<_> = subscription.excluded_task_ids.iter().collect();
    for service in &subscription.service_ids {
        let mut removed = Vec::new();
        for (task, log) in node.task_logs.of_service(service) {
            let (start, end) = (log.started_at, log.removed_at.unwrap_or(now));
            let is_in_period = query.since.is_none_or(|since| since <= end)
                && query.until.is_none_or(|until| start <= until);
            if is_in_period && !excluded.contains(&task) {
                removed.push(Source { start, end, ..source(&task, log.service_name, log.slot) });
            }
        }
        if let Some(lines) = query.tail {
            share_tail(&mut removed, lines).await;
        }
        sources.extend(removed);
    }
    sources.extend(requests::sources(node, subscription, query).await);
    sources
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sends_oversized_line_alone() {
        let line = |length| LogEntry { line: vec![0; length], ..LogEntry::default() };
        let entries = [1, MAX_BATCH_BYTES - 2, 3 * MAX_BATCH_BYTES, 1].map(line);
        assert_eq!([batch_len(&entries), batch_len(&entries[2..])], [2, 1]);
    }
}

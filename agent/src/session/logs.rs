//! Sends the logs that a manager has subscribed to.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, SystemTime};

use shoal_engine::Node;
use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::dispatcher_client::DispatcherClient;
use shoal_proto::v1::{LogEntry, LogOptions, LogStream, LogSubscription, PublishLogsRequest};
use shoal_runtime::{LogQuery, LogReader};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::{Channel, Endpoint};

/// Maximum number of entries per message.
const MAX_BATCH_ENTRIES: usize = 200;
/// Maximum bytes of log lines in a multi-entry message. The manager reserves memory for the largest
/// message of every open stream.
const BATCH_BYTES: usize = 32 << 10;
/// Bytes to read per round from all logs together.
const ROUND_BYTES: usize = 1 << 20;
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
        let readers =
            |number: &usize| self.running.values().filter(|(own, _)| own == number).count();
        let number = (0..MAX_CONNECTIONS).min_by_key(readers).unwrap_or_default();
        if number == self.connections.len() {
            self.connections.push(self.manager.connect_lazy());
        }
        number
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

/// One task's log.
struct Source {
    task: String,
    service: String,
    slot: u64,
    /// `None` if the log is unreadable.
    reader: Option<LogReader>,
}

async fn read(node: Node, subscription: LogSubscription, sender: mpsc::Sender<PublishLogsRequest>) {
    let options = subscription.options.unwrap_or_default();
    let assigned = node.statuses.assignments();
    let own = node.id.to_string();
    let (mut sources, mut unread) = (Vec::new(), Vec::new());
    for task in &subscription.task_ids {
        let Some((mut source, opened)) = open(&node, &assigned, task, &options) else { continue };
        match opened {
            Ok(reader) => source.reader = Some(reader),
            Err(error) => unread.push(source.error_entry(&own, &error)),
        }
        sources.push(source);
    }
    let send = async |entries: Vec<LogEntry>| {
        let subscription_id = subscription.id.clone();
        let part = PublishLogsRequest { subscription_id, entries, error: String::new() };
        sender.send(part).await.is_ok()
    };
    loop {
        let mut entries = std::mem::take(&mut unread);
        let (share, mut more) = (ROUND_BYTES.div_ceil(sources.len().max(1)), false);
        sources.retain_mut(|source| {
            let is_deleted = source.reader.as_ref().is_some_and(LogReader::was_removed_early);
            let taken = source.read_batch(&own, share);
            // Close a deleted log once it is drained, to free its disk space.
            let is_over = is_deleted && taken.is_empty();
            more |= taken.len() >= MAX_BATCH_ENTRIES || bytes(&taken) >= share;
            entries.extend(taken);
            !is_over
        });
        entries.sort_by_key(|entry| entry.time.map(|time| (time.seconds, time.nanos)));
        while !entries.is_empty() {
            let rest = entries.split_off(batch_len(&entries));
            if !send(std::mem::replace(&mut entries, rest)).await {
                return;
            }
        }
        if more {
            continue;
        }
        if !options.follow {
            // Send at least one message, even if the logs are empty.
            send(Vec::new()).await;
            return;
        }
        if sources.is_empty() {
            // Keep the stream open, or the manager would assume that the node was lost.
            return sender.closed().await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns how many entries fit in the next message.
fn batch_len(entries: &[LogEntry]) -> usize {
    let max = entries.len().min(MAX_BATCH_ENTRIES);
    (1..max).find(|count| bytes(&entries[..=*count]) > BATCH_BYTES).unwrap_or(max)
}

fn bytes(entries: &[LogEntry]) -> usize {
    entries.iter().map(|entry| entry.line.len()).sum()
}

fn open(
    node: &Node,
    assigned: &shoal_proto::v1::Assignments,
    id: &str,
    options: &LogOptions,
) -> Option<(Source, io::Result<LogReader>)> {
    use shoal_proto::v1::assignment_change::Change;
    let task = assigned.changes.iter().find_map(|change| match &change.change {
        Some(Change::Task(task)) if task.id == id => Some(task),
        _ => None,
    })?;
    let query = LogQuery {
        tail: options.tail.and_then(|lines| usize::try_from(lines).ok()),
        since: options.since.as_ref().map(system_time),
        until: options.until.as_ref().map(system_time),
        until_now: !options.follow,
    };
    let (service, slot) = (task.service_name.clone(), task.slot);
    let source = Source { task: id.to_owned(), service, slot, reader: None };
    Some((source, LogReader::open(&node.log_path(id), query)))
}

impl Source {
    /// Reads the available entries, stopping after one batch or `share` bytes.
    fn read_batch(&mut self, node: &str, share: usize) -> Vec<LogEntry> {
        let (mut entries, mut taken) = (Vec::new(), 0);
        while entries.len() < MAX_BATCH_ENTRIES
            && taken < share
            && let Some(reader) = &mut self.reader
        {
            let entry = match reader.next_ready() {
                Ok(Some(entry)) => entry,
                Ok(None) => break,
                Err(error) => {
                    self.reader = None;
                    entries.push(self.error_entry(node, &error));
                    break;
                }
            };
            taken += entry.line.len();
            let stream = if entry.stderr { LogStream::Stderr } else { LogStream::Stdout };
            entries.push(LogEntry {
                task_id: self.task.clone(),
                service_name: self.service.clone(),
                slot: self.slot,
                node_id: node.to_owned(),
                time: Some(timestamp(entry.time)),
                stream: stream.into(),
                line: entry.line,
                partial: entry.unfinished,
                ..LogEntry::default()
            });
        }
        entries
    }

    /// Returns an error entry for an unreadable log, so that the client knows that the output is
    /// incomplete.
    fn error_entry(&self, node: &str, error: &io::Error) -> LogEntry {
        tracing::warn!(task.id = self.task, %error, "cannot read the log");
        LogEntry {
            task_id: self.task.clone(),
            service_name: self.service.clone(),
            slot: self.slot,
            node_id: node.to_owned(),
            time: Some(timestamp(SystemTime::now())),
            error: format!("{}.{}: its log cannot be read: {error}", self.service, self.slot),
            ..LogEntry::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sends_oversized_line_alone() {
        let line = |length| LogEntry { line: vec![0; length], ..LogEntry::default() };
        let entries = [1, BATCH_BYTES - 2, 3 * BATCH_BYTES, 1].map(line);
        assert_eq!([batch_len(&entries), batch_len(&entries[2..])], [2, 1]);
    }

    #[test]
    fn reports_unreadable_log_once() {
        // A directory can be opened but not read.
        let dir = tempfile::tempdir().unwrap();
        let reader = LogReader::open(dir.path(), LogQuery::default()).unwrap();
        let (task, service) = ("id".to_owned(), "web".to_owned());
        let mut source = Source { task, service, slot: 2, reader: Some(reader) };
        let entries = source.read_batch("node", BATCH_BYTES);
        assert!(
            entries.len() == 1 && entries[0].error.starts_with("web.2: its log"),
            "{entries:?}"
        );
        assert!(source.read_batch("node", BATCH_BYTES).is_empty());
    }
}

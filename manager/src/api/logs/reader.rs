//! Decides which logs to request from which node, and which of their lines a client still needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_core::store::{Store, Task};
use shoal_proto::api::log_batch::LogPacker;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    LogEntry, LogOptions, LogReadStatus, LogSource, LogSubscription, MissingLogNode, TaskState,
};
use shoal_proto::{NodeId, TaskId, Timestamp};
use tokio::time::Instant;

use super::Selection;
use super::requests::RequestCursors;
use crate::logs::{LinePosition, Lines, LogCursor, LogOwner, Subscription};

/// How long a node may be disconnected before the client is notified. Long enough to hide an agent
/// restart.
const RECONNECT_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// A client's read position in each task's log.
pub(super) struct LogReader {
    /// Options for tasks that have not been requested yet.
    options: LogOptions,
    tasks: BTreeMap<TaskId, LogCursor>,
    /// Unreachable nodes, with the time to notify the client. `None` once it has been notified.
    unreachable: BTreeMap<NodeId, Option<Instant>>,
    removed: BTreeMap<NodeId, RemovedTasks>,
    /// Set if the client reads HTTP requests instead of the output of tasks.
    http_requests: Option<RequestCursors>,
    /// Whether no requests have been sent yet. Only the first requests are merged by time.
    is_first_round: bool,
    started_at: Timestamp,
    /// The active requests whose stored lines have not all been delivered, with their tasks.
    unanswered: BTreeMap<String, Vec<TaskId>>,
    /// The missing nodes of the last status, if one has been sent.
    reported_missing: Option<Vec<NodeId>>,
}

/// The logs that one node has retained, which are read as a single log.
struct RemovedTasks {
    service_ids: Vec<String>,
    /// The node's tasks that have their own cursor.
    excluded: BTreeSet<TaskId>,
    cursor: LogCursor,
}

impl LogReader {
    pub(super) fn new(store: &Store, selection: &Selection, options: LogOptions) -> Self {
        let http_requests = options.requests.is_some().then(|| RequestCursors::new(*selection));
        let has_history = options.tail != Some(0) && http_requests.is_none();
        let removed = store.nodes().filter(|_| has_history).filter_map(|node| {
            let selected = node
                .status
                .logged_services
                .iter()
                .filter(|service| selection.has_removed_tasks_of(service));
            let removed = RemovedTasks {
                service_ids: selected.map(|service| service.id.clone()).collect(),
                excluded: BTreeSet::new(),
                cursor: LogCursor::new(LogOptions { follow: false, ..options.clone() }),
            };
            (!removed.service_ids.is_empty()).then_some((node.id, removed))
        });
        let removed = removed.collect();
        Self {
            options,
            tasks: BTreeMap::new(),
            unreachable: BTreeMap::new(),
            removed,
            http_requests,
            is_first_round: true,
            started_at: timestamp(SystemTime::now()),
            unanswered: BTreeMap::new(),
            reported_missing: None,
        }
    }

    /// Appends the lines that the client has not received yet to `output`.
    pub(super) fn relay(&mut self, lines: &Lines, output: &mut LogPacker) {
        for (owner, line) in lines.iter() {
            // Errors from nodes are forwarded without advancing the log position.
            if let Some(error) = lines.error() {
                output.push_entry(LogEntry { error: error.to_owned(), ..line.to_entry() });
                continue;
            }

            let Some(cursor) = owner.and_then(|owner| self.cursor(owner, line.source)) else {
                continue;
            };
            match cursor.advance(lines.request_id(), Some(line.timestamp())) {
                LinePosition::Duplicate => {}
                LinePosition::Next => output.push(line),
                LinePosition::AfterGap => {
                    output.push_entry(gap_entry(line.source));
                    output.push(line);
                }
            }
        }
    }

    /// Returns the cursor of the log that the lines of `owner` belong to.
    fn cursor(&mut self, owner: LogOwner, source: &LogSource) -> Option<&mut LogCursor> {
        let task = match owner {
            LogOwner::Task(task) => task,
            LogOwner::Requests(node, service) => {
                return self.http_requests.as_mut()?.get(node, service);
            }
        };
        if let Some(cursor) = self.tasks.get_mut(&task) {
            return Some(cursor);
        }
        let node = source.node_id.parse::<NodeId>().ok()?;
        Some(&mut self.removed.get_mut(&node)?.cursor)
    }

    pub(super) fn mark_caught_up(&mut self, request_id: &str) {
        if let Some(cursors) = &mut self.http_requests {
            cursors
                .of_subscription(request_id)
                .for_each(|cursor| cursor.mark_caught_up(request_id));
        }
        for task in self.unanswered.remove(request_id).unwrap_or_default() {
            if let Some(cursor) = self.tasks.get_mut(&task) {
                cursor.mark_caught_up(request_id);
            }
        }
    }

    /// Gives up on a node that has disconnected from a read that does not follow. Returns the notice.
    pub(super) fn mark_missing(&mut self, store: &Store, node: NodeId) -> LogEntry {
        self.unreachable.insert(node, None);
        let name = node_name(store, node);
        error_entry(node, format!("node {name} disconnected; some of its logs are missing"))
    }

    /// Returns the status of a followed read once its stored lines have been delivered, and again
    /// whenever the missing nodes have changed.
    pub(super) fn changed_status(&mut self, store: impl FnOnce() -> Store) -> Option<LogEntry> {
        let is_due = match &self.reported_missing {
            None => self.unanswered.is_empty() && self.next_notice_at().is_none(),
            Some(reported) => !self.missing_nodes().eq(reported.iter().copied()),
        };
        if !is_due {
            return None;
        }
        self.reported_missing = Some(self.missing_nodes().collect());
        self.status(&store())
    }

    /// Returns the status of the read, unless the client does not understand it.
    pub(super) fn status(&self, store: &Store) -> Option<LogEntry> {
        let describe =
            |id: NodeId| MissingLogNode { id: id.to_string(), name: node_name(store, id) };
        let status = LogReadStatus {
            started_at: Some(self.started_at),
            missing_nodes: self.missing_nodes().map(describe).collect(),
        };
        self.options.batched.then(|| LogEntry { status: Some(status), ..LogEntry::default() })
    }

    /// Returns the unreachable nodes that the client has been notified of.
    fn missing_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.unreachable.iter().filter(|(_, at)| at.is_none()).map(|(node, _)| *node)
    }

    pub(super) fn mark_disconnected(&mut self, request_id: &str, node: NodeId) {
        self.unanswered.remove(request_id);
        self.tasks.values_mut().for_each(|task| task.mark_lost(request_id));
        if let Some(cursors) = &mut self.http_requests {
            cursors.of_subscription(request_id).for_each(|cursor| cursor.mark_lost(request_id));
        }
        if let Some(removed) = self.removed.get_mut(&node) {
            removed.cursor.mark_lost(request_id);
        }
        self.unreachable
            .entry(node)
            .or_insert_with(|| Some(Instant::now() + RECONNECT_GRACE_PERIOD));
    }

    /// Returns when the next unreachable-node notice is due.
    pub(super) fn next_notice_at(&self) -> Option<Instant> {
        self.unreachable.values().flatten().min().copied()
    }

    /// Requests the unread logs from their nodes. Returns any due notices about unreachable nodes.
    pub(super) fn request_logs(
        &mut self,
        store: &Store,
        tasks: Vec<Arc<Task>>,
        subscription: &mut Subscription<'_>,
    ) -> Vec<LogEntry> {
        if self.http_requests.is_some() {
            self.request_http_logs(store, subscription);
        } else {
            self.request_task_logs(&tasks, subscription);
        }
        self.is_first_round = false;
        // The tail applies only to the first requests. Later logs are read from their start.
        self.options.tail = None;
        self.due_notices(store)
    }

    /// Requests the unread request logs from the edge nodes.
    fn request_http_logs(&mut self, store: &Store, subscription: &mut Subscription<'_>) {
        let Some(cursors) = &mut self.http_requests else { return };
        let mut failed = BTreeSet::new();
        let missing = cursors.missing(store, &self.options);
        for (node, request) in missing {
            match subscription.request(node, request.clone(), self.is_first_round) {
                Some(request_id) => {
                    cursors.mark_requested(node, &request, &request_id);
                    self.unanswered.insert(request_id, Vec::new());
                }
                None => _ = failed.insert(node),
            }
        }

        // A node that has left the edge nodes is no longer awaited either.
        self.unreachable.retain(|node, _| failed.contains(node));
        for node in failed {
            self.unreachable.entry(node).or_insert_with(|| Some(Instant::now()));
        }
    }

    /// Requests the unread logs of started and removed tasks from their nodes.
    fn request_task_logs(&mut self, tasks: &[Arc<Task>], subscription: &mut Subscription<'_>) {
        // Tasks of one node that need the same options share a request.
        let mut by_node: BTreeMap<NodeId, Vec<(LogOptions, Vec<TaskId>)>> = BTreeMap::new();
        for task in tasks.iter().filter(|task| task.state() >= TaskState::Starting) {
            let Some(node) = task.node else { continue };
            let options = &self.options;
            let progress =
                self.tasks.entry(task.id).or_insert_with(|| LogCursor::new(options.clone()));
            let Some(missing) = progress.next_request() else { continue };
            if let Some(removed) = self.removed.get_mut(&node) {
                removed.excluded.insert(task.id);
            }
            let requests = by_node.entry(node).or_default();
            match requests.iter_mut().find(|(options, _)| *options == missing) {
                Some((_, tasks)) => tasks.push(task.id),
                None => requests.push((missing, vec![task.id])),
            }
        }

        // Also visit the nodes on which only the logs of removed tasks are unread.
        for (node, _) in
            self.removed.iter().filter(|(_, removed)| removed.cursor.next_request().is_some())
        {
            by_node.entry(*node).or_default();
        }

        for (node, requests) in by_node {
            let is_merged = self.is_first_round;
            let send = |request| subscription.request(node, request, is_merged);
            match self.send_requests(node, requests, send) {
                Some(()) => drop(self.unreachable.remove(&node)),
                None => drop(self.unreachable.entry(node).or_insert_with(|| Some(Instant::now()))),
            }
        }
    }

    /// Requests the logs of a node's current and removed tasks. Returns `None` if `send` fails.
    fn send_requests(
        &mut self,
        node: NodeId,
        requests: Vec<(LogOptions, Vec<TaskId>)>,
        mut send: impl FnMut(LogSubscription) -> Option<String>,
    ) -> Option<()> {
        let now = timestamp(SystemTime::now());
        for (options, tasks) in requests {
            let task_ids = tasks.iter().map(ToString::to_string).collect();
            let options = Some(options);
            let request_id = send(LogSubscription { task_ids, options, ..Default::default() })?;
            for task in &tasks {
                if let Some(progress) = self.tasks.get_mut(task) {
                    progress.mark_requested(request_id.clone(), now);
                }
            }
            self.unanswered.insert(request_id, tasks);
        }

        if let Some(removed) = self.removed.get_mut(&node)
            && let Some(options) = removed.cursor.next_request()
        {
            let request_id = send(LogSubscription {
                service_ids: removed.service_ids.clone(),
                excluded_task_ids: removed.excluded.iter().map(ToString::to_string).collect(),
                options: Some(options),
                ..Default::default()
            })?;
            self.unanswered.insert(request_id.clone(), Vec::new());
            removed.cursor.mark_requested(request_id, now);
        }
        Some(())
    }

    /// Returns a one-time notice for each node that has been unreachable for too long.
    fn due_notices(&mut self, store: &Store) -> Vec<LogEntry> {
        let now = Instant::now();
        let due = self.unreachable.iter_mut().filter(|(_, at)| at.is_some_and(|at| at <= now));
        let due = due.map(|(node, at)| {
            *at = None;
            let name = node_name(store, *node);
            let rest = match self.options.follow {
                true => "will follow when it reconnects",
                false => "are missing",
            };
            error_entry(*node, format!("node {name} is unreachable; its logs {rest}"))
        });
        due.collect()
    }
}

fn node_name(store: &Store, node: NodeId) -> String {
    store.node(node).map_or_else(|| node.to_string(), |node| node.spec.name.clone())
}

/// Builds an error entry about the lines that may be missing before `next`.
fn gap_entry(next: &LogSource) -> LogEntry {
    let task = next.log_name();
    let error = format!(
        "{task}: lines may be missing here: the log was full while its node was unreachable"
    );
    LogEntry { node_id: next.node_id.clone(), error, ..LogEntry::default() }
}

/// Builds an error entry about `node`.
fn error_entry(node: NodeId, error: String) -> LogEntry {
    LogEntry { node_id: node.to_string(), error, ..LogEntry::default() }
}

//! Collects the logs of a stack, service or task from all nodes involved.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_core::rules::lookup::{self, LookupError};
use shoal_core::store::{Event, Object, Store, Task};
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    LogEntry, LogOptions, LogSubscription, LoggedService, LogsRequest, TaskState,
};
use shoal_proto::{NodeId, ServiceId, StackId, TaskId};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;
use tokio_stream::Stream;
use tonic::Status;

use crate::logs::{LinePosition, LogBroker, LogCursor, LogEvent, Subscription};
use crate::raft::{Commit, Raft};

/// How long a node may be disconnected before the client is notified. Long enough to hide an agent
/// restart.
const RECONNECT_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The object whose logs were requested.
pub(super) enum Selection {
    Stack(StackId),
    Service(ServiceId),
    Task(TaskId),
}

impl Selection {
    pub(super) fn parse(store: &Store, request: &LogsRequest) -> Result<Self, LookupError> {
        if !request.stack.is_empty() {
            return Ok(Self::Stack(lookup::stack(store, &request.stack)?.id));
        }
        if !request.task.is_empty() {
            return Ok(Self::Task(lookup::task(store, &request.task)?.id));
        }
        match lookup::service(store, &request.service) {
            Ok(service) => Ok(Self::Service(service.id)),
            // As in Docker, accept a task in place of a service.
            Err(error) => match lookup::task(store, &request.service) {
                Ok(task) => Ok(Self::Task(task.id)),
                Err(_) => Err(error),
            },
        }
    }

    fn has_task(&self, store: &Store, task: &Task) -> bool {
        match self {
            Self::Stack(stack) => {
                store.service(task.service).is_some_and(|service| service.stack == Some(*stack))
            }
            Self::Service(service) => task.service == *service,
            Self::Task(id) => task.id == *id,
        }
    }

    /// Returns whether the removed tasks of `service` are selected.
    fn has_removed_tasks_of(&self, service: &LoggedService) -> bool {
        match self {
            Self::Stack(id) => service.stack_id.parse::<StackId>().ok() == Some(*id),
            Self::Service(id) => service.id.parse::<ServiceId>().ok() == Some(*id),
            Self::Task(_) => false,
        }
    }

    /// Returns all selected tasks.
    fn all(&self, store: &Store) -> Vec<Arc<Task>> {
        match self {
            Self::Stack(stack) => {
                let services = store.stack_services(*stack);
                services.flat_map(|service| store.service_tasks(service.id)).cloned().collect()
            }
            Self::Service(service) => store.service_tasks(*service).cloned().collect(),
            Self::Task(id) => store.task(*id).cloned().into_iter().collect(),
        }
    }

    /// Returns the latest store and the selected tasks in it.
    fn newest(&self, raft: &Raft) -> (Store, Vec<Arc<Task>>) {
        let store = raft.store();
        let tasks = self.all(&store);
        (store, tasks)
    }

    /// Returns the selected tasks that `commit` changed.
    fn changed(&self, commit: &Commit) -> Vec<Arc<Task>> {
        let tasks = commit.events.iter().filter_map(|event| match event {
            Event::Put { new: Object::Task(task), .. } => Some(task),
            _ => None,
        });
        tasks.filter(|task| self.has_task(&commit.store, task)).cloned().collect()
    }
}

type Entries = Pin<Box<dyn Stream<Item = Result<LogEntry, Status>> + Send>>;

/// Streams the selected logs, with the stored lines in time order. When following, new tasks are
/// read from the start, and a reconnected node resumes where it left off.
pub(super) fn stream(
    raft: Raft,
    broker: Arc<LogBroker>,
    selection: Selection,
    options: LogOptions,
) -> Entries {
    Box::pin(async_stream::try_stream! {
        let (store, mut commits) = raft.commits();
        let mut subscription = broker.subscribe();
        let mut arrivals = broker.connections();
        let mut reader = LogReader::new(&store, &selection, options);

        for error in reader.request_logs(&store, selection.all(&store), &mut subscription) {
            yield error;
        }
        drop(store);
        if !options.follow {
            subscription.close();
        }
        // The tail applies only to the first requests. Later tasks are read from their start.
        reader.options.tail = None;

        loop {
            // Tasks that may need a new log request.
            let mut to_request = None;
            let notice_at = reader.next_notice_at();
            let response = tokio::select! {
                response = subscription.next() => match response {
                    None => return,
                    response => response,
                },
                () = raft.deposed() => break,
                commit = commits.recv(), if options.follow => {
                    to_request = match commit {
                        Ok(commit) if !commit.from_snapshot => {
                            let changed = selection.changed(&commit);
                            Some((commit.store, changed))
                        }
                        Err(RecvError::Closed) => return,
                        // Commits were missed, so rescan the latest state.
                        Ok(_) | Err(RecvError::Lagged(_)) => Some(selection.newest(&raft)),
                    };
                    None
                }
                // The broker owns the sender, so the channel cannot close.
                _ = arrivals.changed(), if options.follow => {
                    to_request = Some(selection.newest(&raft));
                    None
                }
                () = tokio::time::sleep_until(notice_at.unwrap_or_else(Instant::now)),
                    if notice_at.is_some() =>
                {
                    to_request = Some(selection.newest(&raft));
                    None
                }
            };

            match response {
                // Errors from nodes are forwarded without advancing the log position.
                Some(LogEvent::Line(_, entry)) if !entry.error.is_empty() => yield entry,
                Some(LogEvent::Line(request_id, entry)) => {
                    let position = reader.advance_cursor(&request_id, &entry);
                    if position == LinePosition::AfterGap {
                        yield gap_entry(&entry);
                    }
                    if position != LinePosition::Duplicate {
                        yield entry;
                    }
                }
                Some(LogEvent::Lost(request_id, node)) if options.follow => {
                    reader.mark_disconnected(&request_id, node);
                    // The node may already have reconnected.
                    to_request = Some(selection.newest(&raft));
                }
                Some(LogEvent::Lost(_, node)) => {
                    yield error_entry(node, "the node disconnected; some of its logs are missing".to_owned());
                }
                None => {}
            }

            let Some((store, tasks)) = to_request else { continue };
            for error in reader.request_logs(&store, tasks, &mut subscription) {
                yield error;
            }
        }
        Err(Status::unavailable("the leader changed; read the logs again"))?;
    })
}

/// A client's read position in each task's log.
struct LogReader {
    /// Options for tasks that have not been requested yet.
    options: LogOptions,
    tasks: BTreeMap<TaskId, LogCursor>,
    /// Unreachable nodes, with the time to notify the client. `None` once it has been notified.
    unreachable: BTreeMap<NodeId, Option<Instant>>,
    removed: BTreeMap<NodeId, RemovedTasks>,
    /// Whether no requests have been sent yet. Only the first requests are merged by time.
    is_first_round: bool,
}

/// The logs that one node has retained, which are read as a single log.
struct RemovedTasks {
    service_ids: Vec<String>,
    /// The node's tasks that have their own cursor.
    excluded: BTreeSet<TaskId>,
    cursor: LogCursor,
}

impl LogReader {
    fn new(store: &Store, selection: &Selection, options: LogOptions) -> Self {
        let has_history = options.tail != Some(0);
        let removed = store.nodes().filter(|_| has_history).filter_map(|node| {
            let selected = node
                .status
                .logged_services
                .iter()
                .filter(|service| selection.has_removed_tasks_of(service));
            let removed = RemovedTasks {
                service_ids: selected.map(|service| service.id.clone()).collect(),
                excluded: BTreeSet::new(),
                cursor: LogCursor::new(LogOptions { follow: false, ..options }),
            };
            (!removed.service_ids.is_empty()).then_some((node.id, removed))
        });
        Self {
            options,
            tasks: BTreeMap::new(),
            unreachable: BTreeMap::new(),
            removed: removed.collect(),
            is_first_round: true,
        }
    }

    /// Advances the cursor of the log that `entry` belongs to. An entry without a cursor counts as
    /// a duplicate, so that it is dropped.
    fn advance_cursor(&mut self, request_id: &str, entry: &LogEntry) -> LinePosition {
        let task = entry.task_id.parse::<TaskId>().ok().and_then(|id| self.tasks.get_mut(&id));
        let cursor = task.or_else(|| {
            let node = entry.node_id.parse::<NodeId>().ok()?;
            Some(&mut self.removed.get_mut(&node)?.cursor)
        });
        cursor.map_or(LinePosition::Duplicate, |cursor| cursor.advance(request_id, entry.time))
    }

    fn mark_disconnected(&mut self, request_id: &str, node: NodeId) {
        self.tasks.values_mut().for_each(|task| task.mark_lost(request_id));
        if let Some(removed) = self.removed.get_mut(&node) {
            removed.cursor.mark_lost(request_id);
        }
        self.unreachable
            .entry(node)
            .or_insert_with(|| Some(Instant::now() + RECONNECT_GRACE_PERIOD));
    }

    /// Returns when the next unreachable-node notice is due.
    fn next_notice_at(&self) -> Option<Instant> {
        self.unreachable.values().flatten().min().copied()
    }

    /// Requests the unread logs of started tasks from their nodes. Returns any due notices about
    /// unreachable nodes.
    fn request_logs(
        &mut self,
        store: &Store,
        tasks: Vec<Arc<Task>>,
        subscription: &mut Subscription<'_>,
    ) -> Vec<LogEntry> {
        // Tasks of one node that need the same options share a request.
        let mut by_node: BTreeMap<NodeId, Vec<(LogOptions, Vec<TaskId>)>> = BTreeMap::new();
        for task in tasks.iter().filter(|task| task.state() >= TaskState::Starting) {
            let Some(node) = task.node else { continue };
            let options = self.options;
            let progress = self.tasks.entry(task.id).or_insert_with(|| LogCursor::new(options));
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
        self.is_first_round = false;
        self.due_notices(store)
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
            for task in tasks {
                if let Some(progress) = self.tasks.get_mut(&task) {
                    progress.mark_requested(request_id.clone(), now);
                }
            }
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
            let name =
                store.node(*node).map_or_else(|| node.to_string(), |node| node.spec.name.clone());
            let rest = match self.options.follow {
                true => "will follow when it reconnects",
                false => "are missing",
            };
            error_entry(*node, format!("node {name} is unreachable; its logs {rest}"))
        });
        due.collect()
    }
}

/// Builds an error entry about the lines that may be missing before `next`.
fn gap_entry(next: &LogEntry) -> LogEntry {
    let task = format!("{}.{}", next.service_name, next.slot);
    let error = format!(
        "{task}: lines may be missing here: the log was full while its node was unreachable"
    );
    LogEntry { node_id: next.node_id.clone(), error, ..LogEntry::default() }
}

/// Builds an error entry about `node`.
fn error_entry(node: NodeId, error: String) -> LogEntry {
    LogEntry { node_id: node.to_string(), error, ..LogEntry::default() }
}

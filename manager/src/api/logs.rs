//! Collects the logs of a stack, service or task from all nodes involved.

mod reader;
mod requests;

use std::pin::Pin;
use std::sync::Arc;

use shoal_core::rules::lookup::{self, LookupError};
use shoal_core::rules::version::Feature;
use shoal_core::store::{Event, Object, Store, Task};
use shoal_proto::api::log_batch::LogPacker;
use shoal_proto::api::log_pattern::LogPattern;
use shoal_proto::v1::{LogEntry, LogOptions, LoggedService, LogsRequest};
use shoal_proto::{ServiceId, StackId, TaskId};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;
use tokio_stream::Stream;
use tonic::Status;

use self::reader::LogReader;
use crate::logs::{LogBroker, LogEvent};
use crate::raft::{Commit, Raft};

/// An older node would ignore the pattern, and send all lines.
const SEARCH: Feature = Feature { name: "searching logs", since: 12 };

/// The object whose logs were requested.
#[derive(Clone, Copy)]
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

/// Checks that the nodes can apply `options` to the logs of `selection`.
pub(super) fn check_options(
    store: &Store,
    selection: &Selection,
    options: &LogOptions,
) -> Result<(), Status> {
    if let Some(filter) = &options.requests {
        requests::check(store, selection, filter)?;
    }
    if options.grep.is_empty() {
        return Ok(());
    }
    LogPattern::new(&options.grep).map_err(|error| Status::invalid_argument(error.to_string()))?;
    SEARCH.require(store).map_err(|error| Status::failed_precondition(error.to_string()))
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
        let follows = options.follow;
        let reads_requests = options.requests.is_some();
        let mut output = LogPacker::new(options.batched);
        let mut reader = LogReader::new(&store, &selection, options);

        for error in reader.request_logs(&store, selection.all(&store), &mut subscription) {
            yield error;
        }
        drop(store);
        if !follows {
            subscription.close();
        }

        let mut is_deposed = false;
        loop {
            let status = if follows { reader.changed_status(|| raft.store()) } else { None };
            if let Some(status) = status {
                yield status;
            }

            // Tasks that may need a new log request.
            let mut to_request = None;
            let notice_at = reader.next_notice_at();
            let response = tokio::select! {
                response = subscription.next() => match response {
                    None => break,
                    response => response,
                },
                () = raft.deposed() => {
                    is_deposed = true;
                    break;
                }
                commit = commits.recv(), if follows => {
                    to_request = match commit {
                        Ok(commit) if !commit.from_snapshot && reads_requests => {
                            requests::may_add_logs(&commit).then(|| (commit.store, Vec::new()))
                        }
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
                _ = arrivals.changed(), if follows => {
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
                Some(LogEvent::Lines(ready)) => {
                    for lines in ready {
                        reader.relay(&lines, &mut output);
                    }
                    for entry in output.take() {
                        yield entry;
                    }
                }
                Some(LogEvent::CaughtUp(request_id)) => reader.mark_caught_up(&request_id),
                Some(LogEvent::Lost(request_id, node)) if follows => {
                    reader.mark_disconnected(&request_id, node);
                    // The node may already have reconnected.
                    to_request = Some(selection.newest(&raft));
                }
                Some(LogEvent::Lost(_, node)) => {
                    let notice = reader.mark_missing(&raft.store(), node);
                    yield notice;
                }
                None => {}
            }

            let Some((store, tasks)) = to_request else { continue };
            for error in reader.request_logs(&store, tasks, &mut subscription) {
                yield error;
            }
        }

        if is_deposed {
            Err(Status::unavailable("the leader changed; read the logs again"))?;
        }
        let status = reader.status(&raft.store());
        if let Some(status) = status {
            yield status;
        }
    })
}

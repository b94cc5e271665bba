//! Streams a source's state and the log of its latest sync.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::time::Duration;

use shoal_core::git_source;
use shoal_core::store::Store;
use shoal_proto::v1::GitSourceState::{Building, Deploying, Pending};
use shoal_proto::v1::{WatchGitSyncRequest, WatchGitSyncResponse};
use tokio_stream::Stream;
use tonic::Status;

use crate::api::Api;

/// Interval at which new lines are sent together.
const BATCH_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) type Responses =
    Pin<Box<dyn Stream<Item = Result<WatchGitSyncResponse, Status>> + Send>>;

/// The position of a client in the stream.
#[derive(Default)]
struct Cursor {
    version: u64,
    attempt: (u64, u32),
    log_offset: usize,
    /// The services whose wait for a port the client knows about.
    services_awaiting_ports: BTreeSet<String>,
    is_over: bool,
}

impl Cursor {
    /// Returns the next response, if anything has changed.
    fn advance(
        &mut self,
        api: &Api,
        request: &WatchGitSyncRequest,
    ) -> Result<Option<WatchGitSyncResponse>, Status> {
        if !api.shared.raft.is_leader() {
            return Err(Status::unavailable("the leader has changed; try again"));
        }
        let store = api.shared.raft.store();
        let source =
            git_source::find(&store, &request.stack).map_err(|error| api.source_status(error))?;

        let is_new = self.attempt != source.attempt();
        self.attempt = source.attempt();
        if is_new {
            self.log_offset = 0;
            self.services_awaiting_ports.clear();
        }
        let log = match api.git()?.log(source) {
            _ if request.follow && !source.has_current_sync() => String::new(),
            Some(log) => log.read(&mut self.log_offset),
            None if is_new => source.log.clone(),
            None => String::new(),
        };

        let waits = match source.state() {
            Deploying => self.describe_awaited_ports(&store, &request.stack),
            _ => String::new(),
        };

        let is_active = matches!(source.state(), Pending | Building | Deploying);
        self.is_over = !request.follow || !is_active || store.is_paused();
        let is_changed =
            self.version != source.meta.version || !log.is_empty() || !waits.is_empty();
        self.version = source.meta.version;
        Ok(is_changed.then(|| WatchGitSyncResponse {
            source: Some((&**source).into()),
            log,
            waits,
        }))
    }

    /// Returns a line for each service of the stack that has begun to wait for a routed port.
    fn describe_awaited_ports(&mut self, store: &Store, stack: &str) -> String {
        let Some(stack) = store.stack_by_name(stack) else { return String::new() };
        let mut lines = Vec::new();
        for service in store.stack_services(stack.id).filter(|service| !service.routes().is_empty())
        {
            let name = &service.spec.name;
            let mut tasks = store.service_tasks(service.id);
            if let Some(task) = tasks.find(|task| task.is_live() && task.status.awaits_ports())
                && let Some(port) = task.status.missing_port()
                // The task's report can predate a correction of the route.
                && service.routes().iter().any(|route| route.port == port.port)
                && self.services_awaiting_ports.insert(name.clone())
            {
                lines.push(format!("{name} needs port {} to open before it is ready\n", port.port));
            }
        }
        lines.concat()
    }
}

pub(super) fn stream(api: Api, request: WatchGitSyncRequest) -> Responses {
    Box::pin(async_stream::try_stream! {
        let mut cursor = Cursor::default();
        loop {
            if let Some(response) = cursor.advance(&api, &request)? {
                yield response;
            }
            if cursor.is_over {
                return;
            }
            tokio::time::sleep(BATCH_INTERVAL).await;
        }
    })
}

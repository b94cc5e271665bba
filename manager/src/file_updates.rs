//! Asks the deploying nodes for changes to the project paths that tasks have copies of. The rules are
//! in [`shoal_core::rules::file_updates`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use shoal_core::rules::file_updates::{self, FollowedPath};
use shoal_core::rules::payload_version::add_file_update;
use shoal_core::store::{Changes, Event, Object, Store};
use shoal_proto::NodeId;
use shoal_proto::v1::volumes_client::VolumesClient;
use shoal_proto::v1::{NodeState, ReadProjectPathRequest, ReadProjectPathResponse};
use shoal_proto::volume::file_copy::MAX_TREE_SIZE;

use crate::ca::Credentials;
use crate::loops::{Environment, Jobs, Loop, Now, Step};
use crate::node_client;
use crate::raft::Commit;

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Time limit for reading the paths of one node, which may be blocked on a network file system.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends `requests` to a node over one connection. A path that cannot be read has an empty response.
pub(crate) async fn read(
    credentials: &Credentials,
    store: &Store,
    node: NodeId,
    requests: Vec<ReadProjectPathRequest>,
) -> Vec<ReadProjectPathResponse> {
    let mut responses = Vec::new();
    let calls = async {
        let path = "/shoal.v1.Volumes/ReadProjectPath";
        let channel = node_client::connect(credentials, store.node(node)?, path).await.ok()?;
        let mut client = VolumesClient::new(channel);
        for request in requests {
            let response = client.read_project_path(request).await.inspect_err(|status| {
                tracing::debug!(node.id = %node, error = status.message(), "cannot read a project path");
            });
            responses.push(response.map(tonic::Response::into_inner).unwrap_or_default());
        }
        Some(())
    };
    let _ = tokio::time::timeout(READ_TIMEOUT, calls).await;
    responses
}

/// The paths of one node whose files have changed.
type Changed = (NodeId, Vec<(FollowedPath, ReadProjectPathResponse)>);

/// Polls the deploying nodes. It has no timer while no stack has copies from a node.
pub(crate) struct FileUpdateLoop {
    env: Arc<dyn Environment>,
    jobs: Jobs<Changed>,
    /// The nodes whose answers have not been stored yet.
    busy: BTreeSet<NodeId>,
    /// The digest that each update last had on its node, even if the files were not delivered.
    seen: BTreeMap<String, String>,
    next_poll: Option<Duration>,
}

impl FileUpdateLoop {
    pub(crate) fn new(env: &Arc<dyn Environment>) -> Self {
        let (busy, seen) = Default::default();
        Self { env: Arc::clone(env), jobs: Jobs::new(), busy, seen, next_poll: None }
    }

    /// Starts reading `paths` on the nodes that are ready.
    fn poll_nodes(&mut self, store: &Store, paths: Vec<FollowedPath>) {
        let names: BTreeSet<&String> = paths.iter().map(|path| &path.update_name).collect();
        self.seen.retain(|name, _| names.contains(name));

        let mut by_node: BTreeMap<NodeId, Vec<FollowedPath>> = BTreeMap::new();
        for path in paths {
            by_node.entry(path.node).or_default().push(path);
        }
        for (node, paths) in by_node {
            let is_ready =
                store.node(node).is_some_and(|node| node.status.state() == NodeState::Ready);
            if !is_ready || !self.busy.insert(node) {
                continue;
            }

            let requests = paths.iter().map(|path| ReadProjectPathRequest {
                path: path.path.clone(),
                known_digest: self.seen.get(&path.update_name).unwrap_or(&path.digest).clone(),
            });
            let requests: Vec<_> = requests.collect();
            let env = Arc::clone(&self.env);
            self.jobs.start(async move {
                let responses = env.read_project_paths(node, requests).await;
                let is_usable = |files: &ReadProjectPathResponse| {
                    !files.digest.is_empty() && files.data.len() <= MAX_TREE_SIZE
                };
                let answered = paths.into_iter().zip(responses);
                (node, answered.filter(|(_, files)| is_usable(files)).collect())
            });
        }
    }
}

impl Loop for FileUpdateLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        // Each commit has the files of one path, so that it stays small.
        if let Some((_, changed)) = self.jobs.finished.last() {
            let mut changes = Changes::default();
            if let Some((path, files)) = changed.last() {
                add_file_update(store, path, files, &mut now.context, &mut changes);
            }
            return Step::new(changes, Some(now.uptime));
        }

        if self.next_poll.is_none_or(|due| due <= now.uptime) {
            let paths = file_updates::followed_paths(store);
            self.next_poll = (!paths.is_empty()).then_some(now.uptime + POLL_INTERVAL);
            self.poll_nodes(store, paths);
        }
        Step::new(Changes::default(), self.next_poll)
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        let follows_path = |object: &Object| {
            let Object::StackRevision(revision) = object else { return false };
            let mut mounts = revision.source.iter().flat_map(|source| &source.mounts);
            mounts.any(|mount| !mount.origin_node_id.is_empty())
        };
        self.next_poll.is_none() && commit.events.iter().flat_map(Event::objects).any(follows_path)
    }

    fn committed(&mut self, _: Option<&Commit>) {
        let Some((node, changed)) = self.jobs.finished.last_mut() else { return };
        if let Some((path, files)) = changed.pop() {
            self.seen.insert(path.update_name, files.digest);
        }
        if changed.is_empty() {
            self.busy.remove(node);
            self.jobs.finished.pop();
        }
    }

    fn poll_jobs(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.jobs.poll(context)
    }
}

//! Checks a request's writers against what only images and nodes know: the images' volumes, and the
//! host paths that have data.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use shoal_core::access::Policy;
use shoal_core::clock_random::Context;
use shoal_core::deploy::{self, PathSurvey};
use shoal_core::store::{Changes, Node, Store};
use shoal_proto::NodeId;
use shoal_proto::v1::volumes_client::VolumesClient;
use shoal_proto::v1::{FindHostPathsRequest, NodeState, ServiceSpec, VolumeReplicas};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::error::deploy_status;
use super::platforms::FoundImages;
use super::{Api, LOCAL_ADDRESS};
use crate::node_client;

/// Maximum time for which the nodes' answers delay a request.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONCURRENT_CALLS: usize = 64;
/// Maximum number of paths of a request, which is not yet validated.
const MAX_PATHS: usize = 256;

/// The messages of [`Api::check_data`].
pub(super) struct DataMessages {
    pub(super) warnings: Vec<String>,
    pub(super) notes: Vec<String>,
}

impl DataMessages {
    /// Returns all messages, for a response that has no notes.
    pub(super) fn all(self) -> impl Iterator<Item = String> {
        self.warnings.into_iter().chain(self.notes)
    }
}

impl Api {
    /// Asks the nodes which of the new host paths of the `requested` services have data.
    pub(super) async fn survey_paths(
        &self,
        store: &Store,
        requested: &[&ServiceSpec],
    ) -> PathSurvey {
        let mut paths = deploy::new_host_paths(store, requested);
        if let Some(user) = self.user.as_ref().filter(|user| !user.is_admin()) {
            let policy = Policy::new(store, &user.access);
            paths.retain(|path| policy.may_bind(path));
        }
        let request = FindHostPathsRequest { paths: paths.into_iter().take(MAX_PATHS).collect() };
        if request.paths.is_empty() {
            return PathSurvey::default();
        }

        let deadline = Instant::now() + SURVEY_TIMEOUT;
        let mut calls = Vec::new();
        for node in store.nodes().filter(|node| node.status.state() == NodeState::Ready) {
            calls.push(timeout_at(deadline, self.find_host_paths(node, request.clone())));
        }
        let results: Vec<_> =
            stream::iter(calls).buffer_unordered(MAX_CONCURRENT_CALLS).collect().await;

        let local_author = self.author().filter(|author| author.address == LOCAL_ADDRESS);
        let deploying_node = local_author
            .and_then(|author| store.nodes().find(|node| node.spec.name == author.node));
        PathSurvey {
            paths: request.paths.into_iter().collect(),
            // The deploy decides what a missing answer means.
            answers: results.into_iter().flatten().flatten().collect(),
            deploying_node: deploying_node.map(|node| node.id),
        }
    }

    async fn find_host_paths(
        &self,
        node: &Node,
        request: FindHostPathsRequest,
    ) -> Result<(NodeId, BTreeMap<String, String>), Status> {
        let path = "/shoal.v1.Volumes/FindHostPaths";
        let request = &request;
        let send = |channel| async move {
            VolumesClient::new(channel).find_host_paths(request.clone()).await
        };
        let response = node_client::call(&self.shared.credentials, node, path, send).await?;
        Ok((node.id, response.found))
    }

    /// Checks the exclusive mounts of the services that `changes` writes, and places their new host
    /// paths. `choice` is the request's choice for replicas.
    pub(super) fn check_data(
        &self,
        store: &Store,
        found: &FoundImages,
        choice: VolumeReplicas,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Result<DataMessages, Status> {
        let checked = deploy::check_exclusive_mounts(store, &found.volumes, choice, changes);
        let checked = checked.and_then(|notes| {
            let warnings = deploy::adopt_existing_paths(store, &found.paths, context, changes)?;
            Ok(DataMessages { warnings, notes })
        });
        // A missing grant is reported first, because the errors describe data on the nodes.
        checked.or_else(|error| {
            self.authorize_changes(store, changes)?;
            Err(deploy_status(error))
        })
    }
}

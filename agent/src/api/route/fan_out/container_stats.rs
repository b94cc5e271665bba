//! Streams the statistics of containers on any number of nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _};
use prost::Message as _;
use shoal_proto::v1::{ContainerStatsRequest, ContainerStatsResponse};
use shoal_rpc::client::{ALL_NODES, MAX_MESSAGE};
use tonic::Status;

use super::listing::Listing as _;
use super::{Call, Messages, QUERY_TIMEOUT, Selection, Target};
use crate::cluster::role::Role;

/// Minimum time between responses, in case all nodes fail immediately.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// The containers to measure on each node. An empty list means all running containers.
type Placement = BTreeMap<Target, Vec<String>>;

impl Call {
    pub(super) async fn container_stats(
        self,
        request: ContainerStatsRequest,
    ) -> Result<Messages, Status> {
        let is_anywhere = self.requested_node(&request.node).is_none_or(|node| node == ALL_NODES);
        if is_anywhere && !request.containers.is_empty() {
            let mut placement = self.locate(&request.containers).await?;
            if placement.len() == 1
                && let Some((node, containers)) = placement.pop_first()
            {
                return self.relay(node, ContainerStatsRequest { containers, ..request }).await;
            }
            return Ok(self.poll(placement, request.stream));
        }
        match self.select(&request.node).await? {
            Selection::One(node) => self.relay(node, request).await,
            Selection::Several(nodes) => {
                let placement = nodes.into_iter().map(|node| (node, Vec::new())).collect();
                Ok(self.poll(placement, request.stream))
            }
        }
    }

    /// Groups container names by node.
    async fn locate(&self, names: &[String]) -> Result<Placement, Status> {
        let Role::Manager(manager) = self.nodes.role.current().await else {
            self.nodes.check_local(names)?;
            return Ok([(self.local(), names.to_vec())].into());
        };
        let store = manager.store();
        let mut placement = Placement::new();
        let needs_node = false;
        for name in names {
            let (node, id) = match self.nodes.find(&store, name)? {
                Some(found) => {
                    let node = Target { id: found.node_id, name: found.node, is_down: false };
                    (node, found.task.id.to_string())
                }
                None => match self.find_container(&store, name, needs_node).await? {
                    Some(found) => found,
                    None => (self.local(), self.nodes.standalone.target(name)?.id().to_owned()),
                },
            };
            placement.entry(node).or_default().push(id);
        }
        Ok(placement)
    }

    /// Passes on the stream of a single node.
    async fn relay(self, node: Target, request: ContainerStatsRequest) -> Result<Messages, Status> {
        let samples = self.open(&node, request, MAX_MESSAGE).await?;
        let stamp = move |sample: ContainerStatsResponse| {
            ContainerStatsResponse::from_items(sample.into_items(&node), Vec::new()).encode_to_vec()
        };
        Ok(samples.map_ok(stamp).boxed())
    }

    /// Requests one sample at a time from each node. Unlike a stream per node, this stays within
    /// the connection limit and recovers when a node restarts.
    fn poll(self, placement: Placement, repeats: bool) -> Messages {
        Box::pin(async_stream::stream! {
            loop {
                let pause = tokio::time::sleep(ROUND_INTERVAL);
                yield self.round(&placement).await.map(|sample| sample.encode_to_vec());
                if !repeats {
                    return;
                }
                pause.await;
            }
        })
    }

    async fn round(&self, placement: &Placement) -> Result<ContainerStatsResponse, Status> {
        let request = |node: &Target| ContainerStatsRequest {
            containers: placement.get(node).cloned().unwrap_or_default(),
            ..ContainerStatsRequest::default()
        };
        let nodes = Selection::Several(placement.keys().cloned().collect());
        self.list(nodes, QUERY_TIMEOUT, request).await
    }
}

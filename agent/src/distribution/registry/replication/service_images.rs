//! Keeps copies of the service images that no registry provides, on this manager and on the workers
//! that [`replicas::workers`] selects. A copy is an ordinary pull from peers.

use std::collections::BTreeMap;

use anyhow::Context as _;
use shoal_core::image::replicas::{self, ReplicatedImage};
use shoal_core::store::Store;
use shoal_proto::NodeId;
use shoal_proto::backoff::Backoff;
use shoal_proto::v1::ReplicateImageRequest;
use shoal_proto::v1::images_client::ImagesClient;
use shoal_rpc::dial::node_endpoint;
use tokio_util::task::AbortOnDropHandle;

use super::{BACKOFF_INTERVAL, CHECK_INTERVAL, Registry};

/// A copy of an image that this manager is responsible for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Replica {
    image: ReplicatedImage,
    /// The ID and address of the worker that stores the copy, or `None` for this manager.
    worker: Option<(NodeId, String)>,
}

/// Runs one task per copy, so that an unavailable image does not delay the others.
#[derive(Default)]
pub(super) struct ImageReplicator {
    tasks: BTreeMap<Replica, AbortOnDropHandle<()>>,
}

impl ImageReplicator {
    /// Starts and cancels tasks to match the services and nodes in `store`.
    pub(super) fn reconcile(&mut self, registry: &Registry, store: &Store) {
        let mut previous = std::mem::take(&mut self.tasks);
        let has_other_nodes = store.nodes().nth(1).is_some();
        if !has_other_nodes {
            return;
        }
        let workers = replicas::workers(store).into_iter().filter_map(|id| store.node(id));
        let workers = workers.map(|node| Some((node.id, node.status.address.clone())));
        // `None` stands for this manager's own copy.
        for worker in workers.chain([None]) {
            for image in replicas::images(store) {
                let replica = Replica { image, worker: worker.clone() };
                let task = previous.remove(&replica).unwrap_or_else(|| {
                    AbortOnDropHandle::new(shoal_spawn::task(
                        replica.clone().maintain(registry.clone()),
                    ))
                });
                self.tasks.insert(replica, task);
            }
        }
    }
}

impl Replica {
    /// Creates the copy, and recreates it if it is removed. Never returns.
    async fn maintain(self, registry: Registry) {
        let mut backoff = Backoff::new(CHECK_INTERVAL, BACKOFF_INTERVAL);
        loop {
            let Err(error) = self.ensure(&registry).await else {
                backoff.reset();
                tokio::time::sleep(BACKOFF_INTERVAL).await;
                continue;
            };
            let retry = backoff.next_delay();
            let is_first_failure = retry == CHECK_INTERVAL;
            if is_first_failure {
                let node = self.worker.as_ref().map_or(registry.shared.node.id, |(id, _)| *id);
                let image = &self.image.reference;
                tracing::warn!(
                    image,
                    node.id = %node,
                    %error,
                    fix = "check that a node or the registry still has the image",
                    "cannot replicate image; retrying"
                );
            }
            tokio::time::sleep(retry).await;
        }
    }

    async fn ensure(&self, registry: &Registry) -> anyhow::Result<()> {
        let ReplicatedImage { reference, origin, platforms } = &self.image;
        let Some((worker, address)) = &self.worker else {
            let node = &registry.shared.node;
            let credentials = node.registry_auth(None).for_origin(*origin);
            return Ok(node.images.replicate(&reference.parse()?, platforms, &credentials).await?);
        };
        let credentials = registry.shared.credentials.borrow().clone();
        let tls =
            credentials.context("this node has no certificate yet")?.current().client_config();
        let channel = node_endpoint(address, *worker, tls)?.connect().await?;
        let request = ReplicateImageRequest {
            reference: reference.clone(),
            origin: (*origin).into(),
            platforms: platforms.iter().cloned().map(Into::into).collect(),
            registry_auth: None,
            reader: None,
        };
        ImagesClient::new(channel).replicate_image(request).await?;
        Ok(())
    }
}

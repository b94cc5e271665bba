//! Client for fetching image blobs from other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use shoal_core::image::locations::ContentKey;
use shoal_engine::LeaderClient;
use shoal_image::{
    BlobPart, BlobRequest, Digest, ImageIdentifiers, Peer, PeerError, Peers, Removal,
};
use shoal_lock::Mutex;
use shoal_manager::ca::Credentials;
use shoal_proto::NodeId;
use shoal_proto::v1::blobs_client::BlobsClient;
use shoal_proto::v1::{
    BlobSource, BuiltImage, BuiltImageUse, CheckImagesRequest, CheckImagesResponse,
    EndSearchRequest, FindBlobRequest, KnownImage, ReadBlobRequest, RemovedImage,
    ReportRemovedImagesRequest,
};
use shoal_rpc::dial::{Channel, node_endpoint};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Code;

/// How long a pull waits for a manager session before falling back to the registry.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a request to the managers, which normally takes a millisecond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to keep trying to report removed images. Afterwards they appear only in this node's
/// log.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of cached peer connections.
const MAX_CHANNELS: usize = 16;

/// Finds blobs through the managers and reads them from other nodes.
pub(crate) struct PeerClient {
    leader_client: Arc<LeaderClient>,
    credentials: watch::Receiver<Option<Credentials>>,
    channels: Mutex<BTreeMap<NodeId, (String, Channel)>>,
}

impl PeerClient {
    pub(crate) fn new(
        leader_client: &Arc<LeaderClient>,
        credentials: watch::Receiver<Option<Credentials>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            leader_client: Arc::clone(leader_client),
            credentials,
            channels: Mutex::default(),
        })
    }

    /// Returns a cached, lazily connected channel to a peer.
    fn channel(&self, peer: &Peer) -> Result<Channel, PeerError> {
        let mut channels = self.channels.lock();
        if let Some((address, channel)) = channels.get(&peer.node)
            && *address == peer.address
        {
            return Ok(channel.clone());
        }
        let Some(credentials) = self.credentials.borrow().clone() else {
            return Err(PeerError::Failed("this node has no certificate yet".to_owned()));
        };
        let endpoint =
            node_endpoint(&peer.address, peer.node, credentials.current().client_config());
        let channel =
            endpoint.map_err(|error| PeerError::Failed(error.to_string()))?.connect_lazy();
        if channels.len() >= MAX_CHANNELS {
            channels.pop_first();
        }
        channels.insert(peer.node, (peer.address.clone(), channel.clone()));
        Ok(channel)
    }

    async fn sources_of(
        &self,
        wanted: &BlobRequest,
        avoid: &BTreeSet<NodeId>,
    ) -> Option<Vec<Peer>> {
        let request = FindBlobRequest {
            digest: wanted.blob.to_string(),
            manifest: wanted.manifest.as_ref().map(ToString::to_string).unwrap_or_default(),
            avoid: avoid.iter().map(ToString::to_string).collect(),
            registry_failed: wanted.is_last_resort,
        };
        let mut leader = self.leader_client.leader(LEADER_TIMEOUT).await?;
        let found = timeout(REQUEST_TIMEOUT, leader.find_blob(request)).await.ok()?.ok()?;
        let peer = |BlobSource { node_id, address }| {
            Some(Peer { node: node_id.parse().ok()?, address })
                .filter(|peer| !peer.address.is_empty())
        };
        Some(found.into_inner().sources.into_iter().filter_map(peer).collect())
    }

    async fn read_range(
        &self,
        peer: &Peer,
        wanted: &BlobRequest,
        offset: u64,
        length: u64,
    ) -> Result<BlobPart, PeerError> {
        let mut node = BlobsClient::new(self.channel(peer)?);
        let (digest, by_diff_id) = (wanted.blob.to_string(), wanted.any_form);
        let request = ReadBlobRequest { digest, offset, length, by_diff_id };
        match node.read_blob(request).await {
            Ok(read) => {
                let read = read.into_inner();
                Ok(BlobPart { data: read.data, size: read.size, owners: read.owners })
            }
            Err(status) if status.code() == Code::NotFound => Err(PeerError::Missing),
            Err(status) => {
                // Reconnect next time, using the current certificate.
                self.channels.lock().remove(&peer.node);
                Err(PeerError::Failed(status.message().to_owned()))
            }
        }
    }

    async fn are_needed(&self, images: &[ImageIdentifiers]) -> Option<Vec<bool>> {
        let known = |image: &ImageIdentifiers| {
            let keys = image
                .documents
                .iter()
                .filter_map(|digest| ContentKey::from_digest(digest.as_str()));
            KnownImage { manifests: ContentKey::pack(keys), names: image.names.clone() }
        };
        let images = images.iter().map(known).collect();
        Some(self.check_images(CheckImagesRequest { images, built: Vec::new() }).await?.needed)
    }

    async fn built_uses(&self, built: Vec<BuiltImage>) -> Option<(String, Vec<BuiltImageUse>)> {
        let count = built.len();
        let checked = self.check_images(CheckImagesRequest { images: Vec::new(), built }).await?;
        (checked.built.len() == count).then_some((checked.cluster_id, checked.built))
    }

    async fn check_images(&self, request: CheckImagesRequest) -> Option<CheckImagesResponse> {
        let mut leader = self.leader_client.leader(LEADER_TIMEOUT).await?;
        let checked = timeout(REQUEST_TIMEOUT, leader.check_images(request)).await.ok()?.ok()?;
        Some(checked.into_inner())
    }
}

impl Peers for PeerClient {
    fn find<'a>(
        &'a self,
        wanted: &'a BlobRequest,
        avoid: &'a BTreeSet<NodeId>,
    ) -> BoxFuture<'a, Vec<Peer>> {
        self.sources_of(wanted, avoid).map(Option::unwrap_or_default).boxed()
    }

    fn read<'a>(
        &'a self,
        peer: &'a Peer,
        wanted: &'a BlobRequest,
        at: u64,
        length: u64,
    ) -> BoxFuture<'a, Result<BlobPart, PeerError>> {
        self.read_range(peer, wanted, at, length).boxed()
    }

    fn report_finished(&self, blob: &Digest, found: bool) {
        let (leader_client, digest) = (Arc::clone(&self.leader_client), blob.to_string());
        // Without a runtime, the agent is shutting down.
        let Ok(runtime) = Handle::try_current() else { return };
        runtime.spawn(async move {
            // Closing a session also ends its searches.
            if let Some(mut leader) = leader_client.leader(Duration::ZERO).await {
                let _ = leader.end_search(EndSearchRequest { digest, found }).await;
            }
        });
    }

    fn needed<'a>(&'a self, images: &'a [ImageIdentifiers]) -> BoxFuture<'a, Vec<bool>> {
        self.are_needed(images).map(Option::unwrap_or_default).boxed()
    }

    fn uses_of(
        &self,
        images: Vec<BuiltImage>,
    ) -> BoxFuture<'_, Option<(String, Vec<BuiltImageUse>)>> {
        self.built_uses(images).boxed()
    }

    fn report_removed(&self, images: Vec<Removal>) {
        let Ok(runtime) = Handle::try_current() else { return };
        let images = images.into_iter().map(|image| RemovedImage {
            id: image.id.to_string(),
            untagged: image.untagged,
            deleted: image.is_deleted,
            reason: image.reason.to_owned(),
        });
        let request = ReportRemovedImagesRequest { images: images.collect() };
        runtime.spawn(report_removed(Arc::clone(&self.leader_client), request));
    }
}

/// Reports removed images, retrying until a leader accepts. Delivery is at least once.
async fn report_removed(leader_client: Arc<LeaderClient>, request: ReportRemovedImagesRequest) {
    let report = async {
        while let Some(mut leader) = leader_client.leader(REPORT_TIMEOUT).await {
            match timeout(REQUEST_TIMEOUT, leader.report_removed_images(request.clone())).await {
                Ok(Ok(_)) => return,
                _ => tokio::time::sleep(LEADER_TIMEOUT).await,
            }
        }
    };
    if timeout(REPORT_TIMEOUT, report).await.is_err() {
        tracing::debug!("cannot report removed images to a manager");
    }
}

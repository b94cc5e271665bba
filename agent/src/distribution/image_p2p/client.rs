//! Client for fetching image blobs from other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use shoal_core::image::locations::ContentKey;
use shoal_image::{Digest, KnownAs, Part, Peer, PeerError, Peers, Removal, Wanted};
use shoal_manager::ca::Credentials;
use shoal_proto::NodeId;
use shoal_proto::v1::blobs_client::BlobsClient;
use shoal_proto::v1::{
    BlobSource, CheckImagesRequest, EndSearchRequest, FindBlobRequest, KnownImage, ReadBlobRequest,
    RemovedImage, TellRemovedImagesRequest,
};
use shoal_rpc::dial::node_endpoint;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Code;
use tonic::transport::Channel;

use crate::engine::node::Uplink;

/// How long a pull waits for a manager session before falling back to the registry.
const PATIENCE: Duration = Duration::from_secs(1);
/// Timeout for a request to the managers, which normally takes a millisecond.
const ANSWER: Duration = Duration::from_secs(2);
/// How long to keep trying to report removed images. Afterwards they appear only in this node's
/// log.
const TOLD_WITHIN: Duration = Duration::from_secs(60);
/// Maximum number of cached peer connections.
const MOST_CHANNELS: usize = 16;

/// Finds blobs through the managers and reads them from other nodes.
pub(crate) struct Neighbours {
    uplink: Arc<Uplink>,
    credentials: watch::Receiver<Option<Credentials>>,
    channels: Mutex<BTreeMap<NodeId, (String, Channel)>>,
}

impl Neighbours {
    pub(crate) fn new(
        uplink: &Arc<Uplink>,
        credentials: watch::Receiver<Option<Credentials>>,
    ) -> Arc<Self> {
        Arc::new(Self { uplink: Arc::clone(uplink), credentials, channels: Mutex::default() })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, (String, Channel)>> {
        self.channels.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a cached, lazily connected channel to a peer.
    fn channel(&self, peer: &Peer) -> Result<Channel, PeerError> {
        let mut channels = self.lock();
        if let Some((address, channel)) = channels.get(&peer.node)
            && *address == peer.address
        {
            return Ok(channel.clone());
        }
        let Some(credentials) = self.credentials.borrow().clone() else {
            return Err(PeerError::Failed("this node has no certificate yet".to_owned()));
        };
        let way = node_endpoint(&peer.address, peer.node, credentials.current().client_config());
        let channel = way.map_err(|error| PeerError::Failed(error.to_string()))?.connect_lazy();
        if channels.len() >= MOST_CHANNELS {
            channels.pop_first();
        }
        channels.insert(peer.node, (peer.address.clone(), channel.clone()));
        Ok(channel)
    }

    async fn sources_of(&self, wanted: &Wanted, avoid: &BTreeSet<NodeId>) -> Option<Vec<Peer>> {
        let request = FindBlobRequest {
            digest: wanted.blob.to_string(),
            manifest: wanted.manifest.as_ref().map(ToString::to_string).unwrap_or_default(),
            avoid: avoid.iter().map(ToString::to_string).collect(),
            last: wanted.is_last,
        };
        let mut leader = self.uplink.leader(PATIENCE).await?;
        let found = timeout(ANSWER, leader.find_blob(request)).await.ok()?.ok()?;
        let peer = |BlobSource { node_id, address }| {
            Some(Peer { node: node_id.parse().ok()?, address })
                .filter(|peer| !peer.address.is_empty())
        };
        Some(found.into_inner().sources.into_iter().filter_map(peer).collect())
    }

    async fn part_of(
        &self,
        peer: &Peer,
        wanted: &Wanted,
        offset: u64,
        length: u64,
    ) -> Result<Part, PeerError> {
        let mut node = BlobsClient::new(self.channel(peer)?);
        let (digest, any_form) = (wanted.blob.to_string(), wanted.any_form);
        let request = ReadBlobRequest { digest, offset, length, any_form };
        match node.read_blob(request).await {
            Ok(read) => {
                let read = read.into_inner();
                Ok(Part { data: read.data, size: read.size })
            }
            Err(status) if status.code() == Code::NotFound => Err(PeerError::Missing),
            Err(status) => {
                // Reconnect next time, using the current certificate.
                self.lock().remove(&peer.node);
                Err(PeerError::Failed(status.message().to_owned()))
            }
        }
    }

    async fn are_needed(&self, images: &[KnownAs]) -> Option<Vec<bool>> {
        let known = |image: &KnownAs| {
            let keys = image.documents.iter().filter_map(|digest| ContentKey::of(digest.as_str()));
            KnownImage { documents: ContentKey::pack(keys), names: image.names.clone() }
        };
        let request = CheckImagesRequest { images: images.iter().map(known).collect() };
        let mut leader = self.uplink.leader(PATIENCE).await?;
        let checked = timeout(ANSWER, leader.check_images(request)).await.ok()?.ok()?;
        Some(checked.into_inner().needed)
    }
}

impl Peers for Neighbours {
    fn find<'a>(
        &'a self,
        wanted: &'a Wanted,
        avoid: &'a BTreeSet<NodeId>,
    ) -> BoxFuture<'a, Vec<Peer>> {
        self.sources_of(wanted, avoid).map(Option::unwrap_or_default).boxed()
    }

    fn read<'a>(
        &'a self,
        peer: &'a Peer,
        wanted: &'a Wanted,
        at: u64,
        length: u64,
    ) -> BoxFuture<'a, Result<Part, PeerError>> {
        self.part_of(peer, wanted, at, length).boxed()
    }

    fn ended(&self, blob: &Digest, found: bool) {
        let (uplink, digest) = (Arc::clone(&self.uplink), blob.to_string());
        // Without a runtime, the agent is shutting down.
        let Ok(runtime) = Handle::try_current() else { return };
        runtime.spawn(async move {
            // Closing a session also ends its searches.
            if let Some(mut leader) = uplink.leader(Duration::ZERO).await {
                let _ = leader.end_search(EndSearchRequest { digest, found }).await;
            }
        });
    }

    fn needed<'a>(&'a self, images: &'a [KnownAs]) -> BoxFuture<'a, Vec<bool>> {
        self.are_needed(images).map(Option::unwrap_or_default).boxed()
    }

    fn removed(&self, images: Vec<Removal>) {
        let Ok(runtime) = Handle::try_current() else { return };
        let images = images.into_iter().map(|image| RemovedImage {
            id: image.id.to_string(),
            untagged: image.untagged,
            deleted: image.is_deleted,
            reason: image.reason.to_owned(),
        });
        let request = TellRemovedImagesRequest { images: images.collect() };
        runtime.spawn(tell(Arc::clone(&self.uplink), request));
    }
}

/// Reports removed images, retrying until a leader accepts. Delivery is at least once.
async fn tell(uplink: Arc<Uplink>, request: TellRemovedImagesRequest) {
    let told = async {
        while let Some(mut leader) = uplink.leader(TOLD_WITHIN).await {
            match timeout(ANSWER, leader.tell_removed_images(request.clone())).await {
                Ok(Ok(_)) => return,
                _ => tokio::time::sleep(PATIENCE).await,
            }
        }
    };
    if timeout(TOLD_WITHIN, told).await.is_err() {
        tracing::debug!("cannot report removed images to a manager");
    }
}

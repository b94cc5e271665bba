//! Saves and reads the snapshots of the cluster state through this manager's own node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use shoal_core::store::{Node, Store};
use shoal_core::volume_operation::backup::policy;
use shoal_core::volume_operation::backup::run::{RunError, contents};
use shoal_proto::NodeId;
use shoal_proto::spec::image_name::{repository, without_digest, without_tag};
use shoal_proto::v1::images_client::ImagesClient;
use shoal_proto::v1::state_backups_client::StateBackupsClient;
use shoal_proto::v1::{
    BackupRun, ClusterRepositoryRequest, ImageOrigin, ImageToSave, InspectImageRequest, NodeState,
    PullPolicy, ResolveImageRequest, SavedState, StateChunk,
};
use shoal_rpc::client::MAX_MESSAGE;
use shoal_rpc::dial::node_endpoint;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::backup::{self, Backup};
use crate::ca::Credentials;
use crate::keys::UnlockKey;
use crate::node_client;

/// Number of attempts to reach the node, which rejects calls right after the agent has started.
const MAX_ATTEMPTS: usize = 30;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for asking a node where an image came from.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_CONCURRENT_RESOLVES: usize = 8;

pub(crate) fn own_node<'a>(
    credentials: &Credentials,
    store: &'a Store,
) -> Result<&'a Arc<Node>, Status> {
    let node = store.node(credentials.current().identity().node);
    node.ok_or_else(|| Status::unavailable("this manager is not a node of the cluster"))
}

/// Returns a client of this manager's own node.
pub(crate) fn client(
    credentials: &Credentials,
    store: &Store,
) -> Result<StateBackupsClient<Channel>, Status> {
    let node = own_node(credentials, store)?;
    let endpoint =
        node_endpoint(&node.status.address, node.id, credentials.current().client_config())
            .map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(StateBackupsClient::new(endpoint.connect_lazy()).max_decoding_message_size(MAX_MESSAGE))
}

fn key_of(request: &ClusterRepositoryRequest) -> UnlockKey {
    backup::repository_key(&request.secrets.clone().unwrap_or_default().password)
}

/// Reads the store in the snapshot that `request` names.
pub(crate) async fn read(
    mut client: StateBackupsClient<Channel>,
    request: ClusterRepositoryRequest,
) -> Result<Store, Status> {
    let (key, mut file) = (key_of(&request), Vec::new());
    let mut chunks = client.read_state(request).await?.into_inner();
    while let Some(chunk) = chunks.message().await? {
        file.extend(chunk.data);
    }
    let opened = shoal_spawn::blocking(move || Backup::open(&file, Some(&key))).await;
    let opened = opened.map_err(|error| Status::internal(error.to_string()))?;
    Ok(opened.map_err(|error| Status::failed_precondition(error.to_string()))?.store)
}

/// Fails if this manager's node reports that it cannot open the policy's repository.
pub(crate) async fn probe(credentials: &Credentials, store: &Store) -> Result<(), RunError> {
    let request = policy::cluster_policy(store).and_then(|_| contents::repository(store));
    let (Some(request), Ok(mut client)) = (request, client(credentials, store)) else {
        return Ok(());
    };
    match client.read_backups(request).await {
        Err(status) if status.code() == Code::FailedPrecondition => {
            Err(RunError::Save(status.message().to_owned()))
        }
        _ => Ok(()),
    }
}

/// Writes the snapshot that ends `run`, with `store` and the images.
pub(crate) async fn save(
    credentials: &Credentials,
    store: &Store,
    run: &BackupRun,
) -> Result<SavedState, RunError> {
    let mut attempts = 1;
    loop {
        match try_save(credentials, store, contents::of(store, run)?).await {
            Err(status) if status.code() != Code::FailedPrecondition && attempts < MAX_ATTEMPTS => {
            }
            saved => return saved.map_err(|status| RunError::Save(status.message().to_owned())),
        }
        attempts += 1;
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn try_save(
    credentials: &Credentials,
    store: &Store,
    contents::Contents { mut job, unresolved }: contents::Contents,
) -> Result<SavedState, Status> {
    let mut lookups = Vec::new();
    for (image, node) in unresolved {
        lookups.push(pin_local(credentials, store, image, node));
    }
    let pinned: Vec<_> = stream::iter(lookups).buffered(MAX_CONCURRENT_RESOLVES).collect().await;
    let (mut state, key) = (store.clone(), job.repository.as_ref().map(key_of));
    let mut failures = Vec::new();
    for (mut image, lookup) in pinned {
        match lookup {
            Lookup::NotLocal => continue,
            // An image without a source makes the snapshot incomplete, unless one of that name
            // precedes it.
            Lookup::Failed { reason } => {
                failures.push((image.name.clone(), reason));
                job.images.insert(0, image);
                continue;
            }
            Lookup::Local { worker: None } => {}
            Lookup::Local { worker: Some(worker) } => {
                let pinned = without_tag(&image.source.get_or_insert_default().reference);
                contents::pin(&mut state, worker, &image.name, &pinned)
                    .map_err(|error| Status::failed_precondition(error.to_string()))?;
                image.name = pinned;
            }
        }
        job.images.push(image);
    }
    let encode = move || StateChunk::split(&backup::encode_with(&state, key));
    let encoded = shoal_spawn::blocking(encode).await;
    let mut chunks = encoded.map_err(|error| Status::internal(error.to_string()))?;
    chunks.push(StateChunk { data: Vec::new(), job: Some(job) });
    match client(credentials, store)?.save_state(stream::iter(chunks)).await {
        Err(status) if status.code() == Code::FailedPrecondition => {
            Err(node_client::failed(own_node(credentials, store)?, &status))
        }
        saved => {
            let mut saved = saved?.into_inner();
            saved.missing_images.extend(failures);
            Ok(saved)
        }
    }
}

/// The result of asking the nodes about an image of unknown origin.
enum Lookup {
    /// It was created on a node. `worker` is set if that is a worker, whose answer is not trusted.
    Local { worker: Option<NodeId> },
    /// It came from a registry, or its tasks will pull it.
    NotLocal,
    /// It may be local, but cannot be saved.
    Failed { reason: String },
}

/// Looks for `image` on `node`, on this manager and then on the other ready nodes. The first node that
/// has it determines its source.
async fn pin_local(
    credentials: &Credentials,
    store: &Store,
    mut image: ImageToSave,
    node: Option<NodeId>,
) -> (ImageToSave, Lookup) {
    let own = own_node(credentials, store).ok().map(|own| own.id);
    let is_candidate = |one: &&Arc<Node>| {
        [node, own].contains(&Some(one.id)) || one.status.state() == NodeState::Ready
    };
    let mut nodes = Vec::from_iter(store.nodes().filter(is_candidate));
    nodes.sort_by_key(|one| (Some(one.id) != node, Some(one.id) != own, one.raft_id.is_none()));
    for asked in nodes {
        let worker = asked.raft_id.is_none().then_some(asked.id);
        match find(credentials, asked, &image.name).await {
            // Another node's image of this name may be a different one.
            Err(status) => return (image, Lookup::Failed { reason: status.message().to_owned() }),
            Ok(Found::Nothing) => {}
            Ok(Found::Pulled) => return (image, Lookup::NotLocal),
            // A worker must not choose the image of a service that it does not run.
            Ok(Found::Local { .. }) if worker.is_some() && worker != node => {
                let reason = format!(
                    "worker {} has it but does not run its service; scale the service up, or load \
                     the image on a manager",
                    asked.spec.name
                );
                return (image, Lookup::Failed { reason });
            }
            Ok(Found::Local { digest }) => {
                let source = image.source.get_or_insert_default();
                source.reference = format!("{}@{digest}", without_digest(&image.name));
                source.set_origin(ImageOrigin::Local);
                return (image, Lookup::Local { worker });
            }
        }
    }
    let mut tasks =
        store.services().filter(|one| one.image() == image.name).flat_map(|one| &one.spec.task);
    if tasks.any(|task| task.pull() == PullPolicy::Never) {
        let reason =
            "no ready node has it, and its pull policy is \"never\"; build or load it again";
        return (image, Lookup::Failed { reason: reason.to_owned() });
    }
    (image, Lookup::NotLocal)
}

/// The image that one node has under a name.
enum Found {
    Nothing,
    /// An image from a registry.
    Pulled,
    /// An image that was built, loaded or committed.
    Local {
        digest: String,
    },
}

/// Asks `node` about the image `name`. Fails if it may have a local image whose digest is unknown.
async fn find(credentials: &Credentials, node: &Node, name: &str) -> Result<Found, Status> {
    // A node that lacks the image would query the registry to resolve it, so inspect it first.
    let inspect = |channel| async move {
        let request = InspectImageRequest { image: name.into() };
        match ImagesClient::new(channel).inspect_image(request).await {
            Err(status) if status.code() == Code::NotFound => Ok(Response::new(None)),
            found => Ok(found?.map(|found| found.image)),
        }
    };
    let call = node_client::call(credentials, node, "/shoal.v1.Images/InspectImage", inspect);
    let Some(image) = with_timeout(node, call).await? else { return Ok(Found::Nothing) };
    let was_pulled = image.digests.iter().any(|one| repository(one) == repository(name));

    let resolve = |channel| async move {
        let request = ResolveImageRequest { reference: name.into(), ..Default::default() };
        ImagesClient::new(channel).resolve_image(request).await
    };
    let call = node_client::call(credentials, node, "/shoal.v1.Images/ResolveImage", resolve);
    let found = match with_timeout(node, call).await {
        // The node has answered, but the registry requires a login or no longer has the tag.
        Err(status) if was_pulled && status.code() == Code::FailedPrecondition => {
            return Ok(Found::Pulled);
        }
        found => found?,
    };
    if found.origin() != ImageOrigin::Local {
        return Ok(Found::Pulled);
    }
    // The digest becomes part of a service's spec.
    let hex = found.digest.strip_prefix("sha256:").unwrap_or_default();
    match hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        true => Ok(Found::Local { digest: found.digest }),
        false => Err(node_client::failed(node, &Status::invalid_argument("invalid digest"))),
    }
}

async fn with_timeout<T>(
    node: &Node,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let late = |_| Status::unavailable(format!("node {} did not answer", node.spec.name));
    tokio::time::timeout(RESOLVE_TIMEOUT, call).await.map_err(late)?
}

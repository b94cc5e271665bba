//! Saves and reads the snapshots of the cluster state through this manager's own node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use shoal_core::backup::run::{RunError, contents};
use shoal_core::backup_policy;
use shoal_core::store::{Node, Store};
use shoal_proto::NodeId;
use shoal_proto::spec::image_name::{repository, without_digest, without_tag};
use shoal_proto::v1::images_client::ImagesClient;
use shoal_proto::v1::state_backups_client::StateBackupsClient;
use shoal_proto::v1::{
    BackupRun, ClusterRepositoryRequest, ImageOrigin, ImageToSave, InspectImageRequest, NodeState,
    PullPolicy, ResolveImageRequest, ResolveImageResponse, SavedState, StateChunk,
};
use shoal_rpc::client::MAX_MESSAGE;
use shoal_rpc::dial::{Channel, node_endpoint};
use tonic::{Code, Response, Status};

use crate::ca::Credentials;
use crate::keys::UnlockKey;
use crate::node_client;
use crate::state_file::{self, Backup};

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
    state_file::repository_key(&request.secrets.clone().unwrap_or_default().password)
}

/// Reads the store in the snapshot that `request` names.
pub(crate) async fn read(
    mut client: StateBackupsClient<Channel>,
    request: ClusterRepositoryRequest,
) -> Result<Store, Status> {
    let secrets = request.secrets.clone().unwrap_or_default();
    let mut file = Vec::new();
    let mut chunks = client.read_state(request).await?.into_inner();
    while let Some(chunk) = chunks.message().await? {
        file.extend(chunk.data);
    }
    let opened = shoal_spawn::blocking(move || Backup::open_saved(&file, &secrets)).await;
    let opened = opened.map_err(|error| Status::internal(error.to_string()))?;
    Ok(opened.map_err(|error| Status::failed_precondition(error.to_string()))?.store)
}

/// Fails if this manager's node reports that it cannot open the policy's repository.
pub(crate) async fn probe(credentials: &Credentials, store: &Store) -> Result<(), RunError> {
    let request = backup_policy::cluster_policy(store).and_then(|_| contents::repository(store));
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
            // `FailedPrecondition` is final. Other errors are retried.
            Err(status) if status.code() != Code::FailedPrecondition && attempts < MAX_ATTEMPTS => {
            }
            saved => return saved.map_err(|status| RunError::Save(status.message().to_owned())),
        }
        attempts += 1;
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Looks up the images of unknown origin, and sends the encrypted state to this manager's node.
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

    let mut state = store.clone();
    let key = job.repository.as_ref().map(key_of);
    let failures = add_local_images(pinned, &mut job.images, &mut state)?;

    let encode = move || StateChunk::split(&state_file::encode_with(&state, key));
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

/// Adds the images that are or may be local to `images`, and pins those of workers in `state`.
/// Returns the name of each image that cannot be saved, with the reason.
fn add_local_images(
    lookups: Vec<(ImageToSave, Lookup)>,
    images: &mut Vec<ImageToSave>,
    state: &mut Store,
) -> Result<Vec<(String, String)>, Status> {
    let mut failures = Vec::new();
    for (mut image, lookup) in lookups {
        match lookup {
            Lookup::NotLocal => continue,
            // An image without a source makes the snapshot incomplete, unless one of that name
            // precedes it.
            Lookup::Failed { reason } => {
                failures.push((image.name.clone(), reason));
                images.insert(0, image);
                continue;
            }
            Lookup::Local { worker: None } => {}
            Lookup::Local { worker: Some(worker) } => {
                let pinned = without_tag(&image.source.get_or_insert_default().reference);
                contents::pin(state, worker, &image.name, &pinned)
                    .map_err(|error| Status::failed_precondition(error.to_string()))?;
                image.name = pinned;
            }
        }
        images.push(image);
    }
    Ok(failures)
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

/// Looks for `image` on `node`, on this manager and then on the other ready nodes, and sets its source
/// if it is local.
async fn pin_local(
    credentials: &Credentials,
    store: &Store,
    mut image: ImageToSave,
    node: Option<NodeId>,
) -> (ImageToSave, Lookup) {
    let lookup = match find_local(credentials, store, &image.name, node).await {
        Err(reason) => Lookup::Failed { reason },
        Ok(None) => Lookup::NotLocal,
        Ok(Some((holder, digest))) => {
            let source = image.source.get_or_insert_default();
            source.reference = format!("{}@{digest}", without_digest(&image.name));
            source.set_origin(ImageOrigin::Local);
            Lookup::Local { worker: holder.raft_id.is_none().then_some(holder.id) }
        }
    };
    (image, lookup)
}

/// Returns the node that has the local image `name` and its digest, or `None` if the image comes from
/// a registry. `node` runs its service. Fails with the reason if neither is certain.
async fn find_local<'a>(
    credentials: &Credentials,
    store: &'a Store,
    name: &str,
    node: Option<NodeId>,
) -> Result<Option<(&'a Node, String)>, String> {
    let this_manager = own_node(credentials, store).ok().map(|manager| manager.id);
    let (nodes, absent) = nodes_to_ask(store, node, this_manager);

    let mut queries = Vec::new();
    for &asked in &nodes {
        queries.push(async move { (asked, find(credentials, asked, name).await) });
    }
    // Query the first node alone, because its answer is usually the only one that is needed.
    let later_queries = queries.split_off(queries.len().min(1));
    let later_answers = stream::iter(later_queries).buffered(MAX_CONCURRENT_RESOLVES);
    let mut answers = stream::iter(queries).buffered(1).chain(later_answers);

    // The first node that has an image from elsewhere, with its digest.
    let mut copy: Option<(&Node, String)> = None;
    let mut is_in_registry = false;
    let mut unreachable_name = absent.first().map(|down| &down.spec.name);
    while let Some((asked, found)) = answers.next().await {
        let runs_it = Some(asked.id) == node;
        match found {
            // Another node's image of this name may be a different one.
            Err(status) if copy.is_none() => return Err(status.message().to_owned()),
            Err(_) => unreachable_name = Some(&asked.spec.name),
            Ok(Found::Nothing) => {}
            Ok(Found::Pulled { is_confirmed: true, .. }) if runs_it => return Ok(None),
            Ok(Found::Pulled { digest, is_confirmed }) => {
                is_in_registry |= is_confirmed;
                copy.get_or_insert((asked, digest));
            }
            Ok(Found::Local { digest }) => {
                let (first, first_digest) = copy.unwrap_or((asked, digest.clone()));
                let holder = &first.spec.name;
                if first_digest != digest {
                    return Err(format!(
                        "nodes {holder} and {} have different images with this name; remove one of them",
                        asked.spec.name
                    ));
                }

                // A worker must not choose the image of a service that it does not run.
                let is_unrelated_worker = first.raft_id.is_none() && Some(first.id) != node;
                if !is_in_registry && is_unrelated_worker {
                    return Err(format!(
                        "worker {holder} has it but does not run its service; scale the service up, or \
                         load the image on a manager"
                    ));
                }
                return Ok((!is_in_registry).then_some((first, digest)));
            }
        }
    }

    if copy.is_none() && is_never_pulled(store, name) {
        let reason =
            "no ready node has it, and its pull policy is \"never\"; build or load it again";
        return Err(reason.to_owned());
    }

    if is_in_registry {
        return Ok(None);
    }

    // A node that did not answer may have created the image, unless a registry provides it.
    let Some(unreachable_name) = unreachable_name else { return Ok(None) };
    let Some(this_manager) = this_manager.and_then(|id| store.node(id)) else { return Ok(None) };
    match resolve(credentials, this_manager, name).await {
        Ok(found) if !found.cached => Ok(None),
        _ => Err(format!(
            "node {unreachable_name} is down and may have created it, and no registry provides \
             it without a login; start or remove that node"
        )),
    }
}

/// Returns the nodes to query for an image in order of preference, and the remaining nodes, which
/// are not ready. `running` runs the image's service, and `own` is this manager.
fn nodes_to_ask(
    store: &Store,
    running: Option<NodeId>,
    own: Option<NodeId>,
) -> (Vec<&Arc<Node>>, Vec<&Arc<Node>>) {
    let (mut nodes, absent): (Vec<_>, Vec<_>) = store.nodes().partition(|node| {
        [running, own].contains(&Some(node.id)) || node.status.state() == NodeState::Ready
    });
    nodes.sort_by_key(|node| {
        (Some(node.id) != running, Some(node.id) != own, node.raft_id.is_none())
    });
    (nodes, absent)
}

/// Returns whether a service uses the image `name` with the pull policy `never`.
fn is_never_pulled(store: &Store, name: &str) -> bool {
    store
        .services()
        .filter(|service| service.image() == name)
        .flat_map(|service| &service.spec.task)
        .any(|task| task.pull() == PullPolicy::Never)
}

/// The image that one node has under a name.
enum Found {
    Nothing,
    /// An image that the node did not create. Unless its registry has confirmed that, it may be a
    /// copy of a local image. The digest is empty if it is unknown.
    Pulled {
        digest: String,
        is_confirmed: bool,
    },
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
    let was_pulled = image.digests.iter().any(|digest| repository(digest) == repository(name));

    let found = match resolve(credentials, node, name).await {
        // The node has answered, but the registry requires a login or no longer has the tag.
        Err(status) if was_pulled && status.code() == Code::FailedPrecondition => {
            return Ok(Found::Pulled { digest: String::new(), is_confirmed: true });
        }
        found => found?,
    };

    if found.origin() != ImageOrigin::Local {
        return Ok(Found::Pulled { digest: found.digest, is_confirmed: !found.cached });
    }
    // The digest becomes part of a service's spec.
    let hex = found.digest.strip_prefix("sha256:").unwrap_or_default();
    match hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        true => Ok(Found::Local { digest: found.digest }),
        false => Err(node_client::failed(node, &Status::invalid_argument("invalid digest"))),
    }
}

async fn resolve(
    credentials: &Credentials,
    node: &Node,
    name: &str,
) -> Result<ResolveImageResponse, Status> {
    let resolve = |channel| async move {
        let request = ResolveImageRequest { reference: name.into(), ..Default::default() };
        ImagesClient::new(channel).resolve_image(request).await
    };
    let call = node_client::call(credentials, node, "/shoal.v1.Images/ResolveImage", resolve);
    with_timeout(node, call).await
}

async fn with_timeout<T>(
    node: &Node,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let timed_out = |_| Status::unavailable(format!("node {} did not answer", node.spec.name));
    tokio::time::timeout(RESOLVE_TIMEOUT, call).await.map_err(timed_out)?
}

//! The image build API.

mod dockerfile_errors;
mod on_demand;
mod ssh_forwarding;
mod uploads;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_files::writable_dirs::WritableDirs;
use shoal_image::PruneSteps;
use shoal_image::build::{self, BuildError, Context, SshAgent, SshRequest};
use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::build_context::Source;
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::build_request::Request as Part;
use shoal_proto::v1::{
    BuildCacheEntry, BuildContext, BuildProgress, BuildRequest, BuildSpec, ClientFile,
    ListBuildCacheResponse, ListStackBuildsResponse, PruneBuildCacheRequest,
    PruneBuildCacheResponse,
};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::on_demand::StreamClient;
use self::ssh_forwarding::PendingRequests;
use self::uploads::{PendingUploads, receive};
use super::{OpError, OpStream, response_stream};
use crate::build::CommandRunner;
use crate::node::Node;

/// Number of progress messages buffered before the build waits for the client.
const BACKLOG: usize = 64;
/// Cache entries used within this period are pruned only with `all`.
const CACHE_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// Operations on this node's builds and build cache.
#[derive(Clone)]
pub(crate) struct BuildOps {
    node: Node,
    commands: CommandRunner,
    stop: CancellationToken,
}

impl BuildOps {
    /// Creates the service. Canceling `stop` aborts all builds.
    pub(crate) fn new(node: Node, commands: CommandRunner, stop: CancellationToken) -> Self {
        Self { node, commands, stop }
    }
}

/// Converts a build context from the request. `peer` is the PID of the client.
fn context(
    name: &str,
    context: BuildContext,
    peer: Option<i32>,
    node: &Node,
    uploads: &PendingUploads,
    on_demand: bool,
) -> Result<Context, OpError> {
    Ok(match context.source {
        Some(Source::Directory(ClientFile { descriptor, device, inode, path })) => {
            let Some(peer) = peer else { return Err(BuildError::ContextNotLocal(path).into()) };
            let fd_path = PathBuf::from(format!("/proc/{peer}/fd/{descriptor}"));
            let written = match node.strict_mounts {
                true => node.writable_dirs.snapshot(),
                false => WritableDirs::default(),
            };
            Context::Local { path: fd_path, device, inode, name: path, written }
        }
        Some(Source::Sent(_)) => Context::Archive(uploads.archive(name)),
        Some(Source::Listed(dir)) if on_demand => Context::OnDemand(dir),
        Some(Source::Listed(dir)) => Context::Remote(uploads.directory(name, dir)),
        Some(Source::Url(url)) => Context::Url(url),
        Some(Source::Image(image)) => Context::Image(image),
        None => return Err(OpError::Invalid(format!("build context {name:?} has no source"))),
    })
}

/// Converts `spec` to the builder's request. Also returns the contexts that the client must upload.
fn builder_request(
    node: &Node,
    mut spec: BuildSpec,
    peer: Option<i32>,
    ssh_requests: &mpsc::Sender<SshRequest>,
) -> Result<(build::BuildRequest, PendingUploads), OpError> {
    let uploads = PendingUploads::default();
    let mut contexts = BTreeMap::new();
    // The main context has the empty name.
    let main = spec.context.take().map(|context| (String::new(), context));
    for (name, source) in main.into_iter().chain(std::mem::take(&mut spec.additional_contexts)) {
        let source = context(&name, source, peer, node, &uploads, spec.on_demand)?;
        contexts.insert(name, source);
    }
    let mut ssh = BTreeMap::new();
    for agent in std::mem::take(&mut spec.ssh) {
        ssh.insert(agent.id.clone(), SshAgent { id: agent.id, requests: ssh_requests.clone() });
    }
    let credentials = node.registry_auth(std::mem::take(&mut spec.registry_auths).into_values());
    Ok((build::BuildRequest { spec, contexts, credentials, ssh, client: None }, uploads))
}

/// Each method implements the `Builds` RPC of the same name, which documents its behavior.
impl BuildOps {
    pub(crate) async fn build(
        &self,
        request: OpStream<BuildRequest>,
        process: Option<i32>,
    ) -> Result<OpStream<BuildProgress>, OpError> {
        let mut parts = request;
        let first = parts.next().await.transpose()?.and_then(|first| first.request);
        let Some(Part::Spec(spec)) = first else {
            return Err(OpError::Invalid(
                "the first build message must be the build spec".to_owned(),
            ));
        };

        let name = spec.dockerfile_name.clone();
        let dockerfile = spec.dockerfile.clone();
        let (ssh_sender, mut ssh_requests) = mpsc::channel(1);
        let (mut request, uploads) = builder_request(&self.node, spec, process, &ssh_sender)?;

        let builder = self.node.builder.clone();
        let stop = self.stop.clone();
        let runner = Arc::new(self.commands.for_build(&request.spec));
        let (sender, stream) = mpsc::channel(BACKLOG);

        let produce = async move {
            let (progress, mut updates) = mpsc::channel(BACKLOG);
            if request.spec.on_demand {
                let client = StreamClient::new(progress.clone(), uploads.clone(), ssh_sender);
                request.client = Some(Arc::new(client));
            }

            let ssh = PendingRequests::default();
            let forward = async {
                loop {
                    let progress = tokio::select! {
                        progress = updates.recv() => progress,
                        Some(request) = ssh_requests.recv() => Some(ssh.register(request)),
                    };
                    let Some(progress) = progress else { break };
                    if sender.send(Ok(progress)).await.is_err() {
                        break;
                    }
                }
            };

            let work = async {
                let _receive =
                    AbortOnDropHandle::new(shoal_spawn::task(receive(parts, uploads, ssh.clone())));
                builder.build(runner, request, progress).await
            };

            let built = tokio::select! {
                (built, ()) = async { tokio::join!(work, forward) } => built,
                // The client disconnected, so cancel the build.
                () = sender.closed() => return,
                () = stop.cancelled() => Err(BuildError::Stopped),
            };

            let built = built.map_err(|error| match &dockerfile {
                Some(text) => dockerfile_errors::annotate(error, &name, text),
                None => error,
            });
            let last = built.map(|done| BuildProgress { progress: Some(Progress::Done(done)) });
            // The client may have disconnected.
            let _ = sender.send(last.map_err(OpError::from)).await;
        };

        Ok(response_stream::spawn(produce, stream))
    }

    pub(crate) async fn list_build_cache(&self) -> Result<ListBuildCacheResponse, OpError> {
        Ok(ListBuildCacheResponse { entries: cache_entries(&self.node).await? })
    }

    pub(crate) fn list_stack_builds(&self) -> ListStackBuildsResponse {
        ListStackBuildsResponse { tags: self.node.images.stack_builds() }
    }

    pub(crate) async fn prune_build_cache(
        &self,
        request: PruneBuildCacheRequest,
    ) -> Result<PruneBuildCacheResponse, OpError> {
        let PruneBuildCacheRequest { all, until, keep_bytes, kind } = request;
        let all = all || !kind.is_empty();
        // `system prune` frees all of the node's caches with this call.
        let is_unfiltered = until.is_none() && keep_bytes == 0 && kind.is_empty();
        let freed_copy_bytes = if is_unfiltered { self.node.local_copies.prune().await } else { 0 };

        let default_cutoff = || SystemTime::now().checked_sub(CACHE_RETENTION).filter(|_| !all);
        let until = until.as_ref().map(system_time).or_else(default_cutoff);
        let images = &self.node.images;
        let options = PruneSteps { until, keep_bytes };

        let pruned = match kind.as_str() {
            "" => images.prune_build_cache(options, all).await,
            "step" => images.prune_build_cache(options, false).await,
            "mount" | "source" => images.prune_build_dirs(options, kind == "source").await,
            _ => return Err(OpError::Invalid(format!("unknown kind of build cache {kind:?}"))),
        };
        let (removed, freed_bytes) = pruned.map_err(|error| OpError::Failed(error.to_string()))?;
        Ok(PruneBuildCacheResponse { removed, freed_bytes: freed_bytes + freed_copy_bytes })
    }
}

/// Lists the cached steps, cache mounts and build contexts on `node`.
pub(super) async fn cache_entries(node: &Node) -> Result<Vec<BuildCacheEntry>, OpError> {
    let list = node.images.build_cache().await;
    let (steps, dirs) = list.map_err(|error| OpError::Failed(error.to_string()))?;

    let steps = steps.into_iter().map(|step| BuildCacheEntry {
        id: step.id.short().to_owned(),
        description: step.description,
        kind: "step".to_owned(),
        size_bytes: step.size,
        created_at: Some(timestamp(step.created)),
        used_at: Some(timestamp(step.used)),
        uses: step.uses,
        in_use: step.in_use,
    });

    let dirs = dirs.into_iter().map(|dir| BuildCacheEntry {
        id: dir.id,
        description: dir.name,
        kind: if dir.is_context { "source" } else { "mount" }.to_owned(),
        size_bytes: dir.size,
        created_at: Some(timestamp(dir.created)),
        used_at: Some(timestamp(dir.used)),
        uses: 0,
        in_use: dir.in_use,
    });
    Ok(steps.chain(dirs).collect())
}

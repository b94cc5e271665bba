//! Builds the images of a commit, except those whose inputs equal the deployed revision's.
//!
//! The build cache cannot give that guarantee: a new leader has none, and rebuilding an image changes
//! its digest, which would restart its services.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::num::NonZeroUsize;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;

use prost::Message;
use sha2::Digest;
use shoal_compose::Stack;
use shoal_lock::Mutex;
use shoal_proto::StatusExt as _;
use shoal_proto::api::git_source::BuildNode;
use shoal_proto::v1::build_context::Source;
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::build_request::Request;
use shoal_proto::v1::{
    BuildContext, BuildDone, BuildRequest, BuildSpec, CachedFiles, ErrorReason,
    InspectImageRequest, SourceBuild,
};
use shoal_rpc::client::Client;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::build_log::BuildLog;
use super::build_node;
use super::build_parts::{self, Parts};
use super::context::{self, Context};
use super::tree::{Listing, Tree};
use super::{Checkout, LogSink, Promotion};
use crate::build::stack_builds::tag_for_stack;
use crate::build::{self, BuildError, BuildPolicy, ContextWriter, Job, ProgressSender};
use crate::{DeployError, DeployState};

/// Maximum number of concurrent builds of one commit. They all run on one node.
const MAX_PARALLEL: NonZeroUsize = NonZeroUsize::new(4).expect("4 is not zero");
/// Maximum total size of the file lists of one build.
const MAX_LIST_BYTES: usize = 32 << 20;
const MAX_QUEUED_REQUESTS: usize = 8;
/// The digest with which a preview refers to an image that is not built yet.
const UNKNOWN_DIGEST: &str =
    "sha256:0000000000000000000000000000000000000000000000000000000000000000";

/// The state that the builds of a commit share.
struct Builder {
    client: Client,
    tree: Arc<Tree>,
    stack: String,
    deployed: Vec<SourceBuild>,
    promotion: Option<Arc<Promotion>>,
    /// The services that have a build section, by its first tag.
    services: BTreeMap<String, Vec<String>>,
    /// See [`Checkout::build_inputs`].
    inputs: Mutex<BTreeMap<String, SourceBuild>>,
    /// Whether a predicted build has a context whose files were not exported.
    lacks_files: AtomicBool,
    log: LogSink,
}

/// Where the image of a job comes from.
enum Origin<'a> {
    /// The stack already runs it, with this digest.
    Deployed(String),
    /// The followed stack has built it, with this digest.
    Promoted(&'a Promotion, &'a str),
    Built,
}

/// A job with the files of its directory contexts, by context name.
pub(super) struct ListedJob {
    job: Job<Context>,
    files: BTreeMap<String, Arc<Listing>>,
    /// A hash of the settings and the files. Like the build cache, it ignores secrets.
    pub(super) inputs: String,
    pub(super) parts: Parts,
}

/// Builds the images of `stack`, and pins its services to them.
pub(super) async fn run(
    client: &mut Client,
    checkout: &mut Checkout,
    stack: &mut Stack,
    node: &BuildNode,
    log: &LogSink,
) -> Result<(), DeployError> {
    let jobs = plan(client, checkout, stack, BuildPolicy::Changed).await?;
    let builder = Builder::new(client, checkout, stack, log).await?;

    let mut output = BuildLog::new(Arc::clone(log));
    let start =
        |index, twins, progress| Arc::clone(&builder).build(index, twins, node.clone(), progress);
    let show = |index: usize, progress| output.add(&jobs[index].name, progress);
    let built = build::run(&jobs, build::max_parallel(stack)?.min(MAX_PARALLEL), start, show).await;

    let tags: Vec<String> = jobs.iter().map(tag).collect();
    let built = built.map_err(|error| build_status(error, &tags, checkout))?;

    build::pin(stack, &tags, &built);
    checkout.build_inputs = std::mem::take(&mut builder.inputs.lock());
    // Different builds of one tag leave it unclear which inputs the image has.
    checkout.build_inputs.retain(|tag, _| tags.iter().filter(|other| *other == tag).count() == 1);
    Ok(())
}

/// Returns the builds that [`run`] would start or promote, and runs none. Pins the services of `stack` to the
/// images that are up to date, and to [`UNKNOWN_DIGEST`] otherwise.
pub(super) async fn preview(
    client: &mut Client,
    checkout: &Checkout,
    stack: &mut Stack,
    policy: BuildPolicy,
) -> Result<Vec<BuildSpec>, DeployError> {
    let jobs = plan(client, checkout, stack, policy).await?;
    let no_log: LogSink = Arc::new(|_: &str| {});
    let builder = Builder::new(client, checkout, stack, &no_log).await?;

    let due = Arc::new(Mutex::new(Vec::new()));
    let start = |_, twins, _| Arc::clone(&builder).predict_all(twins, Arc::clone(&due));
    let predicted = build::run(&jobs, NonZeroUsize::MIN, start, |_, _| {}).await;

    let tags: Vec<String> = jobs.iter().map(tag).collect();
    build::pin(stack, &tags, &predicted.map_err(|error| build_status(error, &tags, checkout))?);
    let due = std::mem::take(&mut *due.lock());
    Ok(due)
}

/// Returns whether a build of `stack` may need the files of a context of which `checkout` has only
/// the hashes. Asks no registry.
pub(super) async fn lacks_files(client: &mut Client, checkout: &Checkout, stack: &Stack) -> bool {
    if !checkout.tree.has_recalled() {
        return false;
    }
    // Only a registry may know whether such a build runs, which changes the inputs of those after it.
    if stack.builds.iter().any(|build| build.only_missing) {
        return true;
    }

    let check = async {
        let jobs = plan(client, checkout, stack, BuildPolicy::Always).await.ok()?;
        let no_log: LogSink = Arc::new(|_: &str| {});
        let builder = Builder::new(client, checkout, stack, &no_log).await.ok()?;
        let start = |_, twins, _| Arc::clone(&builder).predict_all(twins, Arc::default());
        build::run(&jobs, NonZeroUsize::MIN, start, |_, _| {}).await.ok()?;
        Some(builder.lacks_files.load(Ordering::Relaxed))
    };
    // The deploy reports an error when it meets it again.
    let lacks_files = check.await.unwrap_or(true);
    checkout.tree.reset_limits();
    lacks_files
}

/// Returns the jobs for `stack`. A follower has one for each image, because none may keep an earlier one.
async fn plan(
    client: &mut Client,
    checkout: &Checkout,
    stack: &Stack,
    policy: BuildPolicy,
) -> Result<Vec<Job<Context>>, DeployError> {
    let policy = if checkout.promotion.is_some() { BuildPolicy::Always } else { policy };
    build::plan(client, checkout, stack, policy).await
}

fn build_status(error: BuildError<Status>, tags: &[String], checkout: &Checkout) -> Status {
    let action = if checkout.promotion.is_some() { "provide" } else { "build" };
    match error {
        BuildError::Failed { job, error } => {
            // The other lines can repeat a step's output, in which only the log masks variables.
            let cause = error.message().lines().next().unwrap_or_default();
            let is_temporary = error.reason() == ErrorReason::Temporary;
            let code = if is_temporary { tonic::Code::Unavailable } else { error.code() };
            Status::new(code, format!("cannot {action} {}: {cause}", tags[job]))
        }
        other => Status::invalid_argument(other.to_string()),
    }
}

fn tag(job: &Job<Context>) -> String {
    job.spec.tags.first().cloned().unwrap_or_default()
}

fn invalid(error: impl ToString) -> Status {
    Status::invalid_argument(error.to_string())
}

impl Builder {
    async fn new(
        client: &Client,
        checkout: &Checkout,
        stack: &Stack,
        log: &LogSink,
    ) -> Result<Arc<Self>, Status> {
        let state = DeployState::fetch(client.clone(), stack.spec.name.clone()).await?;
        // Only a Git source can record a commit. Any other deployer could claim false inputs.
        let deployed = state.stack.source.filter(|source| source.commit.is_some());
        let mut services = BTreeMap::<String, Vec<String>>::new();
        for build in &stack.builds {
            let tag = build.spec.tags.first().cloned().unwrap_or_default();
            services.entry(tag).or_default().push(build.name.clone());
        }

        Ok(Arc::new(Self {
            client: client.clone(),
            stack: stack.spec.name.clone(),
            promotion: checkout.promotion.clone(),
            services,
            tree: Arc::clone(&checkout.tree),
            deployed: deployed.map(|source| source.builds).unwrap_or_default(),
            inputs: Mutex::default(),
            lacks_files: AtomicBool::default(),
            log: Arc::clone(log),
        }))
    }

    async fn list(&self, job: Job<Context>) -> Result<ListedJob, Status> {
        let tree = Arc::clone(&self.tree);
        let listed = spawn_blocking(move || ListedJob::new(&tree, job)).await;
        listed.map_err(invalid)?.map_err(invalid)
    }

    async fn predict_all(
        self: Arc<Self>,
        twins: Vec<Job<Context>>,
        due: Arc<Mutex<Vec<BuildSpec>>>,
    ) -> Result<Vec<BuildDone>, Status> {
        let mut results = Vec::new();
        for job in twins {
            results.push(self.predict(job, &due).await?);
        }
        Ok(results)
    }

    /// Returns the deployed image of `job` if it is up to date. Otherwise, adds the build to `due`.
    async fn predict(
        &self,
        job: Job<Context>,
        due: &Mutex<Vec<BuildSpec>>,
    ) -> Result<BuildDone, Status> {
        let tag = tag(&job);
        let listed = self.list(job).await?;
        let digest = match self.origin(&tag, &listed).await? {
            Origin::Deployed(digest) => return Ok(BuildDone { digest, ..BuildDone::default() }),
            Origin::Promoted(_, digest) => digest,
            Origin::Built => {
                self.lacks_files.fetch_or(listed.lacks_files(), Ordering::Relaxed);
                UNKNOWN_DIGEST
            }
        };

        due.lock().push(BuildSpec {
            dockerfile: None,
            ignore: None,
            args: BTreeMap::new(),
            secrets: Vec::new(),
            ..listed.job.spec
        });
        Ok(BuildDone { digest: digest.to_owned(), ..BuildDone::default() })
    }

    /// Provides the image of each of `twins`. Those that lack an image share one build.
    async fn build(
        self: Arc<Self>,
        index: usize,
        twins: Vec<Job<Context>>,
        node: BuildNode,
        progress: ProgressSender,
    ) -> Result<Vec<BuildDone>, Status> {
        let mut results = Vec::new();
        let mut shared: Option<ListedJob> = None;
        let mut tags = Vec::new();
        for job in twins {
            let tag = tag(&job);
            let listed = self.list(job).await?;
            let reused = self.reuse(&tag, &listed).await?;
            if reused.is_none() {
                tags.push(tag);
                match &mut shared {
                    Some(first) => first.job.add_names(&listed.job.spec),
                    None => shared = Some(listed),
                }
            }
            results.push(reused);
        }

        let built = match shared {
            Some(listed) => self.build_on(&node, index, listed, &tags, progress).await?,
            None => BuildDone::default(),
        };
        Ok(results.into_iter().map(|reused| reused.unwrap_or_else(|| built.clone())).collect())
    }

    /// Records the inputs of the image `tag`, and returns the image if it needs no build.
    async fn reuse(&self, tag: &str, listed: &ListedJob) -> Result<Option<BuildDone>, Status> {
        let (inputs, parts) = (listed.inputs.clone(), listed.parts.clone());
        let build = SourceBuild { inputs, parts, ..Default::default() };
        self.inputs.lock().insert(tag.to_owned(), build);

        let digest = match self.origin(tag, listed).await? {
            Origin::Deployed(digest) => {
                (self.log)(&format!("Image {tag} is up to date"));
                digest
            }
            Origin::Promoted(promotion, digest) => {
                (self.log)(&format!("Taking {tag} from {}: {digest}", promotion.release.stack));
                promotion.adopt(tag, digest).await?;
                tag_for_stack(&self.client, &self.stack, tag, digest).await?;
                digest.to_owned()
            }
            Origin::Built if listed.lacks_files() => {
                // The next attempt then exports the files.
                self.tree.forget_recalled();
                return Err(Status::unavailable("its deployed image has just been removed"));
            }
            Origin::Built => return Ok(None),
        };
        Ok(Some(BuildDone { digest, ..BuildDone::default() }))
    }

    /// Builds on `node` the image that services use under `tags`.
    async fn build_on(
        &self,
        node: &BuildNode,
        index: usize,
        mut listed: ListedJob,
        tags: &[String],
        progress: ProgressSender,
    ) -> Result<BuildDone, Status> {
        let (client, location) = build_node::connect(&self.client, node)?;
        (self.log)(&format!("Building {}{location}", tags.join(", ")));
        let platforms = listed.job.spec.platforms.clone();
        let bases = build::PeerBases::pin(&self.client, &client, &mut listed.job).await;
        bases.notes.iter().for_each(|note| (self.log)(note));

        let built = self.upload_and_follow(client, index, listed, progress).await;
        let done = built.map_err(|error| bases.explain(error))?;
        for tag in tags {
            build_node::collect(&self.client, node, tag, platforms.clone(), &done).await?;
        }
        Ok(done)
    }

    /// Sends a job to the builder behind `client`, and passes on its progress until it ends.
    async fn upload_and_follow(
        &self,
        client: Client,
        index: usize,
        listed: ListedJob,
        progress: ProgressSender,
    ) -> Result<BuildDone, Status> {
        let (request_sender, request_receiver) = mpsc::channel(MAX_QUEUED_REQUESTS);
        // Each file list has one response. A compromised build node can send more, which are dropped.
        let (cached_sender, cached_receiver) = std::sync::mpsc::sync_channel(1);

        // The upload gets a clone, because the stream must stay open until the build has finished.
        let sender = request_sender.clone();
        let tree = Arc::clone(&self.tree);
        // This future completes only if the upload fails.
        let upload = async {
            match spawn_blocking(move || listed.send(&tree, &sender, &cached_receiver)).await {
                Ok(Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => invalid(error),
                // The builder reports why it has closed the stream.
                _ => std::future::pending().await,
            }
        };

        let mut builds = client.builds;
        let follow = async move {
            let mut updates =
                builds.build(ReceiverStream::new(request_receiver)).await?.into_inner();
            while let Some(update) = updates.message().await? {
                match update.progress {
                    Some(Progress::Done(done)) => return Ok(done),
                    Some(Progress::CachedFiles(files)) => drop(cached_sender.try_send(files)),
                    Some(other) => drop(progress.send((index, other)).await),
                    None => {}
                }
            }
            Err(Status::unavailable("the build ended without a result"))
        };

        tokio::select! {
            error = upload => Err(error),
            built = follow => built,
        }
    }

    /// Decides where the image of a job comes from.
    async fn origin(&self, tag: &str, listed: &ListedJob) -> Result<Origin<'_>, Status> {
        let services = self.services.get(tag).map_or(&[][..], Vec::as_slice);
        if let Some(promotion) = &self.promotion
            && let Some(digest) = promotion.select(&self.stack, services, &listed.parts)?
        {
            let is_deployed =
                |old: &SourceBuild| old.digest == digest && old.inputs == listed.inputs;
            return Ok(match self.deployed.iter().any(is_deployed) {
                true => Origin::Deployed(digest.to_owned()),
                false => Origin::Promoted(promotion, digest),
            });
        }
        Ok(self.deployed_image(tag, listed).await.map_or(Origin::Built, Origin::Deployed))
    }

    /// Returns the digest of the deployed image with the same inputs, unless it has been lost.
    async fn deployed_image(&self, tag: &str, listed: &ListedJob) -> Option<String> {
        let Job { spec, contexts, .. } = &listed.job;
        let is_remote = contexts.values().any(|context| matches!(context, Context::Url(_)));
        if is_remote || spec.pull || spec.no_cache || !spec.no_cache_filter.is_empty() {
            return None;
        }
        let old = self.deployed.iter().find(|old| old.inputs == listed.inputs)?;
        let request = InspectImageRequest { image: format!("{tag}@{}", old.digest) };
        let found = self.client.images.clone().inspect_image(request).await;
        found.is_ok().then(|| old.digest.clone())
    }
}

impl ListedJob {
    pub(super) fn new(tree: &Tree, mut job: Job<Context>) -> io::Result<Self> {
        context::check_fetched(tree, &job)?;
        // The number differs in each sync, and applies only to contexts that are read in place.
        job.spec.batch = 0;

        let mut files = BTreeMap::new();
        let mut hasher = None;
        let mut list_bytes = 0;
        let tag = tag(&job);
        for (name, context) in &job.contexts {
            let source = match context {
                Context::Url(url) => Source::Url(url.clone()),
                Context::Image(image) => Source::Image(image.clone()),
                Context::Dir { path, ignore } => {
                    let recalled = context::recall(tree, name, path, ignore);
                    let listing = recalled.map_or_else(|| tree.list(path, ignore), Ok)?;
                    hasher = Some(listing.add_to(hasher));
                    list_bytes += listing.bytes;
                    files.insert(name.clone(), listing);
                    let repository = shoal_proto::spec::image_name::repository(&tag);
                    Source::Listed(format!("{repository}:{}", path.display()))
                }
            };

            if list_bytes > MAX_LIST_BYTES {
                return Err(io::Error::other("the build contexts have too many files"));
            }
            let context = BuildContext { source: Some(source) };
            match name.as_str() {
                // The main context has an empty name.
                "" => job.spec.context = Some(context),
                _ => drop(job.spec.additional_contexts.insert(name.clone(), context)),
            }
        }

        let settings = BuildSpec { secrets: Vec::new(), stack: String::new(), ..job.spec.clone() };
        let hasher = hasher.unwrap_or_default().chain_update(settings.encode_to_vec());
        let parts = build_parts::hash(&job, &files);
        Ok(Self { job, files, inputs: hex::encode(hasher.finalize()), parts })
    }

    fn lacks_files(&self) -> bool {
        self.files.values().any(|listing| listing.is_recalled)
    }

    /// Sends the spec, and then each directory's list and the files that the builder lacks.
    fn send(
        self,
        tree: &Tree,
        requests: &mpsc::Sender<BuildRequest>,
        responses: &Receiver<CachedFiles>,
    ) -> io::Result<()> {
        // The flag is not among the inputs, whose hash must equal the stored hash.
        let spec = BuildSpec { for_deploy: true, ..self.job.spec };
        let spec = BuildRequest { request: Some(Request::Spec(spec)) };
        requests.blocking_send(spec).map_err(|_| io::ErrorKind::BrokenPipe)?;
        for (name, listing) in &self.files {
            let files = &listing.files;
            let Some(Context::Dir { path, .. }) = self.job.contexts.get(name) else { continue };
            let mut writer = ContextWriter::new(name, requests);
            writer.list(files)?;
            let cached = responses.recv().map_err(|_| io::ErrorKind::BrokenPipe)?;

            let missing =
                files.iter().enumerate().filter(|(index, _)| !build::is_cached(&cached, *index));
            let missing: BTreeSet<&[u8]> = missing.map(|(_, file)| file.path.as_slice()).collect();
            let mut entries =
                tree.walk(path).filter(|(name, _)| missing.contains(name.as_os_str().as_bytes()));
            tree.pack(&mut entries, tree.mtime, &mut writer)?;
            writer.finish()?;
        }
        Ok(())
    }
}

//! Executes a Dockerfile for one platform. All required stages start concurrently and wait for
//! their dependencies. Parallelism is limited by the number of CPU cores.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

use serde_json::{Map, Value};
use shoal_dockerfile::{
    Dockerfile, Instruction, Kind, Origin, Plan, RunConfig, SourceLocation, StageState,
};
use shoal_lock::Mutex;
use shoal_proto::panic_scope::catch_future;
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::BuildSpec;
use tokio::sync::{OnceCell, Semaphore, SemaphorePermit, mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};

use super::stage::StageBuilder;
use super::stage_rootfs::{LayerCache, StageRootfs};
use crate::build::SharedState;
use crate::build::cache::remote::{CacheRecords, ImportedCache};
use crate::build::cache::step_dedup::BuildInflightSteps;
use crate::build::error::{BuildError, at};
use crate::build::progress::Reporter;
use crate::build::run::Runner;
use crate::build::source::context::OpenContext;
use crate::build::source::on_demand::OnDemand;
use crate::concurrency::cancel::CancelToken;
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::manifest;
use crate::oci::reference::Reference;
use crate::registry::{RegistryCredentials, SsrfGuard};
use crate::store::assemble::base_config;
use crate::store::{ImageStore, Inner};

/// The name of the empty base image.
const SCRATCH: &str = "scratch";

/// The state shared by all steps of a build.
pub(in crate::build) struct Solver {
    pub(in crate::build) store: Arc<Inner>,
    pub(in crate::build) runner: Arc<dyn Runner>,
    pub(in crate::build) spec: Arc<BuildSpec>,
    pub(in crate::build) file: Arc<Dockerfile>,
    pub(in crate::build) plan: Plan,
    /// The target platform.
    pub(in crate::build) platform: Platform,
    /// Build contexts by name. The main context has the empty name.
    pub(in crate::build) contexts: Arc<BTreeMap<String, OpenContext>>,
    /// Named contexts that refer to images.
    pub(in crate::build) images: Arc<BTreeMap<String, String>>,
    pub(in crate::build) credentials: RegistryCredentials,
    /// The SSRF policy for URLs in the Dockerfile.
    pub(in crate::build) ssrf_guard: SsrfGuard,
    /// The client's SSH agents by ID.
    pub(in crate::build) ssh: Arc<BTreeMap<String, crate::build::SshAgent>>,
    pub(in crate::build) on_demand: Arc<OnDemand>,
    pub(in crate::build) report: Reporter,
    pub(in crate::build) stop: CancelToken,
    /// Limits the number of steps that execute concurrently.
    pub(in crate::build) work_permits: Arc<Semaphore>,
    /// Limits concurrent layer hashing. A sparse file is copied instantly but can take minutes to
    /// hash.
    pub(in crate::build) hashing: Arc<Semaphore>,
    /// Limits the number of started steps, which hold descriptors and memory. To avoid deadlock, a
    /// holder never waits for a stage.
    pub(in crate::build) start_permits: Semaphore,
    /// The layers of the images that the build uses.
    pub(in crate::build) layers: Arc<LayerCache>,
    /// Limits concurrent fetches. Each can block a thread for as long as the server stalls, or hold
    /// image metadata in memory.
    pub(in crate::build) fetches: Semaphore,
    /// The result of each stage by index, set when the stage completes.
    pub(in crate::build) stages: Vec<watch::Sender<Option<Arc<Stage>>>>,
    /// Requests stages that are not in the plan, by index.
    pub(in crate::build) stage_requests: mpsc::UnboundedSender<usize>,
    pub(in crate::build) inflight: Arc<BuildInflightSteps>,
    pub(in crate::build) shared: Arc<SharedState>,
    /// Background tasks that write step results to the cache.
    pub(in crate::build) cache_writes: Arc<Mutex<Vec<JoinHandle<()>>>>,
    /// The cache mounts that the build has used, by name.
    pub(in crate::build) cache_mounts: Arc<Mutex<BTreeMap<String, Arc<OnceCell<()>>>>>,
    /// All step results, for cache export.
    pub(in crate::build) cache_records: CacheRecords,
    /// Results imported with `--cache-from`.
    pub(in crate::build) imported: Arc<ImportedCache>,
    /// Closed when the build finishes or is cancelled.
    pub(in crate::build) alive: watch::Receiver<()>,
    pub(in crate::build) now: SystemTime,
}

/// A completed stage.
pub(in crate::build) struct Stage {
    pub(in crate::build) state: StageState,
    pub(in crate::build) files: StageRootfs,
    /// The platform fields of the image config.
    pub(in crate::build) document: Map<String, Value>,
    pub(in crate::build) history: Vec<HistoryEntry>,
    pub(in crate::build) platform: Platform,
}

/// An entry of an image's history.
#[derive(Clone)]
pub(in crate::build) enum HistoryEntry {
    /// An entry inherited from the base image.
    Base(Value),
    Built {
        created_by: String,
        created: Option<SystemTime>,
        has_layer: bool,
    },
}

impl HistoryEntry {
    /// Returns the approximate memory used by the entry, in bytes.
    pub(in crate::build) fn size(&self) -> usize {
        let text = match self {
            Self::Base(entry) => shoal_dockerfile::json_bytes(entry),
            Self::Built { created_by, .. } => created_by.len(),
        };
        size_of::<Self>() + text
    }
}

/// The base image of a stage.
pub(in crate::build) struct Base {
    pub(in crate::build) config: RunConfig,
    pub(in crate::build) document: Map<String, Value>,
    pub(in crate::build) files: StageRootfs,
    pub(in crate::build) history: Vec<HistoryEntry>,
}

impl Solver {
    /// Builds the target stage. `requested` receives the stages requested through
    /// [`Self::stage_requests`]. Dropping the future cancels all stages.
    pub(in crate::build) async fn solve(
        self: &Arc<Self>,
        mut requested: mpsc::UnboundedReceiver<usize>,
    ) -> Result<Arc<Stage>, BuildError> {
        let _cancel_on_drop = self.stop.drop_guard();
        let mut work = JoinSet::new();
        for &number in &self.plan.order {
            work.spawn(catch_future(Arc::clone(self).build_stage(number)));
        }

        for (name, platform) in self.referenced_images() {
            let solver = Arc::clone(self);
            // This is only a prefetch. The step that needs the image reports any error.
            work.spawn(catch_future(async move {
                let _ = solver.load_image(&name, &platform, |_| {}).await;
                Ok(())
            }));
        }

        let on_demand = Arc::clone(&self.on_demand);
        work.spawn(catch_future(async move {
            on_demand.prefetch().await;
            Ok(())
        }));

        let mut started: BTreeSet<usize> = self.plan.order.iter().copied().collect();
        loop {
            let done = tokio::select! {
                biased;
                Some(number) = requested.recv() => {
                    if started.insert(number) {
                        work.spawn(catch_future(Arc::clone(self).build_stage(number)));
                    }
                    continue;
                }
                done = work.join_next() => done,
            };

            match done {
                None => break,
                Some(Ok(Ok(result))) => result?,
                Some(Ok(Err(panicked))) => return Err(BuildError::Panicked(panicked)),
                Some(Err(_)) => return Err(BuildError::Stopped),
            }
        }

        let target = self.stages[self.plan.target].borrow().clone();
        target.ok_or(BuildError::Stopped)
    }

    /// Returns the cell that the first step to use the cache mount `name` initializes.
    pub(in crate::build) fn cache_mount_first_use(&self, name: &str) -> Arc<OnceCell<()>> {
        let mut used = self.cache_mounts.lock();
        Arc::clone(used.entry(name.to_owned()).or_default())
    }

    /// Waits for pending cache writes so that the next build can use them.
    pub(in crate::build) async fn flush_cache_writes(&self) {
        let writes = std::mem::take(&mut *self.cache_writes.lock());
        for write in writes {
            // The task logs its own errors.
            let _ = write.await;
        }
    }

    /// Returns the images referenced by `--from` and mounts, so that they can be prefetched.
    fn referenced_images(&self) -> Vec<(String, Platform)> {
        let mut images = Vec::new();
        for &number in &self.plan.order {
            for instruction in &self.file.stages[number].instructions {
                for from in referenced_sources(instruction) {
                    if let Ok(Origin::Image(name)) =
                        self.plan.origin(number, from, &instruction.location)
                    {
                        images.push((name, self.platform.clone()));
                    }
                }
            }
        }
        images.sort();
        images.dedup();
        images
    }

    async fn build_stage(self: Arc<Self>, number: usize) -> Result<(), BuildError> {
        let stage = StageBuilder::begin(&self, number).await?.finish().await?;
        self.stages[number].send_replace(Some(Arc::new(stage)));
        Ok(())
    }

    /// Waits for a stage to complete and returns it.
    pub(in crate::build) async fn wait_for_stage(
        &self,
        number: usize,
    ) -> Result<Arc<Stage>, BuildError> {
        // An ONBUILD trigger of a base image can require a stage that is not in the plan.
        if !self.plan.order.contains(&number) {
            let _ = self.stage_requests.send(number);
        }
        let mut stage = self.stages[number].subscribe();
        let stage = stage.wait_for(Option::is_some).await.map_err(|_| BuildError::Stopped)?;
        stage.clone().ok_or(BuildError::Stopped)
    }

    /// Waits for the stages that `instruction` depends on, then for a permit to start. Thousands of
    /// steps can be waiting, so they must not acquire resources earlier.
    pub(in crate::build) async fn admit(
        &self,
        stage: usize,
        instruction: &Instruction,
    ) -> Result<SemaphorePermit<'_>, BuildError> {
        for from in referenced_sources(instruction) {
            // The step itself reports invalid references.
            if let Ok(Origin::Stage(number)) = self.plan.origin(stage, from, &instruction.location)
            {
                self.wait_for_stage(number).await?;
            }
        }
        self.start_permits.acquire().await.map_err(|_| BuildError::Stopped)
    }

    /// Loads a base image, pulling it if necessary. Also accepts `scratch`, which a named context
    /// may refer to.
    pub(in crate::build) async fn load_image(
        &self,
        name: &str,
        platform: &Platform,
        progress: impl FnMut(crate::progress::PullEvent) + Send,
    ) -> Result<Base, ImageError> {
        if name == SCRATCH {
            return Ok(Base {
                config: RunConfig::new(),
                document: base_config(platform),
                files: StageRootfs::default(),
                history: Vec::new(),
            });
        }

        let repository = shoal_proto::spec::image_name::repository(name);
        if self.spec.denied_images.contains(&repository) {
            let user = self.credentials.reader.iter().map(|reader| reader.user.as_str()).collect();
            return Err(ImageError::OtherStack { image: name.to_owned(), grant: repository, user });
        }

        let store = &self.store;
        let _permit = self.fetches.acquire().await;
        let images = ImageStore { inner: Arc::clone(store) };
        let id = match self.local_image(&images.name_in_stack(&self.spec.stack, name), platform) {
            (Some(id), Some(local_platform)) if platform.rank(&local_platform).is_some() => id,
            (_, local_platform) => {
                self.pull_image(name, platform, local_platform, progress).await?
            }
        };

        images.authorize(&id, name, &self.credentials).await?;
        let layers = Arc::clone(&self.layers);
        store.blocking(name, move |store| load_base(store, &id, &layers)).await
    }

    /// Returns the ID and the platform of the local image `name`, unless the build must pull it.
    fn local_image(&self, name: &str, platform: &Platform) -> (Option<Digest>, Option<Platform>) {
        let store = &self.store;
        // A bare digest names a local image, such as the result of another bake target.
        let digest = name.parse::<Digest>().ok();
        let must_pull = self.spec.pull && digest.is_none();
        let local_id = if must_pull { None } else { store.catalog.current().find_exact(name) };

        let variant = || match &digest {
            Some(index) => store.catalog.current().variant_in_index(index, platform),
            None => store.catalog.current().variant(&name.parse().ok()?, platform),
        };
        let local_id = local_id.map(|id| variant().unwrap_or(id));

        let platform_of = |id| Some(store.catalog.current().images.get(id)?.platform.clone());
        let local_platform = local_id.as_ref().and_then(platform_of);
        (local_id, local_platform)
    }

    /// Pulls an image for `platform` and returns its ID. `local_platform` is the platform of the
    /// local image with that name, if there is one.
    async fn pull_image(
        &self,
        name: &str,
        platform: &Platform,
        local_platform: Option<Platform>,
        progress: impl FnMut(crate::progress::PullEvent) + Send,
    ) -> Result<Digest, ImageError> {
        let store = &self.store;
        let reference: Reference = name.parse()?;
        let images = ImageStore { inner: Arc::clone(store) };
        let was_pulled = store.catalog.current().pulled(&reference).is_some();

        // Pull by digest so that the tag is neither moved to another platform's image nor
        // taken from a locally built image.
        let is_other_platform =
            local_platform.is_some() || Platform::host().rank(platform).is_none();
        let is_local_build =
            !was_pulled && store.catalog.current().by_reference(&reference).is_some();
        let must_keep_tag = is_other_platform || is_local_build;

        let credentials = self.credentials.clone();
        let credentials = self.on_demand.credentials(credentials, reference.registry()).await;
        let pull = async {
            let needs_digest = must_keep_tag && reference.digest().is_none();
            let reference = if !needs_digest {
                reference.clone()
            } else if was_pulled {
                reference.with_digest(images.pin(&reference, &credentials).await?.digest)
            } else {
                reference.with_digest(images.resolve_remote(&reference, &credentials).await?)
            };
            images.pull(&reference, platform, &credentials, progress).await
        };
        let pulled = pull.await;

        let add_platform_hint = |source| match local_platform {
            Some(local_platform) => ImageError::OtherPlatform {
                image: name.to_owned(),
                own: local_platform.to_string(),
                wanted: platform.to_string(),
                source: Box::new(source),
            },
            None => source,
        };
        Ok(pulled.map_err(add_platform_hint)?.id)
    }

    /// Resolves a `--from` or mount `from=` value to its files, of which the step reads `paths`.
    pub(in crate::build) async fn resolve_from(
        &self,
        stage: usize,
        from: &str,
        paths: &[String],
        location: &SourceLocation,
    ) -> Result<FileSource, BuildError> {
        match self.plan.origin(stage, from, location)? {
            Origin::Stage(number) => {
                Ok(FileSource::Files(self.wait_for_stage(number).await?.files.clone()))
            }
            Origin::Scratch => Ok(FileSource::Files(StageRootfs::default())),
            Origin::Context(name) => self.context(&name, paths, location).await,
            Origin::Image(name) => {
                let image = self.load_image(&name, &self.platform, |_| {}).await;
                let image = image.map_err(|error| {
                    BuildError::of_pull(location, &name, &error, self.plan.similar_stage(&name))
                })?;
                Ok(FileSource::Files(image.files))
            }
        }
    }

    /// Returns the build context called `name`. Files other than `paths` may be missing.
    pub(in crate::build) async fn context(
        &self,
        name: &str,
        paths: &[String],
        location: &SourceLocation,
    ) -> Result<FileSource, BuildError> {
        if let Some(image) = self.images.get(name) {
            let base = self.load_image(image, &self.platform, |_| {}).await;
            let base = base.map_err(|error| BuildError::of_pull(location, image, &error, None))?;
            return Ok(FileSource::Files(base.files));
        }
        let context = self.contexts.get(name).cloned();
        let context =
            context.ok_or_else(|| at(location)(format!("unknown build context {name:?}")))?;
        if let Some(errors) = context.ignore_errors {
            return Err(errors.into());
        }
        // Every pending step contains this future, so keep it small.
        let synced = Box::pin(self.on_demand.context(name, paths, location.line())).await;
        // `None` means that the context is not synced on demand.
        let Some(mut synced) = synced.transpose()? else { return Ok(FileSource::Context(context)) };
        synced.ignore = context.ignore;
        Ok(FileSource::Context(synced))
    }
}

/// Returns the stages, images and contexts that `instruction` reads from.
fn referenced_sources(instruction: &Instruction) -> Vec<&String> {
    match &instruction.kind {
        Kind::Copy(copy) => copy.from.iter().collect(),
        Kind::Run(run) => run.mounts.iter().filter_map(|mount| mount.from.as_ref()).collect(),
        _ => Vec::new(),
    }
}

/// Files to copy from, or to mount.
pub(in crate::build) enum FileSource {
    Files(StageRootfs),
    Context(OpenContext),
}

/// Loads a locally stored image as a stage base.
fn load_base(
    store: &Arc<Inner>,
    id: &Digest,
    layer_cache: &LayerCache,
) -> Result<Base, ImageError> {
    let bytes = store.content.read_blob(id)?;
    let broken =
        |source| ImageError::Manifest { image: id.to_string(), what: "configuration", source };
    let (_, layers) = manifest::read_config(&bytes).map_err(broken)?;
    let json = crate::oci::config_json::read(&bytes)
        .map_err(|error| broken(crate::oci::manifest::ManifestError::Json(error.to_string())))?;
    let files = layer_cache.files(store, &layers);
    let files = files.ok_or_else(|| ImageError::ContentMissing { content: id.clone() })?;
    store.content.mark_used(id);

    let Value::Object(mut document) = json else {
        return Err(ImageError::ContentMissing { content: id.clone() });
    };
    let config = match document.remove("config") {
        Some(Value::Object(config)) => config,
        _ => RunConfig::new(),
    };
    let history = match document.remove("history") {
        Some(Value::Array(history)) => history,
        _ => Vec::new(),
    };

    let created = document.get("created").cloned();
    document.retain(|name, _| {
        matches!(name.as_str(), "os" | "architecture" | "variant" | "os.version" | "os.features")
    });
    Ok(Base { config, document, files, history: align_history(history, created, layers.len()) })
}

/// Pads or replaces the history so that it matches the number of layers. Some tools omit it.
fn align_history(history: Vec<Value>, created: Option<Value>, layers: usize) -> Vec<HistoryEntry> {
    let has_layer =
        |entry: &&Value| entry.get("empty_layer").and_then(Value::as_bool) != Some(true);
    let described = history.iter().filter(has_layer).count();
    // A history that describes too many layers is discarded.
    let (mut history, missing) =
        if described > layers { (Vec::new(), layers) } else { (history, layers - described) };
    for _ in 0..missing {
        let mut entry = Map::new();
        entry.extend(created.clone().map(|created| ("created".to_owned(), created)));
        history.push(entry.into());
    }
    history.into_iter().map(HistoryEntry::Base).collect()
}

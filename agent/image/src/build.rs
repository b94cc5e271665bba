//! Builds images from Dockerfiles, with the same results as `docker build` and little overhead.
//!
//! [`shoal_dockerfile`] parses and plans. This module executes the plan directly on the store's
//! layers:
//!
//! - `source` provides the build contexts: directories, URLs and Git repositories.
//! - `solve` runs the required stages concurrently.
//! - `copy` executes COPY and ADD without mounting anything.
//! - `run` executes RUN through a [`Runner`] and turns the upper directory into a layer.
//! - `cache` deduplicates identical steps, and imports and exports the build cache.
//! - `output` exports images and archives.
//!
//! Invariants: a cache key covers the inputs of its step and all earlier steps of the stage.
//! Secrets never appear in keys, layers or messages, so stacks do not share the steps that use them.
//! Dropping a build cancels it and leaves only
//! the results of completed steps.

mod cache;
mod copy;
mod error;
mod merged_layers;
mod output;
mod progress;
mod run;
mod solve;
mod source;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::{Either, try_join_all};
use shoal_dockerfile::{Dockerfile, Origin, PlanOptions, RunConfig};
use shoal_proto::spec::platform::{Platform, PlatformError};
use shoal_proto::v1::build_output::Kind;
use shoal_proto::v1::{BuildDone, BuildProgress, BuildSpec, BuildWarning, StackBuilds};
use tokio::sync::{Semaphore, mpsc, watch};

pub use copy::memory_pool::CopyMemoryPool;
pub use error::BuildError;
pub use run::{
    Command, CommandError, CommandMount, MountSource, NetworkMode, Output, Runner, Running,
    SshAgent, SshRequest,
};
pub use source::context::Context;
pub use source::context_sync::RemoteContext;
pub use source::git::GitMemoryLimit;
pub use source::git_proxy::GitProxy;
pub use source::on_demand::{BuildClient, ClientResponse};

use crate::concurrency::blocking::run_blocking;
use crate::concurrency::cancel::CancelToken;
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::owners::Owners;
use crate::oci::reference::Reference;
use crate::registry::{RegistryCredentials, SsrfGuard};
use crate::store::{CachedDir, CachedStep, ImageStore, Inner, PruneSteps};
use cache::remote;
use cache::step_dedup::InflightSteps;
use copy::hash_cache::HashCache;
use output::BuiltImage;
use progress::Reporter;
use solve::solver::Solver;
use solve::{builtin_args, solver};
use source::context::OpenContext;
use source::on_demand::OnDemand;
use source::{context, git_workdir};

/// The name of the main build context.
const MAIN_CONTEXT: &str = "";
/// Default Dockerfile names, in lookup order.
const DEFAULT_DOCKERFILE_NAMES: [&str; 3] = ["Dockerfile", "dockerfile", "Containerfile"];
/// Idle time after which cache mounts and synced contexts are removed.
const MAX_CACHE_IDLE_TIME: Duration = Duration::from_secs(30 * 24 * 3600);

/// Maximum number of concurrent pulls, downloads and clones per build.
const MAX_CONCURRENT_FETCHES: usize = 8;
/// Maximum bytes of base image configs to load for lint checks.
const MAX_LINT_CONFIG_BYTES: usize = 4 << 20;

/// The inputs of a build.
pub struct BuildRequest {
    /// The build options. Contexts are passed separately in `contexts`.
    pub spec: BuildSpec,
    /// Build contexts by name. The main context has the empty name.
    pub contexts: BTreeMap<String, Context>,
    /// Registry credentials.
    pub credentials: RegistryCredentials,
    /// The client's SSH agents by ID.
    pub ssh: BTreeMap<String, SshAgent>,
    /// The source of further inputs, if the client provides them on demand.
    pub client: Option<Arc<dyn BuildClient>>,
}

/// Builds images into an [`ImageStore`]. Clones share their state.
#[derive(Clone)]
pub struct Builder {
    store: ImageStore,
    shared: Arc<SharedState>,
}

/// In-memory state shared by all builds of a [`Builder`].
#[derive(Default)]
struct SharedState {
    /// Cached hashes of the files that builds have read.
    hashes: HashCache,
    /// Build steps in progress, so that identical steps run only once.
    inflight_steps: InflightSteps,
}

impl Builder {
    /// Creates the builder for `store`. Call this once per store: it removes the Git checkouts and
    /// processes that interrupted builds have left behind.
    ///
    /// # Errors
    ///
    /// Fails if the cleanup is interrupted.
    pub async fn new(store: ImageStore) -> Result<Self, ImageError> {
        let cleanup = store.blocking("the cleanup of Git checkouts", |store| {
            git_workdir::clear_all(&store.content.git_workdirs());
            Ok(())
        });
        cleanup.await?;
        Ok(Self { store, shared: Arc::default() })
    }

    /// Builds an image and sends updates to `progress`. Dropping the future cancels the build
    /// immediately.
    ///
    /// # Errors
    ///
    /// Fails if the Dockerfile is invalid, a step fails, an input cannot be fetched or the result
    /// cannot be stored.
    pub async fn build(
        &self,
        runner: Arc<dyn Runner>,
        request: BuildRequest,
        progress: mpsc::Sender<BuildProgress>,
    ) -> Result<BuildDone, BuildError> {
        let BuildRequest { spec, contexts, credentials, ssh, client } = request;
        let mut credentials = credentials.for_reader(spec.reader.clone());
        let mut spec = Arc::new(spec);
        let report = Reporter::new(progress);
        let names = parse_tags(&spec)?;
        let remote_cache = remote::RemoteCache::read(&spec)?;
        if let Err(error) = make_room(&self.store, &spec).await {
            tracing::debug!(%error, "cannot free disk space before the build");
        }
        let on_demand = OnDemand::new(client, &contexts, &spec.secrets, &self.store.inner, &report);

        let isolation_source = Arc::clone(&runner);
        let ssrf_guard = SsrfGuard::for_untrusted(Arc::new(move |address| {
            isolation_source.is_isolated(address)
        }));
        let git_memory = runner.git_memory_limit();
        let (contexts, images) =
            self.open_contexts(&spec, contexts, &ssrf_guard, &git_memory, &report).await?;

        let (name, text) = load_dockerfile(&spec, &contexts[MAIN_CONTEXT])?;
        let file = Arc::new(run_blocking(|| Dockerfile::parse(&name, &text))?);
        let platforms = target_platforms(&spec)?;

        for registry in remote_cache.registries() {
            credentials = on_demand.credentials(credentials, &registry).await;
        }
        let imported = Arc::new(remote_cache.import(&self.store, &credentials, &report).await);

        let (_alive_until_return, alive) = watch::channel(());
        let contexts = Arc::new(contexts);
        let images = Arc::new(images);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        // Even on a single core, one step can run while another waits for the network.
        let parallelism = cores.max(2);
        let permits = Arc::new(Semaphore::new(parallelism));
        let cache_records = Arc::default();
        let cache_mounts = Arc::default();

        let mut built_images = Vec::new();
        let mut stages = Vec::new();
        for (number, platform) in platforms.into_iter().enumerate() {
            let options = plan_options(&spec, &platform, contexts.keys().chain(images.keys()));
            let plan = run_blocking(|| file.plan(&options))?;
            builtin_args::apply_source_date_epoch(Arc::make_mut(&mut spec), &plan.globals)?;

            // Lint only once, with the plan of the first platform.
            if number == 0 {
                self.lint(&file, &plan, &options, &spec, &contexts[MAIN_CONTEXT], &report).await?;
                if spec.check {
                    return Ok(BuildDone::default());
                }
            }

            on_demand.set_plan(&file, &plan);
            let (stage_requests, requested_stages) = mpsc::unbounded_channel();
            let solver = Arc::new(Solver {
                store: Arc::clone(&self.store.inner),
                shared: Arc::clone(&self.shared),
                runner: Arc::clone(&runner),
                spec: Arc::clone(&spec),
                file: Arc::clone(&file),
                stages: file.stages.iter().map(|_| watch::Sender::default()).collect(),
                stage_requests,
                plan,
                platform,
                contexts: Arc::clone(&contexts),
                images: Arc::clone(&images),
                credentials: credentials.for_untrusted_names(),
                ssrf_guard: ssrf_guard.clone(),
                ssh: Arc::new(ssh.clone()),
                on_demand: Arc::clone(&on_demand),
                report: report.clone(),
                stop: CancelToken::default(),
                work_permits: Arc::clone(&permits),
                hashing: Arc::new(Semaphore::new(parallelism)),
                start_permits: Semaphore::new(4 * parallelism + MAX_CONCURRENT_FETCHES),
                layers: Arc::default(),
                fetches: Semaphore::new(MAX_CONCURRENT_FETCHES),
                inflight: Arc::default(),
                cache_writes: Arc::default(),
                cache_mounts: Arc::clone(&cache_mounts),
                cache_records: Arc::clone(&cache_records),
                imported: Arc::clone(&imported),
                alive: alive.clone(),
                now: SystemTime::now(),
            });

            let solved = solver.solve(requested_stages).await;
            // Cache the completed steps even if the build failed.
            solver.flush_cache_writes().await;
            if solved.is_err() {
                report.cancel().await;
            }

            let stage = solved?;
            let mut image = BuiltImage::from_stage(&stage, &spec).await?;
            remote_cache.add_inline(&mut image, &cache_records);
            built_images.push(image);
            // Keep the stage, which holds the layers, until the result is exported.
            stages.push(stage);
        }

        let owners = owners(&spec, &names);
        let done = self.export_result(&spec, built_images, stages, names, &report).await?;
        remote_cache.export(&self.store, &credentials, &cache_records, &owners, &report).await?;

        let store = Arc::clone(&self.store.inner);
        shoal_spawn::blocking(move || {
            store.trim_steps();
            store.trim_caches(MAX_CACHE_IDLE_TIME);
        });
        Ok(done)
    }

    /// Runs the lint checks and reports their warnings.
    async fn lint(
        &self,
        file: &Dockerfile,
        plan: &shoal_dockerfile::Plan,
        options: &PlanOptions,
        spec: &BuildSpec,
        context: &OpenContext,
        report: &Reporter,
    ) -> Result<(), BuildError> {
        let bases = self.local_base_configs(plan, spec);
        let ignore = Some(&*context.ignore);
        for warning in run_blocking(|| file.check(plan, options, &bases, ignore))? {
            report.warn(to_build_warning(warning)).await;
        }
        Ok(())
    }

    /// Opens all build contexts. Image contexts are returned by name and resolved on first use.
    async fn open_contexts(
        &self,
        spec: &BuildSpec,
        contexts: BTreeMap<String, Context>,
        ssrf_guard: &SsrfGuard,
        git_memory: &GitMemoryLimit,
        report: &Reporter,
    ) -> Result<(BTreeMap<String, OpenContext>, BTreeMap<String, String>), BuildError> {
        let mut dirs = BTreeMap::new();
        let mut images = BTreeMap::new();
        let store = &self.store.inner;
        let dockerfile = match spec.dockerfile_name.as_str() {
            "" => DEFAULT_DOCKERFILE_NAMES[0],
            name => name,
        };

        let open = contexts.into_iter().map(|(name, context)| async move {
            let opened = match context {
                Context::Image(image) => Either::Left(image),
                context => Either::Right(
                    context::open(store, &name, context, spec, ssrf_guard, git_memory, report)
                        .await?,
                ),
            };
            Ok::<_, BuildError>((name, opened))
        });

        for (name, opened) in try_join_all(open).await? {
            match opened {
                Either::Left(image) => {
                    images.insert(name, image);
                }
                Either::Right(opened) => {
                    let is_main = name.is_empty();
                    let text = spec.ignore.as_deref().filter(|_| is_main);
                    let opened =
                        opened.with_ignore_rules(text, if is_main { dockerfile } else { "" })?;
                    dirs.insert(name, opened);
                }
            }
        }

        dirs.entry(MAIN_CONTEXT.to_owned()).or_insert_with(OpenContext::empty);
        Ok((dirs, images))
    }

    /// Loads the configs of locally available base images for the lint checks.
    fn local_base_configs(
        &self,
        plan: &shoal_dockerfile::Plan,
        spec: &BuildSpec,
    ) -> BTreeMap<usize, RunConfig> {
        let mut bytes_read = 0;
        let config = |number: &usize| {
            let Origin::Image(name) = &plan.stages[*number].base else { return None };
            if bytes_read > MAX_LINT_CONFIG_BYTES {
                return None;
            }
            let id = self.store.inner.catalog.current().find(name).ok()??;
            let reader = spec.reader.as_ref();
            let is_denied =
                reader.is_some_and(|reader| !self.store.inner.owners(&id).permit(reader, &id));
            if is_denied {
                return None;
            }

            let bytes = self.store.inner.content.read_blob(&id).ok()?;
            bytes_read += bytes.len();
            let mut whole = crate::oci::config_json::read(&bytes).ok()?;
            match whole.as_object_mut()?.remove("config") {
                Some(serde_json::Value::Object(config)) => Some((*number, config)),
                _ => Some((*number, RunConfig::new())),
            }
        };

        plan.order.iter().filter_map(config).collect()
    }

    /// Exports the build result to the requested output.
    async fn export_result(
        &self,
        spec: &BuildSpec,
        images: Vec<BuiltImage>,
        stages: Vec<Arc<solver::Stage>>,
        names: Vec<Reference>,
        report: &Reporter,
    ) -> Result<BuildDone, BuildError> {
        let kind = spec.output.map(|output| output.kind()).unwrap_or_default();
        let epoch = spec.source_date_epoch;
        let output = report.archive();
        let tags: Vec<String> = names.iter().map(Reference::familiar).collect();

        let exported = match kind {
            Kind::None => return Ok(BuildDone::default()),
            Kind::Image => {
                let owners = owners(spec, &names);
                let is_for_deploy = spec.for_deploy;
                let service_names = service_names(spec, &names);
                let stack = Some(spec.stack.clone()).filter(|stack| !stack.is_empty());
                let keep = move |store: &Arc<Inner>| {
                    let (id, digest) =
                        output::store_images(store, images, &names, &owners, stack.as_deref())?;
                    if is_for_deploy {
                        store.record_deploy_build(&digest, &service_names)?;
                    } else {
                        store.keep_for_tags(&id, &names)?;
                    }
                    Ok((id, digest))
                };
                self.store.blocking("the build result", keep).await?
            }
            Kind::Oci | Kind::Docker => {
                let write = move |store: &Arc<_>| output::archive(store, images, &names, output);
                self.store.blocking("the build result", write).await?
            }
            Kind::Files => {
                self.store
                    .blocking("the build result", move |store| {
                        let tree = |stage: &Arc<solver::Stage>| {
                            Ok((stage.platform.clone(), stage.files.tree(store)?))
                        };
                        let trees =
                            stages.iter().map(tree).collect::<Result<Vec<_>, ImageError>>()?;
                        let written = output::files(&trees, epoch, output);
                        written.map_err(|error| ImageError::Save(error.into()))
                    })
                    .await?;
                return Ok(BuildDone::default());
            }
        };

        let (id, digest) = exported;
        tracing::info!(%id, tags = tags.join(", "), "image built");
        Ok(BuildDone { id: id.to_string(), digest: digest.to_string(), tags })
    }
}

impl ImageStore {
    /// Lists the tags that stacks have built, with each stack's last build.
    #[must_use]
    pub fn stack_builds(&self) -> Vec<StackBuilds> {
        self.inner.catalog.current().list_stack_builds()
    }

    /// Returns the name under which `stack` finds the image `name`. That is `name` itself, unless
    /// another stack's build has taken the tag from the build of `stack`.
    #[must_use]
    pub fn name_in_stack(&self, stack: &str, name: &str) -> String {
        let index = self.inner.catalog.current();
        let own = name.parse().ok().and_then(|tag| index.displaced_build(stack, &tag));
        own.map_or_else(|| name.to_owned(), |digest| format!("{name}@{digest}"))
    }

    /// Makes `image` the last build of `tag` for `stack`, and gives it that tag.
    ///
    /// # Errors
    ///
    /// Fails if the image does not exist or `tag` contains a digest.
    pub async fn tag_for_stack(
        &self,
        stack: &str,
        image: &str,
        tag: &Reference,
    ) -> Result<(), ImageError> {
        if tag.digest().is_some() {
            return Err(ImageError::TagRequired(tag.clone()));
        }

        let (stack, name, tag) = (stack.to_owned(), image.to_owned(), tag.clone());
        self.blocking(image, move |store| {
            store.add(|index| {
                // The digest of an index, unlike an ID, also selects the other platforms.
                let digest = name.parse::<Digest>().ok();
                let native =
                    digest.as_ref().and_then(|top| index.variant_in_index(top, &Platform::host()));
                let id = native.or(index.find(&name)?).ok_or(ImageError::NotFound(name))?;

                let record = &index.images[&id];
                let top = digest.filter(|top| record.documents.contains(top));
                let top = top.unwrap_or_else(|| record.manifest.clone());
                index.name_for_stack(&stack, &tag, id, top);
                Ok(())
            })
        })
        .await
    }

    /// Lists cached build steps and cache directories, least recently used first.
    ///
    /// # Errors
    ///
    /// Returns an error if a directory cannot be read.
    pub async fn build_cache(&self) -> Result<(Vec<CachedStep>, Vec<CachedDir>), ImageError> {
        let list = self
            .blocking("the build cache", |store| Ok((store.cached_steps(), store.cached_dirs()?)));
        list.await
    }

    /// Removes only the unused context mirrors if `contexts` is set, and otherwise only the unused
    /// cache mounts. Returns the removed IDs and the number of bytes freed.
    ///
    /// # Errors
    ///
    /// Returns an error if a directory cannot be read or moved.
    pub async fn prune_build_dirs(
        &self,
        options: PruneSteps,
        contexts: bool,
    ) -> Result<(Vec<String>, u64), ImageError> {
        self.blocking("the build cache", move |store| {
            let mut dirs = store.cached_dirs()?;
            dirs.retain(|dir| dir.is_context == contexts);
            store.prune_dirs(dirs, options.until, options.keep_bytes)
        })
        .await
    }

    /// Removes cached build steps, and also cache mounts if `dirs` is set. Entries in use are
    /// kept. Returns the removed IDs and the number of bytes freed.
    ///
    /// # Errors
    ///
    /// Returns an error if a directory cannot be read or moved.
    pub async fn prune_build_cache(
        &self,
        options: PruneSteps,
        dirs: bool,
    ) -> Result<(Vec<String>, u64), ImageError> {
        self.blocking("the build cache", move |store| {
            let (steps, mut freed) = store.prune_steps(&options);
            let mut removed: Vec<String> = steps.iter().map(ToString::to_string).collect();
            if dirs {
                let (pruned, size) = store.prune_caches(options.until, options.keep_bytes)?;
                removed.extend(pruned);
                freed += size;
            }
            Ok((removed, freed))
        })
        .await
    }
}

/// Returns the name and contents of the Dockerfile, from the request or else from the main context.
fn load_dockerfile(spec: &BuildSpec, main: &OpenContext) -> Result<(String, String), BuildError> {
    let named = Some(spec.dockerfile_name.as_str());
    let named = named.filter(|name| !name.is_empty() && !main.is_dockerfile_only);
    let names = named.as_ref().map_or(&DEFAULT_DOCKERFILE_NAMES[..], std::slice::from_ref);
    if let Some(text) = &spec.dockerfile {
        return Ok((names[0].to_owned(), text.clone()));
    }
    for name in names {
        let text = main.origin.tree.read_to_string(Path::new(name));
        let text = text.map_err(|error| BuildError::Context(format!("{name}: {error}")))?;
        if let Some(text) = text {
            return Ok(((*name).to_owned(), text));
        }
    }
    let reason = "no such file in the context; use -f to specify another Dockerfile";
    Err(BuildError::Context(format!("{}: {reason}", names[0])))
}

/// Frees space for an image as large as the one that the build replaces. A `RUN` step cannot wait for
/// an eviction when it finds the disk full.
async fn make_room(store: &ImageStore, spec: &BuildSpec) -> Result<(), ImageError> {
    let previous = match spec.tags.first() {
        Some(tag) => store.resolve(tag).await?,
        None => None,
    };
    let expected_bytes = previous.map_or(0, |image| image.size);
    store.inner.reclaim_space_for(expected_bytes).await.map(drop)
}

fn parse_tags(spec: &BuildSpec) -> Result<Vec<Reference>, BuildError> {
    let names = spec.tags.iter().map(|tag| {
        let name: Reference = tag.parse().map_err(ImageError::from)?;
        match name.digest() {
            Some(_) => Err(ImageError::TagRequired(name).into()),
            None => Ok(name),
        }
    });
    names.collect()
}

/// Returns those of the parsed tags `names` that are the images of services.
fn service_names(spec: &BuildSpec, names: &[Reference]) -> Vec<Reference> {
    let shared = names.iter().zip(&spec.tags).filter(|(_, tag)| spec.service_tags.contains(tag));
    names.first().into_iter().chain(shared.map(|(name, _)| name)).cloned().collect()
}

/// Returns the platforms to build for. The default is the host's platform.
fn target_platforms(spec: &BuildSpec) -> Result<Vec<Platform>, BuildError> {
    // Validate the platforms, because they are also used as directory names.
    let platforms = spec.platforms.iter().map(|platform| platform.to_string().parse());
    let platforms = platforms.collect::<Result<_, PlatformError>>();
    let mut platforms: Vec<Platform> =
        platforms.map_err(|error| BuildError::Request(error.to_string()))?;
    if platforms.is_empty() {
        platforms.push(Platform::host());
    }
    Ok(platforms)
}

/// Returns the owners of the images that a build with the tags `names` creates.
fn owners(spec: &BuildSpec, names: &[Reference]) -> Owners {
    if spec.owners.is_empty() { Owners::private(names) } else { Owners::from_proto(&spec.owners) }
}

fn plan_options<'a>(
    spec: &BuildSpec,
    platform: &Platform,
    contexts: impl Iterator<Item = &'a String>,
) -> PlanOptions {
    PlanOptions {
        target: Some(spec.target.clone()).filter(|target| !target.is_empty()),
        arguments: spec.args.clone().into_iter().collect(),
        build_platform: Platform::host().to_string(),
        target_platform: platform.to_string(),
        contexts: contexts.filter(|name| !name.is_empty()).cloned().collect(),
    }
}

fn to_build_warning(warning: shoal_dockerfile::Warning) -> BuildWarning {
    let diagnostic = warning.diagnostic;
    BuildWarning {
        rule: warning.rule.to_owned(),
        message: warning.message,
        line: u32::try_from(diagnostic.line).unwrap_or(0),
        column: u32::try_from(diagnostic.column).unwrap_or(0),
    }
}

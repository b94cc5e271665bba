//! Builds images from Dockerfiles: what `docker build` gives, in the time of its commands.
//!
//! [`shoal_dockerfile`] evaluates the Dockerfile, and a [`Builder`] executes it on the store's layers:
//!
//! - `solve` runs the stages that the target needs, concurrently.
//! - `source` provides build contexts, URLs and Git repositories.
//! - `copy` executes COPY and ADD without mounting anything.
//! - `run` executes RUN through a [`Runner`] and turns the upper directory into a layer.
//! - `cache` shares step results between concurrent builds and through registries.
//! - `output` stores the result as an image or writes it as an archive.
//!
//! What always holds: a result is known by all that went into it, and by nothing else; a secret is in no key, no layer
//! and no message; whoever drops a build stops it, and it leaves nothing but what its finished steps have made.

mod cache;
mod copy;
mod error;
mod layered_tree;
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

use futures_util::future::try_join_all;
use shoal_dockerfile::{Dockerfile, Origin, PlanOptions, RunConfig};
use shoal_proto::spec::platform::{Platform, PlatformError};
use shoal_proto::v1::build_output::Kind;
use shoal_proto::v1::{BuildDone, BuildProgress, BuildSpec, BuildWarning};
use tokio::sync::{Semaphore, mpsc, watch};

pub use error::BuildError;
pub use run::{
    Command, CommandError, CommandMount, HostSocket, MountSource, NetworkMode, Output, Runner,
    Running,
};
pub use source::context::Context;
pub use source::context_sync::Listed;

use crate::error::ImageError;
use crate::oci::reference::Reference;
use crate::registry::{Logins, Reach};
use crate::store::{CachedFolder, CachedStep, ImageStore, PruneSteps};
use crate::task::blocking::aside;
use crate::task::cancel::Stop;
use cache::remote;
use cache::step_dedup::Twins;
use copy::hash_cache::Hashes;
use output::Finished;
use progress::Report;
use solve::solver::Solver;
use solve::{builtin_args, solver};
use source::context::Opened;
use source::{context, git_workdir};

/// Default Dockerfile names, in lookup order.
const USUAL: [&str; 3] = ["Dockerfile", "dockerfile", "Containerfile"];
/// Idle time after which cache mounts and synced contexts are removed.
const AGE: Duration = Duration::from_secs(30 * 24 * 3600);

/// Maximum number of concurrent pulls, downloads and clones per build.
const FETCHES: usize = 8;
/// Maximum bytes of base image configs to load for lint checks.
const CHECKED: usize = 4 << 20;

/// The inputs of a build.
pub struct BuildRequest {
    /// The build options. Contexts are passed separately in `contexts`.
    pub spec: BuildSpec,
    /// Build contexts by name. The main context has the empty name.
    pub contexts: BTreeMap<String, Context>,
    /// Registry credentials.
    pub logins: Logins,
    /// SSH agent sockets by ID.
    pub ssh: BTreeMap<String, HostSocket>,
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
    hashes: Hashes,
    /// Build steps in progress, so that identical steps run only once.
    inflight_steps: Twins,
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
            git_workdir::clear_all(&store.content.workshops());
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
        let BuildRequest { spec, contexts, logins, ssh } = request;
        let (mut spec, report) = (Arc::new(spec), Report::new(progress));
        let names = names(&spec)?;
        let exchange = remote::Exchange::read(&spec)?;
        let commands = Arc::clone(&runner);
        let reach = Reach::of_strangers(Arc::new(move |address| commands.is_apart(address)));
        let (contexts, images) = self.open_contexts(&spec, contexts, &reach, &report).await?;
        let (name, text) = script(&spec, &contexts[""])?;
        let file = Arc::new(aside(|| Dockerfile::parse(&name, &text))?);
        // Validate the platforms, because they are also used as directory names.
        let platforms = spec.platforms.iter().map(|one| one.to_string().parse());
        let platforms = platforms.collect::<Result<_, PlatformError>>();
        let mut platforms: Vec<Platform> =
            platforms.map_err(|error| BuildError::Request(error.to_string()))?;
        if platforms.is_empty() {
            platforms.push(Platform::host());
        }
        let imported = Arc::new(exchange.import(&self.store, &logins, &report).await);
        let (_here, here) = watch::channel(());
        let (contexts, images) = (Arc::new(contexts), Arc::new(images));
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        // Even on a single core, one step can run while another waits for the network.
        let at_work = cores.max(2);
        let turns = Arc::new(Semaphore::new(at_work));
        let told = Arc::default();
        let mut finished = Vec::new();
        let mut stages = Vec::new();
        for (number, platform) in platforms.into_iter().enumerate() {
            let options = options(&spec, &platform, contexts.keys().chain(images.keys()));
            let plan = aside(|| file.plan(&options))?;
            builtin_args::dated(Arc::make_mut(&mut spec), &plan.globals)?;
            if number == 0 {
                let bases = self.bases(&plan);
                let ignore = Some(&*contexts[""].ignore);
                for warning in aside(|| file.check(&plan, &options, &bases, ignore))? {
                    report.warn(warned(warning)).await;
                }
                if spec.check {
                    return Ok(BuildDone::default());
                }
            }
            let (further, wanted) = mpsc::unbounded_channel();
            let solver = Arc::new(Solver {
                store: Arc::clone(&self.store.inner),
                shared: Arc::clone(&self.shared),
                runner: Arc::clone(&runner),
                spec: Arc::clone(&spec),
                file: Arc::clone(&file),
                stages: file.stages.iter().map(|_| watch::Sender::default()).collect(),
                further,
                plan,
                platform,
                contexts: Arc::clone(&contexts),
                images: Arc::clone(&images),
                logins: logins.for_strangers(),
                reach: reach.clone(),
                ssh: Arc::new(ssh.clone()),
                report: report.clone(),
                stop: Stop::default(),
                turns: Arc::clone(&turns),
                hashing: Arc::new(Semaphore::new(at_work)),
                begun: Semaphore::new(4 * at_work + FETCHES),
                layers: Arc::default(),
                fetches: Semaphore::new(FETCHES),
                twins: Arc::default(),
                kept: Arc::default(),
                told: Arc::clone(&told),
                imported: Arc::clone(&imported),
                here: here.clone(),
                now: SystemTime::now(),
            });
            let solved = solver.solve(wanted).await;
            // Cache the completed steps even if the build failed.
            solver.remember().await;
            if solved.is_err() {
                report.cancel().await;
            }
            let stage = solved?;
            let mut image = Finished::of(&stage, &spec).await?;
            exchange.add_inline(&mut image, &told);
            finished.push(image);
            stages.push(stage);
        }
        let done = self.put(&spec, finished, stages, names, &report).await?;
        exchange.export(&self.store, &logins, &told, &report).await?;
        let store = Arc::clone(&self.store.inner);
        tokio::task::spawn_blocking(move || {
            store.trim_steps();
            store.trim_caches(AGE);
        });
        Ok(done)
    }

    /// Opens all build contexts. Image contexts are returned by name and resolved on first use.
    async fn open_contexts(
        &self,
        spec: &BuildSpec,
        contexts: BTreeMap<String, Context>,
        reach: &Reach,
        report: &Report,
    ) -> Result<(BTreeMap<String, Opened>, BTreeMap<String, String>), BuildError> {
        let (mut folders, mut images) = (BTreeMap::new(), BTreeMap::new());
        let store = &self.store.inner;
        let dockerfile = match spec.dockerfile_name.as_str() {
            "" => USUAL[0],
            name => name,
        };
        let open = contexts.into_iter().map(|(name, context)| async move {
            let opened = match context {
                Context::Image(image) => Err(image),
                context => Ok(context::open(store, &name, context, spec, reach, report).await?),
            };
            Ok::<_, BuildError>((name, opened))
        });
        for (name, opened) in try_join_all(open).await? {
            match opened {
                Err(image) => drop(images.insert(name, image)),
                Ok(opened) => {
                    let is_main = name.is_empty();
                    let text = spec.ignore.as_deref().filter(|_| is_main);
                    let opened = opened.ignoring(text, if is_main { dockerfile } else { "" })?;
                    folders.insert(name, opened);
                }
            }
        }
        folders.entry(String::new()).or_insert_with(Opened::empty);
        Ok((folders, images))
    }

    /// Loads the configs of locally available base images for the lint checks.
    fn bases(&self, plan: &shoal_dockerfile::Plan) -> BTreeMap<usize, RunConfig> {
        let mut read = 0;
        let config = |number: &usize| {
            let Origin::Image(name) = &plan.stages[*number].base else { return None };
            if read > CHECKED {
                return None;
            }
            let id = self.store.inner.catalog.current().find(name).ok()??;
            let bytes = self.store.inner.content.read_blob(&id).ok()?;
            read += bytes.len();
            let mut whole: RunConfig = serde_json::from_slice(&bytes).ok()?;
            match whole.remove("config") {
                Some(serde_json::Value::Object(config)) => Some((*number, config)),
                _ => Some((*number, RunConfig::new())),
            }
        };
        plan.order.iter().filter_map(config).collect()
    }

    /// Exports the build result to the requested output.
    async fn put(
        &self,
        spec: &BuildSpec,
        images: Vec<Finished>,
        stages: Vec<Arc<solver::Stage>>,
        names: Vec<Reference>,
        report: &Report,
    ) -> Result<BuildDone, BuildError> {
        let kind = spec.output.map(|output| output.kind()).unwrap_or_default();
        let epoch = spec.source_date_epoch;
        let output = report.archive();
        let tags: Vec<String> = names.iter().map(Reference::familiar).collect();
        let given = match kind {
            Kind::None => return Ok(BuildDone::default()),
            Kind::Image => {
                let keep = move |store: &Arc<_>| output::keep(store, images, &names);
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
        let (id, digest) = given;
        tracing::info!(%id, tags = tags.join(", "), "image built");
        Ok(BuildDone { id: id.to_string(), digest: digest.to_string(), tags })
    }
}

impl ImageStore {
    /// Lists cached build steps and cache directories, least recently used first.
    ///
    /// # Errors
    ///
    /// Returns an error if a directory cannot be read.
    pub async fn build_cache(&self) -> Result<(Vec<CachedStep>, Vec<CachedFolder>), ImageError> {
        let list = self.blocking("the build cache", |store| {
            Ok((store.cached_steps(), store.cached_folders()?))
        });
        list.await
    }

    /// Removes cached build steps, and also cache mounts if `folders` is set. Entries in use are
    /// kept. Returns the removed IDs and the number of bytes freed.
    ///
    /// # Errors
    ///
    /// Returns an error if a directory cannot be read or moved.
    pub async fn prune_build_cache(
        &self,
        options: PruneSteps,
        folders: bool,
    ) -> Result<(Vec<String>, u64), ImageError> {
        self.blocking("the build cache", move |store| {
            let (steps, mut freed) = store.prune_steps(&options);
            let mut removed: Vec<String> = steps.iter().map(ToString::to_string).collect();
            if folders {
                let (gone, size) = store.prune_caches(options.until, options.keep_bytes)?;
                removed.extend(gone);
                freed += size;
            }
            Ok((removed, freed))
        })
        .await
    }
}

/// Returns the name and contents of the Dockerfile, from the request or else from the main context.
fn script(spec: &BuildSpec, main: &Opened) -> Result<(String, String), BuildError> {
    let named = Some(spec.dockerfile_name.as_str());
    let named = named.filter(|name| !name.is_empty() && !main.is_script);
    let names = named.as_ref().map_or(&USUAL[..], std::slice::from_ref);
    if let Some(text) = &spec.dockerfile {
        return Ok((names[0].to_owned(), text.clone()));
    }
    for name in names {
        let text = main.origin.tree.text(Path::new(name));
        let text = text.map_err(|error| BuildError::Context(format!("{name}: {error}")))?;
        if let Some(text) = text {
            return Ok(((*name).to_owned(), text));
        }
    }
    let why = "no such file in the context; use -f to specify another Dockerfile";
    Err(BuildError::Context(format!("{}: {why}", names[0])))
}

fn names(spec: &BuildSpec) -> Result<Vec<Reference>, BuildError> {
    let names = spec.tags.iter().map(|tag| {
        let name: Reference = tag.parse().map_err(ImageError::from)?;
        match name.digest() {
            Some(_) => Err(ImageError::NewName(name).into()),
            None => Ok(name),
        }
    });
    names.collect()
}

fn options<'a>(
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

fn warned(warning: shoal_dockerfile::Warning) -> BuildWarning {
    let place = warning.diagnostic;
    BuildWarning {
        rule: warning.rule.to_owned(),
        message: warning.message,
        line: u32::try_from(place.line).unwrap_or(0),
        column: u32::try_from(place.column).unwrap_or(0),
    }
}

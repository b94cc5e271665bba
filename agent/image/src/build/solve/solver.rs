//! Executes a Dockerfile for one platform. All required stages start concurrently and wait for
//! their dependencies. Parallelism is limited by the number of CPU cores.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use serde_json::{Map, Value};
use shoal_dockerfile::{Dockerfile, Instruction, Kind, Origin, Place, Plan, RunConfig, StageState};
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::BuildSpec;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};

use super::stage::Work;
use super::stage_rootfs::{Files, Known};
use crate::build::SharedState;
use crate::build::cache::remote::{Imported, Steps};
use crate::build::cache::step_dedup::OwnTwins;
use crate::build::error::{BuildError, at};
use crate::build::progress::Report;
use crate::build::run::Runner;
use crate::build::source::context::Opened;
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::manifest;
use crate::oci::reference::Reference;
use crate::registry::{Logins, Reach};
use crate::store::assemble::configuration_for;
use crate::store::{ImageStore, Inner};
use crate::task::cancel::Stop;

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
    pub(in crate::build) contexts: Arc<BTreeMap<String, Opened>>,
    /// Named contexts that refer to images.
    pub(in crate::build) images: Arc<BTreeMap<String, String>>,
    pub(in crate::build) logins: Logins,
    /// The SSRF policy for URLs in the Dockerfile.
    pub(in crate::build) reach: Reach,
    /// SSH agent sockets by ID.
    pub(in crate::build) ssh: Arc<BTreeMap<String, crate::build::HostSocket>>,
    pub(in crate::build) report: Report,
    pub(in crate::build) stop: Stop,
    /// Limits the number of steps that execute concurrently.
    pub(in crate::build) turns: Arc<Semaphore>,
    /// Limits concurrent layer hashing. A sparse file is copied instantly but can take minutes to
    /// hash.
    pub(in crate::build) hashing: Arc<Semaphore>,
    /// Limits the number of started steps, which hold descriptors and memory. To avoid deadlock, a
    /// holder never waits for a stage.
    pub(in crate::build) begun: Semaphore,
    /// The layers of the images that the build uses.
    pub(in crate::build) layers: Arc<Known>,
    /// Limits concurrent fetches. Each can block a thread for as long as the server stalls, or hold
    /// image metadata in memory.
    pub(in crate::build) fetches: Semaphore,
    /// The result of each stage by index, set when the stage completes.
    pub(in crate::build) stages: Vec<watch::Sender<Option<Arc<Stage>>>>,
    /// Requests stages that are not in the plan, by index.
    pub(in crate::build) further: mpsc::UnboundedSender<usize>,
    pub(in crate::build) twins: Arc<OwnTwins>,
    pub(in crate::build) shared: Arc<SharedState>,
    /// Background tasks that write step results to the cache.
    pub(in crate::build) kept: Arc<Mutex<Vec<JoinHandle<()>>>>,
    /// All step results, for cache export.
    pub(in crate::build) told: Steps,
    /// Results imported with `--cache-from`.
    pub(in crate::build) imported: Arc<Imported>,
    /// Closed when the build finishes or is cancelled.
    pub(in crate::build) here: watch::Receiver<()>,
    pub(in crate::build) now: SystemTime,
}

/// A completed stage.
pub(in crate::build) struct Stage {
    pub(in crate::build) state: StageState,
    pub(in crate::build) files: Files,
    /// The platform fields of the image config.
    pub(in crate::build) document: Map<String, Value>,
    pub(in crate::build) history: Vec<Past>,
    pub(in crate::build) platform: Platform,
}

/// An entry of an image's history.
#[derive(Clone)]
pub(in crate::build) enum Past {
    /// An entry inherited from the base image.
    Base(Value),
    Own {
        created_by: String,
        created: Option<SystemTime>,
        has_layer: bool,
    },
}

impl Past {
    /// Returns the approximate memory used by the entry, in bytes.
    pub(in crate::build) fn size(&self) -> usize {
        let text = match self {
            Self::Base(entry) => entry.to_string().len(),
            Self::Own { created_by, .. } => created_by.len(),
        };
        size_of::<Self>() + text
    }
}

/// The base image of a stage.
pub(in crate::build) struct Base {
    pub(in crate::build) config: RunConfig,
    pub(in crate::build) document: Map<String, Value>,
    pub(in crate::build) files: Files,
    pub(in crate::build) history: Vec<Past>,
}

impl Solver {
    /// Builds the target stage. `wanted` receives the stages requested through [`Self::further`].
    /// Dropping the future cancels all stages.
    pub(in crate::build) async fn solve(
        self: &Arc<Self>,
        mut wanted: mpsc::UnboundedReceiver<usize>,
    ) -> Result<Arc<Stage>, BuildError> {
        let _waiting = self.stop.when_dropped();
        let mut work = JoinSet::new();
        for &number in &self.plan.order {
            work.spawn(Arc::clone(self).stage(number));
        }
        for (name, platform) in self.further_images() {
            let solver = Arc::clone(self);
            // This is only a prefetch. The step that needs the image reports any error.
            work.spawn(async move {
                let _ = solver.image(&name, &platform, |_| {}).await;
                Ok(())
            });
        }
        let mut begun: BTreeSet<usize> = self.plan.order.iter().copied().collect();
        loop {
            let done = tokio::select! {
                biased;
                Some(number) = wanted.recv() => {
                    if begun.insert(number) {
                        work.spawn(Arc::clone(self).stage(number));
                    }
                    continue;
                }
                done = work.join_next() => done,
            };
            match done {
                None => break,
                Some(Ok(Ok(()))) => {}
                Some(Ok(Err(error))) => return Err(error),
                Some(Err(_)) => return Err(BuildError::Stopped),
            }
        }
        let target = self.stages[self.plan.target].borrow().clone();
        target.ok_or(BuildError::Stopped)
    }

    /// Waits for pending cache writes so that the next build can use them.
    pub(in crate::build) async fn remember(&self) {
        let kept = std::mem::take(&mut *self.kept.lock().unwrap_or_else(PoisonError::into_inner));
        for one in kept {
            // The task logs its own errors.
            let _ = one.await;
        }
    }

    /// Returns the images referenced by `--from` and mounts, so that they can be prefetched.
    fn further_images(&self) -> Vec<(String, Platform)> {
        let mut images = Vec::new();
        for &number in &self.plan.order {
            for instruction in &self.file.stages[number].instructions {
                for from in named_by(instruction) {
                    if let Ok(Origin::Image(name)) =
                        self.plan.origin(number, from, &instruction.place)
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

    async fn stage(self: Arc<Self>, number: usize) -> Result<(), BuildError> {
        let stage = Work::begin(&self, number).await?.finish().await?;
        self.stages[number].send_replace(Some(Arc::new(stage)));
        Ok(())
    }

    /// Waits for a stage to complete and returns it.
    pub(in crate::build) async fn built(&self, number: usize) -> Result<Arc<Stage>, BuildError> {
        // An ONBUILD trigger of a base image can require a stage that is not in the plan.
        if !self.plan.order.contains(&number) {
            let _ = self.further.send(number);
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
        for from in named_by(instruction) {
            // The step itself reports invalid references.
            if let Ok(Origin::Stage(number)) = self.plan.origin(stage, from, &instruction.place) {
                self.built(number).await?;
            }
        }
        self.begun.acquire().await.map_err(|_| BuildError::Stopped)
    }

    /// Loads a base image, pulling it if necessary. Also accepts `scratch`, which a named context
    /// may refer to.
    pub(in crate::build) async fn image(
        &self,
        name: &str,
        platform: &Platform,
        progress: impl FnMut(crate::progress::PullEvent) + Send,
    ) -> Result<Base, ImageError> {
        if name == SCRATCH {
            let (config, document) = (RunConfig::new(), configuration_for(platform));
            return Ok(Base { config, document, files: Files::default(), history: Vec::new() });
        }
        let (store, _turn) = (&self.store, self.fetches.acquire().await);
        let known = if self.spec.pull { None } else { store.catalog.current().find_whole(name) };
        let platform_of = |id| Some(store.catalog.current().images.get(id)?.platform.clone());
        let own = known.as_ref().and_then(platform_of);
        let id = match (known, own) {
            (Some(id), Some(own)) if platform.rank(&own).is_some() => id,
            (_, own) => {
                let reference: Reference = name.parse()?;
                let images = ImageStore { inner: Arc::clone(store) };
                let is_pulled = store.catalog.current().pulled(&reference).is_some();
                // Pull by digest so that the tag is neither moved to another platform's image nor
                // taken from a locally built image.
                let is_other = own.is_some() || Platform::host().rank(platform).is_none();
                let is_made =
                    !is_pulled && store.catalog.current().by_reference(&reference).is_some();
                let pull = async {
                    let reference = match (is_other || is_made) && reference.digest().is_none() {
                        true if is_pulled => {
                            reference.at(images.pin(&reference, &self.logins).await?.digest)
                        }
                        true => reference.at(images.ask_digest(&reference, &self.logins).await?),
                        false => reference.clone(),
                    };
                    images.pull(&reference, platform, &self.logins, progress).await
                };
                let pulled = pull.await;
                let told = |source| match own {
                    Some(own) => {
                        let (image, own, wanted) =
                            (name.to_owned(), own.to_string(), platform.to_string());
                        ImageError::OtherPlatform { image, own, wanted, source: Box::new(source) }
                    }
                    None => source,
                };
                pulled.map_err(told)?.id
            }
        };
        let layers = Arc::clone(&self.layers);
        store.blocking(name, move |store| base(store, &id, &layers)).await
    }

    /// Resolves a `--from` or mount `from=` value to its files.
    pub(in crate::build) async fn files_of(
        &self,
        stage: usize,
        from: &str,
        place: &Place,
    ) -> Result<Given, BuildError> {
        match self.plan.origin(stage, from, place)? {
            Origin::Stage(number) => Ok(Given::Files(self.built(number).await?.files.clone())),
            Origin::Scratch => Ok(Given::Files(Files::default())),
            Origin::Context(name) => self.context(&name, place).await,
            Origin::Image(name) => {
                let image = self.image(&name, &self.platform, |_| {}).await;
                let image = image.map_err(|error| {
                    let near = self.plan.stage_like(&name);
                    let hint = near.map(|near| format!("; did you mean the stage {near}?"));
                    at(place)(format!("{error}{}", hint.unwrap_or_default()))
                })?;
                Ok(Given::Files(image.files))
            }
        }
    }

    /// Returns the build context called `name`.
    pub(in crate::build) async fn context(
        &self,
        name: &str,
        place: &Place,
    ) -> Result<Given, BuildError> {
        if let Some(image) = self.images.get(name) {
            let image = self.image(image, &self.platform, |_| {}).await.map_err(at(place))?;
            return Ok(Given::Files(image.files));
        }
        let context = self.contexts.get(name).cloned();
        let context = context.ok_or_else(|| at(place)(format!("unknown build context {name:?}")))?;
        match context.wrong {
            Some(errors) => Err(errors.into()),
            None => Ok(Given::Context(context)),
        }
    }
}

/// Returns the stages, images and contexts that `instruction` reads from.
fn named_by(instruction: &Instruction) -> Vec<&String> {
    match &instruction.kind {
        Kind::Copy(copy) => copy.from.iter().collect(),
        Kind::Run(run) => run.mounts.iter().filter_map(|one| one.from.as_ref()).collect(),
        _ => Vec::new(),
    }
}

/// Files to copy from, or to mount.
pub(in crate::build) enum Given {
    Files(Files),
    Context(Opened),
}

/// Loads a locally stored image as a stage base.
fn base(store: &Arc<Inner>, id: &Digest, known: &Known) -> Result<Base, ImageError> {
    let bytes = store.content.read_blob(id)?;
    let broken =
        |source| ImageError::Manifest { image: id.to_string(), what: "configuration", source };
    let (_, layers) = manifest::read_config(&bytes).map_err(broken)?;
    let whole: Value = serde_json::from_slice(&bytes)
        .map_err(|error| broken(crate::oci::manifest::ManifestError::Json(error.to_string())))?;
    let files = known.files(store, &layers);
    let files = files.ok_or_else(|| ImageError::ContentGone { content: id.clone() })?;
    store.content.use_now(id);
    let Value::Object(mut document) = whole else {
        return Err(ImageError::ContentGone { content: id.clone() });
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
    Ok(Base { config, document, files, history: matching(history, created, layers.len()) })
}

/// Pads or replaces the history so that it matches the number of layers. Some tools omit it.
fn matching(history: Vec<Value>, created: Option<Value>, layers: usize) -> Vec<Past> {
    let has_layer =
        |entry: &&Value| entry.get("empty_layer").and_then(Value::as_bool) != Some(true);
    let told = history.iter().filter(has_layer).count();
    let mut history = if told > layers { Vec::new() } else { history };
    let missing = layers - if told > layers { 0 } else { told };
    for _ in 0..missing {
        let mut entry = Map::new();
        entry.extend(created.clone().map(|created| ("created".to_owned(), created)));
        history.push(entry.into());
    }
    history.into_iter().map(Past::Base).collect()
}

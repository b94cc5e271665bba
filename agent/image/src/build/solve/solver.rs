//! Solves a Dockerfile for one platform: all stages that the target needs begin at once, and wait for each other
//! where one uses another. What works at the same time is bounded by the host's cores.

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

/// The image that has nothing, as Dockerfiles know it.
const SCRATCH: &str = "scratch";

/// What all steps of a build share.
pub(in crate::build) struct Solver {
    pub(in crate::build) store: Arc<Inner>,
    pub(in crate::build) runner: Arc<dyn Runner>,
    pub(in crate::build) spec: Arc<BuildSpec>,
    pub(in crate::build) file: Arc<Dockerfile>,
    pub(in crate::build) plan: Plan,
    /// What the image is for.
    pub(in crate::build) platform: Platform,
    /// By name; the main one has none.
    pub(in crate::build) contexts: Arc<BTreeMap<String, Opened>>,
    /// Names that mean images.
    pub(in crate::build) images: Arc<BTreeMap<String, String>>,
    pub(in crate::build) logins: Logins,
    /// Where what the Dockerfile names may be.
    pub(in crate::build) reach: Reach,
    /// Sockets of ssh agents, as this host sees them.
    pub(in crate::build) ssh: Arc<BTreeMap<String, crate::build::HostSocket>>,
    pub(in crate::build) report: Report,
    pub(in crate::build) stop: Stop,
    /// Permits to work.
    pub(in crate::build) turns: Arc<Semaphore>,
    /// Permits to hash a layer. A copy of holes is made at once, and takes minutes to hash.
    pub(in crate::build) hashing: Arc<Semaphore>,
    /// Permits to begin a step, and so to hold descriptors and memory. Who has one waits for no stage.
    pub(in crate::build) begun: Semaphore,
    /// Those of the images that are used.
    pub(in crate::build) layers: Arc<Known>,
    /// Permits to fetch what a Dockerfile names. Each takes a thread of the agent's for as long as a server likes, or the
    /// memory of an image's documents.
    pub(in crate::build) fetches: Semaphore,
    /// By the stages' numbers, once they are done.
    pub(in crate::build) stages: Vec<watch::Sender<Option<Arc<Stage>>>>,
    /// Takes the numbers of stages that the plan does not have.
    pub(in crate::build) further: mpsc::UnboundedSender<usize>,
    pub(in crate::build) twins: Arc<OwnTwins>,
    pub(in crate::build) shared: Arc<SharedState>,
    /// Results that are being remembered.
    pub(in crate::build) kept: Arc<Mutex<Vec<JoinHandle<()>>>>,
    /// All results, for those who pass them on.
    pub(in crate::build) told: Steps,
    /// What this build's cache images say.
    pub(in crate::build) imported: Arc<Imported>,
    /// Closed when nobody waits for the build any more.
    pub(in crate::build) here: watch::Receiver<()>,
    pub(in crate::build) now: SystemTime,
}

/// A stage that is done.
pub(in crate::build) struct Stage {
    pub(in crate::build) state: StageState,
    pub(in crate::build) files: Files,
    /// The beginning of its image's configuration.
    pub(in crate::build) document: Map<String, Value>,
    pub(in crate::build) history: Vec<Past>,
    pub(in crate::build) platform: Platform,
}

/// An entry of an image's history.
#[derive(Clone)]
pub(in crate::build) enum Past {
    /// As the base image has it.
    Base(Value),
    Own {
        created_by: String,
        created: Option<SystemTime>,
        has_layer: bool,
    },
}

impl Past {
    /// Bytes that it takes, roughly.
    pub(in crate::build) fn size(&self) -> usize {
        let text = match self {
            Self::Base(entry) => entry.to_string().len(),
            Self::Own { created_by, .. } => created_by.len(),
        };
        size_of::<Self>() + text
    }
}

/// What a stage begins with.
pub(in crate::build) struct Base {
    pub(in crate::build) config: RunConfig,
    pub(in crate::build) document: Map<String, Value>,
    pub(in crate::build) files: Files,
    pub(in crate::build) history: Vec<Past>,
}

impl Solver {
    /// Builds the target. `wanted` has what comes by [`Self::further`]. Dropped, all of it stops.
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
            // Whoever needs it finds it here, and says what is wrong if it is not.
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

    /// Waits until what was made is remembered, so that the next build finds it.
    pub(in crate::build) async fn remember(&self) {
        let kept = std::mem::take(&mut *self.kept.lock().unwrap_or_else(PoisonError::into_inner));
        for one in kept {
            // It has told its own error.
            let _ = one.await;
        }
    }

    /// Images that instructions name: they are pulled from the first moment as well.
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

    /// A stage, once it is done.
    pub(in crate::build) async fn built(&self, number: usize) -> Result<Arc<Stage>, BuildError> {
        // An image can put off what needs a stage that nobody else does (ONBUILD).
        if !self.plan.order.contains(&number) {
            let _ = self.further.send(number);
        }
        let mut stage = self.stages[number].subscribe();
        let stage = stage.wait_for(Option::is_some).await.map_err(|_| BuildError::Stopped)?;
        stage.clone().ok_or(BuildError::Stopped)
    }

    /// Waits until an instruction of a stage may begin. Thousands can wait at once, so none takes anything before.
    pub(in crate::build) async fn admit(
        &self,
        stage: usize,
        instruction: &Instruction,
    ) -> Result<SemaphorePermit<'_>, BuildError> {
        for from in named_by(instruction) {
            // What is wrong with a name, the step tells.
            if let Ok(Origin::Stage(number)) = self.plan.origin(stage, from, &instruction.place) {
                self.built(number).await?;
            }
        }
        self.begun.acquire().await.map_err(|_| BuildError::Stopped)
    }

    /// An image that is here, or that its registry has. A context can be `scratch` as well.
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
                // The image of another platform does not get the tag, nor does any take it from one that was made here.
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

    /// Where `--from` or `from=` leads, with all that is to be known of it.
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

    /// A context by its name.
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
        let context = context.ok_or_else(|| at(place)(format!("there is no context {name:?}")))?;
        match context.wrong {
            Some(errors) => Err(errors.into()),
            None => Ok(Given::Context(context)),
        }
    }
}

/// The stages, images and contexts that an instruction takes files from.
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

/// An image that is here, as a stage begins with it.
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

/// A history with as many layers as there are: not every tool writes one.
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

//! Executes the instructions of one stage in order.

use std::path::Path;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::try_join_all;
use serde_json::{Map, Value, json};
use shoal_dockerfile::{
    Add, Copy, Files as Copied, Ignore, Instruction, Kind, Origin, Place, RunConfig, StageState,
};
use shoal_proto::spec::platform::Platform;

use super::solver::{Given, Past, Solver, Stage};
use super::stage_rootfs::{Files, Layer};
use crate::build::cache::remote::{Steps, Told};
use crate::build::copy::chmod::Chmod;
use crate::build::copy::chown;
use crate::build::copy::instruction::{MOST_OPENED, Put, Wanted, all_of};
use crate::build::copy::layer::{Done, Mason};
use crate::build::copy::link_flag::Coming;
use crate::build::copy::plan::{self, Manner};
use crate::build::error::{BuildError, CopyError, at};
use crate::build::progress::Step;
use crate::build::source::context::Opened;
use crate::build::source::fetch;
use crate::build::source::git::{self, Repository};
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::manifest::MAX_LAYERS;
use crate::store::Made;
use crate::store::assemble::configuration_for;
use crate::task::blocking::aside;

/// How long a cancelled build waits for layer digests in order to cache its completed steps.
const PATIENCE: Duration = Duration::from_secs(5);

/// A stage that is being built.
pub(in crate::build) struct Work<'a> {
    pub(in crate::build) solver: &'a Arc<Solver>,
    pub(in crate::build) number: usize,
    pub(in crate::build) state: StageState,
    pub(in crate::build) files: Files,
    pub(in crate::build) platform: Platform,
    /// Whether the stage ignores cached results.
    pub(in crate::build) is_fresh: bool,
    document: Map<String, Value>,
    history: Vec<Past>,
    triggers: Vec<Instruction>,
    pub(in crate::build) names: Names,
}

/// Generates step names such as `[build 2/5] RUN make`.
#[derive(Clone)]
pub(in crate::build) struct Names {
    stage: String,
    next: usize,
    total: usize,
}

impl Names {
    pub(in crate::build) fn next(&mut self, text: &str) -> String {
        let Self { stage, next, total } = self;
        *next += 1;
        format!("[{stage}{next}/{total}] {text}")
    }
}

/// Returns whether `instruction` is a build step, meaning that it can change the filesystem.
pub(in crate::build) fn is_step(instruction: &Instruction) -> bool {
    matches!(instruction.kind, Kind::Run(_) | Kind::Copy(_) | Kind::Add(_) | Kind::Workdir(_))
}

impl<'a> Work<'a> {
    /// Resolves the stage's base and creates its initial state.
    pub(in crate::build) async fn begin(
        solver: &'a Arc<Solver>,
        number: usize,
    ) -> Result<Self, BuildError> {
        let (stage, planned) = (&solver.file.stages[number], &solver.plan.stages[number]);
        let place = &stage.place;
        let platform = match &planned.platform {
            Some(platform) => platform.parse().map_err(at(place))?,
            None => solver.platform.clone(),
        };
        let own =
            |instructions: &[Instruction]| instructions.iter().filter(|one| is_step(one)).count();
        let has_image = matches!(planned.base, Origin::Image(_) | Origin::Context(_));
        let name = match (&stage.name, solver.file.stages.len()) {
            (Some(name), _) => format!("{name} "),
            (None, 1) => String::new(),
            (None, _) => format!("stage-{number} "),
        };
        let total = own(&stage.instructions) + usize::from(has_image);
        let mut names = Names { stage: name, next: 0, total };
        let is_fresh = solver.spec.no_cache
            || solver.spec.no_cache_filter.iter().any(|one| {
                stage.name.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(one))
                    || one.parse() == Ok(number)
            });
        let globals = &solver.plan.globals;
        let (mut state, files, document, history) = match &planned.base {
            Origin::Scratch => {
                let state = StageState::new(globals, RunConfig::new());
                (state, Files::default(), configuration_for(&platform), Vec::new())
            }
            Origin::Stage(base) => {
                let base = solver.built(*base).await?;
                let history = base.history.clone();
                (base.state.inherit(), base.files.clone(), base.document.clone(), history)
            }
            Origin::Image(name) => {
                let mut step = solver.report.step(names.next(&stage.original));
                step.run().await;
                let image = solver.image(name, &platform, step.pulled()).await;
                let base = match image {
                    Ok(base) => base,
                    Err(error) => {
                        let near = solver.plan.stage_like(name);
                        let hint = near.map(|near| format!("; did you mean the stage {near}?"));
                        let error = format!("{error}{}", hint.unwrap_or_default());
                        step.fail(&error).await;
                        return Err(at(place)(error));
                    }
                };
                step.end(false).await;
                (StageState::new(globals, base.config), base.files, base.document, base.history)
            }
            Origin::Context(name) => {
                let step = solver.report.step(names.next(&stage.original));
                let begun = begin_with_context(solver, name, &platform, place).await;
                match begun {
                    Ok(begun) => {
                        step.end(false).await;
                        begun
                    }
                    Err(error) => {
                        step.fail(&error.reason()).await;
                        return Err(error);
                    }
                }
            }
        };
        let rest = serde_json::to_vec(&document).map_or(0, |text| text.len());
        state.count(rest + history.iter().map(Past::size).sum::<usize>(), place)?;
        let triggers =
            if planned.is_replaced { Vec::new() } else { aside(|| state.take_triggers(stage))? };
        names.total += own(&triggers);
        Ok(Self {
            solver,
            number,
            state,
            files,
            platform,
            is_fresh,
            document,
            history,
            triggers,
            names,
        })
    }

    /// Executes all instructions in order, except that `--link` steps start early.
    pub(in crate::build) async fn finish(mut self) -> Result<Stage, BuildError> {
        let solver = self.solver;
        let triggers = std::mem::take(&mut self.triggers);
        let own = match solver.plan.stages[self.number].is_replaced {
            true => &[][..],
            false => &solver.file.stages[self.number].instructions[..],
        };
        let all: Vec<&Instruction> = triggers.iter().chain(own).collect();
        let (mut early, work) = aside(|| self.begin_early(&all));
        let follow = async {
            for (number, instruction) in all.iter().enumerate() {
                self.follow(instruction, early.remove(&number)).await?;
            }
            Ok::<_, BuildError>(())
        };
        tokio::try_join!(follow, try_join_all(work))?;
        let Self { state, files, document, history, platform, .. } = self;
        Ok(Stage { state, files, document, history, platform })
    }

    /// Returns a copy of this stage with the given state and no layers.
    pub(in crate::build) fn bare(&self, state: StageState) -> Self {
        Self {
            solver: self.solver,
            number: self.number,
            state,
            files: Files::default(),
            platform: self.platform.clone(),
            is_fresh: self.is_fresh,
            document: Map::new(),
            history: Vec::new(),
            triggers: Vec::new(),
            names: self.names.clone(),
        }
    }

    async fn follow(
        &mut self,
        instruction: &Instruction,
        early: Option<Coming>,
    ) -> Result<(), BuildError> {
        aside(|| self.state.apply(instruction))?;
        // Yield so that a long run of metadata instructions cannot starve other tasks or delay
        // cancellation.
        tokio::task::yield_now().await;
        let created_by = instruction.original.clone();
        if !is_step(instruction) {
            self.history.push(Past::Own { created_by, created: None, has_layer: false });
            return Ok(());
        }
        let name = self.names.next(&instruction.original);
        let done = match early {
            Some(done) => done.await.map_err(|_| BuildError::Stopped)?,
            None => self.step(instruction, name).await?,
        };
        let has_layer = done.layer.is_some();
        if let Some(layer) = done.layer {
            if self.files.is_full() {
                let why = format!(
                    "an image can have at most {MAX_LAYERS} layers; combine steps, or copy the \
                     result into a new stage"
                );
                return Err(instruction.place.error(why).into());
            }
            self.files = self.files.with(layer);
        }
        // A step without changes may not be cached, so a timestamp would give every build a
        // different image ID.
        let created = has_layer.then_some(done.created);
        self.history.push(Past::Own { created_by, created, has_layer });
        Ok(())
    }

    /// Executes a step and reports its progress.
    pub(in crate::build) async fn step(
        &self,
        instruction: &Instruction,
        name: String,
    ) -> Result<Done, BuildError> {
        let mut step = self.solver.report.step(name);
        let _begun = self.solver.admit(self.number, instruction).await?;
        let done = match &instruction.kind {
            Kind::Run(run) => self.run(instruction, run, &mut step).await,
            Kind::Copy(copy) => self.copy(instruction, copy, &mut step).await,
            Kind::Add(add) => self.add(instruction, add, &mut step).await,
            _ => self.make_working_dir(instruction, &mut step).await,
        };
        match &done {
            Ok(done) => step.end(done.is_cached).await,
            Err(BuildError::Stopped) => {}
            Err(error) => step.fail(&error.reason()).await,
        }
        done
    }

    async fn copy(
        &self,
        instruction: &Instruction,
        copy: &Copy,
        step: &mut Step,
    ) -> Result<Done, BuildError> {
        let place = &instruction.place;
        let given = match &copy.from {
            None => self.solver.context("", place).await?,
            Some(from) => self.solver.files_of(self.number, from, place).await?,
        };
        let (from, ignore, held, content) = self.origin(given, place).await?;
        let mut sources = Vec::new();
        for text in &copy.files.sources {
            let path = text.expand(self.state.scope())?;
            let (from, ignore, held) = (from.clone(), Arc::clone(&ignore), held.clone());
            sources.push(Wanted { from, ignore, path, unpacks: false, _held: held });
        }
        let put = self.put(&copy.files, sources, copy.parents, place)?;
        self.copy_files(instruction, put, content, step).await
    }

    async fn add(
        &self,
        instruction: &Instruction,
        add: &Add,
        step: &mut Step,
    ) -> Result<Done, BuildError> {
        let (place, scope, store) = (&instruction.place, self.state.scope(), &self.solver.store);
        let reach = &self.solver.reach;
        let checksum = add.checksum.as_ref().map(|text| text.expand(scope)).transpose()?;
        let (mut sources, mut fetched) = (Vec::new(), 0);
        for text in &add.files.sources {
            if fetched == MOST_OPENED {
                let why = format!("ADD supports at most {MOST_OPENED} URLs; split it into several instructions");
                return Err(at(text.place())(why));
            }
            let path = text.expand(scope)?;
            let failed = |error: std::io::Error| text.place().error(format!("{path}: {error}"));
            if let Some(mut repository) = Repository::parse(&path) {
                step.run().await;
                if let Some(commit) = &checksum {
                    repository.commit.clone_from(commit);
                }
                let keep_git = add.keep_git_dir.unwrap_or(false);
                let _turn = self.solver.fetches.acquire().await;
                let cloned = git::clone(store, &repository, keep_git, reach).await;
                sources.push(all_of(cloned.map_err(failed)?));
                fetched += 1;
                continue;
            }
            if fetch::is_address(&path) {
                step.run().await;
                let checksum: Option<Digest> = match &checksum {
                    Some(text) => Some(text.parse().map_err(at(place))?),
                    None => None,
                };
                let _turn = self.solver.fetches.acquire().await;
                let got = fetch::download(store, &path, None, checksum.as_ref(), reach).await;
                let (opened, name) = got.map_err(failed)?;
                // Neutralize glob characters in the file name.
                let path = name.replace(['*', '?', '[', '\\'], "?");
                let unpacks = add.unpack.unwrap_or(false);
                sources.push(Wanted { path, unpacks, ..all_of(opened) });
                fetched += 1;
                continue;
            }
            if checksum.is_some() {
                let why = "--checksum is only supported for URL and Git sources";
                return Err(at(text.place())(why));
            }
            let given = self.solver.context("", place).await?;
            let (from, ignore, held, _) = self.origin(given, place).await?;
            let unpacks = add.unpack.unwrap_or(true);
            sources.push(Wanted { from, ignore, path, unpacks, _held: held });
        }
        let put = self.put(&add.files, sources, false, place)?;
        self.copy_files(instruction, put, None, step).await
    }

    /// Creates the WORKDIR directory, owned by the current user.
    async fn make_working_dir(
        &self,
        instruction: &Instruction,
        step: &mut Step,
    ) -> Result<Done, BuildError> {
        let path = self.state.working_dir().to_owned();
        let user = self.state.config().get("User").and_then(Value::as_str).unwrap_or_default();
        let (user, files, now) = (user.to_owned(), self.files.clone(), self.seconds());
        let work = move |mason: Mason| mason.folder(&files, Path::new(&path), &user, now);
        self.lay(instruction, Vec::new(), step, work).await
    }

    /// Opens a COPY source. Also returns its layers if it is an image or a stage.
    pub(in crate::build) async fn origin(
        &self,
        given: Given,
        place: &Place,
    ) -> Result<(plan::Origin, Arc<Ignore>, Option<Opened>, Option<Files>), BuildError> {
        match given {
            Given::Context(context) => {
                let (from, ignore) = (context.origin.clone(), Arc::clone(&context.ignore));
                Ok((from, ignore, Some(context), None))
            }
            Given::Files(files) => {
                let tree = files.tree(&self.solver.store).map_err(at(place))?;
                let from = plan::Origin { tree, keeps_owners: true, replaces: false };
                Ok((from, Arc::default(), None, Some(files)))
            }
        }
    }

    fn put(
        &self,
        files: &Copied,
        sources: Vec<Wanted>,
        parents: bool,
        place: &Place,
    ) -> Result<Put, BuildError> {
        let scope = self.state.scope();
        let mut destination = files.destination.expand(scope)?;
        if destination.is_empty() {
            destination.push('.');
        }
        if matches!(destination.rsplit('/').next(), Some("." | "..")) {
            destination.push('/');
        }
        if !destination.starts_with('/') {
            destination = format!("{}/{destination}", self.state.working_dir());
        }
        let tree = self.files.tree(&self.solver.store).map_err(at(place))?;
        let owner = match &files.chown {
            None => None,
            Some(text) => {
                let found = chown::find(&text.expand(scope)?, &tree);
                Some(found.map_err(at(text.place()))?)
            }
        };
        let chmod = match &files.chmod {
            None => None,
            Some(text) => Some(text.expand(scope)?.parse::<Chmod>().map_err(at(text.place()))?),
        };
        let texts = files.heredocs.iter().map(|one| Ok((one.name.clone(), one.expand(scope)?)));
        Ok(Put {
            image: (!files.link).then_some(tree),
            sources,
            texts: texts.collect::<Result<_, BuildError>>()?,
            destination,
            manner: Manner { owner, chmod },
            exclude: Arc::new(files.exclude.clone()),
            parents,
            now: self.seconds(),
        })
    }

    /// Executes COPY or ADD. `content` holds the source layers when copying from an image or a
    /// stage.
    async fn copy_files(
        &self,
        instruction: &Instruction,
        put: Put,
        content: Option<Files>,
        step: &mut Step,
    ) -> Result<Done, BuildError> {
        // Keep the source layers leased in case their image is removed.
        let _held = content.clone();
        // If the source and destination digests are known, the cache can be checked without reading
        // any files.
        let mut keys = Vec::new();
        let image = if put.image.is_none() { Files::default() } else { self.files.clone() };
        if let Some(content) = content.filter(Files::is_settled)
            && image.is_settled()
        {
            let (from, to) = (content.diff_ids().await?, image.diff_ids().await?);
            let paths: Vec<&String> = put.sources.iter().map(|source| &source.path).collect();
            let key = json!({
                "from": from, "to": to, "paths": paths, "at": put.destination, "texts": put.texts,
                "manner": format!("{:?} {:?} {}", put.manner, put.exclude, put.parents),
                "epoch": self.solver.spec.source_date_epoch,
            });
            keys.push(Digest::of(key.to_string().as_bytes()));
        }
        if let Some(found) = self.find(keys.clone()).await? {
            return Ok(found);
        }
        self.lay(instruction, keys, step, move |mason| mason.put(&put)).await
    }

    pub(in crate::build) fn mason(&self, keys: Vec<Digest>, about: &str) -> Mason {
        Mason {
            store: Arc::clone(&self.solver.store),
            stop: self.solver.stop.clone(),
            epoch: self.solver.spec.source_date_epoch,
            created: self.created(),
            is_fresh: self.is_fresh,
            keys,
            told: Arc::clone(&self.solver.told),
            imported: Arc::clone(&self.solver.imported),
            twins: Arc::clone(&self.solver.twins),
            shared: Arc::clone(&self.solver.shared),
            hashing: Arc::clone(&self.solver.hashing),
            about: Digest::of(about.as_bytes()),
        }
    }

    /// Looks up a cached step result.
    pub(in crate::build) async fn find(
        &self,
        keys: Vec<Digest>,
    ) -> Result<Option<Done>, BuildError> {
        let (mason, store) = (self.mason(keys, ""), &self.solver.store);
        // The lookup is cheaper than a thread handoff unless a cache write is in progress.
        if !store.writes_step() {
            return Ok(mason.find());
        }
        Ok(store.blocking("the build cache", move |_| Ok(mason.find())).await?)
    }

    /// Builds a layer on a blocking thread and caches the result.
    async fn lay(
        &self,
        instruction: &Instruction,
        keys: Vec<Digest>,
        step: &mut Step,
        work: impl FnOnce(Mason) -> Result<(Done, Mason), CopyError> + Send + 'static,
    ) -> Result<Done, BuildError> {
        step.run().await;
        let _turn = self.solver.turns.acquire().await;
        let mason = self.mason(keys, &instruction.original);
        let laid = self.solver.store.spawn(move |_| work(mason)).await;
        let laid = laid.map_err(|_| BuildError::Stopped)?;
        let (done, mason) = laid.map_err(at(&instruction.place))?;
        if let Some(layer) = done.layer.clone().filter(|_| !done.is_kept) {
            let (about, keys) = (mason.about, mason.keys);
            let keys = async move { Ok(keys) };
            self.remember(instruction, about, Some(layer), done.created, keys);
        }
        Ok(done)
    }

    /// Caches a result in the background once its digest is known. The build waits for this before
    /// it returns.
    pub(in crate::build) fn remember(
        &self,
        instruction: &Instruction,
        about: Digest,
        layer: Option<Arc<Layer>>,
        created: SystemTime,
        keys: impl Future<Output = Result<Vec<Digest>, ImageError>> + Send + 'static,
    ) {
        let told = Arc::clone(&self.solver.told);
        self.remember_as(instruction.original.clone(), told, about, layer, created, keys);
    }

    /// Caches a result in the background under a custom description, and adds its record to `told`.
    pub(in crate::build) fn remember_as(
        &self,
        description: String,
        told: Steps,
        about: Digest,
        layer: Option<Arc<Layer>>,
        created: SystemTime,
        keys: impl Future<Output = Result<Vec<Digest>, ImageError>> + Send + 'static,
    ) {
        let store = Arc::clone(&self.solver.store);
        let work = async move {
            let layer = match layer {
                Some(layer) => Some(layer.diff_id().await?),
                None => None,
            };
            let (keys, made) = (keys.await?, Made { description, layer, created, about });
            let one = Told { keys: keys.clone(), made: made.clone() };
            told.lock().unwrap_or_else(PoisonError::into_inner).push(one);
            store.blocking("the build cache", move |store| store.keep_step(&keys, made)).await
        };
        let mut here = self.solver.here.clone();
        // Nothing is sent on this channel. It closes when the build ends.
        let given_up = async move {
            while here.changed().await.is_ok() {}
            tokio::time::sleep(PATIENCE).await;
        };
        let task = tokio::spawn(async move {
            tokio::select! {
                done = work => {
                    if let Err(error) = done {
                        tracing::warn!(%error, "cannot cache build step result");
                    }
                }
                () = given_up => {}
            }
        });
        self.solver.kept.lock().unwrap_or_else(PoisonError::into_inner).push(task);
    }

    /// Returns the creation time for new layers: `SOURCE_DATE_EPOCH` if set, otherwise the current
    /// time.
    pub(in crate::build) fn created(&self) -> SystemTime {
        match self.solver.spec.source_date_epoch.map(u64::try_from) {
            Some(Ok(epoch)) => UNIX_EPOCH + Duration::from_secs(epoch),
            _ => SystemTime::now(),
        }
    }

    fn seconds(&self) -> i64 {
        let now = self.solver.spec.source_date_epoch.map_or(self.solver.now, |_| self.created());
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        i64::try_from(now).unwrap_or(0)
    }
}

/// Creates a stage base from a named context: either an image, or a directory that is copied into a
/// layer.
async fn begin_with_context(
    solver: &Arc<Solver>,
    name: &str,
    platform: &Platform,
    place: &Place,
) -> Result<Beginning, BuildError> {
    let globals = &solver.plan.globals;
    if let Some(image) = solver.images.get(name) {
        let base = solver.image(image, platform, |_| {}).await.map_err(at(place))?;
        let state = StageState::new(globals, base.config);
        return Ok((state, base.files, base.document, base.history));
    }
    let Given::Context(context) = solver.context(name, place).await? else {
        return Err(BuildError::Stopped);
    };
    let (store, stop) = (Arc::clone(&solver.store), solver.stop.clone());
    let put = Put::all(context, solver.now);
    let mason = Mason {
        store,
        stop,
        epoch: solver.spec.source_date_epoch,
        created: solver.now,
        is_fresh: false,
        keys: Vec::new(),
        told: Arc::clone(&solver.told),
        imported: Arc::clone(&solver.imported),
        twins: Arc::clone(&solver.twins),
        shared: Arc::clone(&solver.shared),
        hashing: Arc::clone(&solver.hashing),
        about: Digest::of(name.as_bytes()),
    };
    let _turn = solver.turns.acquire().await;
    let laid = solver.store.spawn(move |_| mason.put(&put)).await;
    let (done, _) = laid.map_err(|_| BuildError::Stopped)?.map_err(at(place))?;
    let has_layer = done.layer.is_some();
    let files = done.layer.map_or_else(Files::default, |layer| Files::default().with(layer));
    let state = StageState::new(globals, RunConfig::new());
    let created_by = format!("FROM {name}");
    let past = Past::Own { created_by, created: has_layer.then_some(done.created), has_layer };
    Ok((state, files, configuration_for(platform), vec![past]))
}

type Beginning = (StageState, Files, Map<String, Value>, Vec<Past>);

//! Executes the instructions of one stage in order.

mod base;
mod copy_sources;
mod layers;
mod step_cache;

use std::sync::Arc;

use futures_util::future::try_join_all;
use serde_json::{Map, Value};
use shoal_dockerfile::{Instruction, Kind, Origin, StageState};
use shoal_proto::spec::platform::Platform;

use self::base::{image_bytes, initial_state};
use super::solver::{HistoryEntry, Solver, Stage};
use super::stage_rootfs::StageRootfs;
use crate::build::copy::layer::StepOutcome;
use crate::build::copy::link_flag::PendingStep;
use crate::build::error::{BuildError, at};
use crate::concurrency::blocking::run_blocking;
use crate::oci::manifest::MAX_LAYERS;

/// A stage that is being built.
pub(in crate::build) struct StageBuilder<'a> {
    pub(in crate::build) solver: &'a Arc<Solver>,
    pub(in crate::build) number: usize,
    pub(in crate::build) state: StageState,
    pub(in crate::build) files: StageRootfs,
    pub(in crate::build) platform: Platform,
    /// Whether the stage ignores cached results.
    pub(in crate::build) no_cache: bool,
    /// The platform fields of the image config.
    document: Map<String, Value>,
    history: Vec<HistoryEntry>,
    /// The base's ONBUILD instructions, which run before those of the stage.
    triggers: Vec<Instruction>,
    pub(in crate::build) names: StepNamer,
}

/// Generates step names such as `[build 2/5] RUN make`.
#[derive(Clone)]
pub(in crate::build) struct StepNamer {
    stage: String,
    next: usize,
    total: usize,
}

impl StepNamer {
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

fn count_steps(instructions: &[Instruction]) -> usize {
    instructions.iter().filter(|instruction| is_step(instruction)).count()
}

/// Returns whether `--no-cache` or `--no-cache-filter` applies to the stage `number`.
fn ignores_cache(solver: &Solver, number: usize) -> bool {
    let stage = &solver.file.stages[number];
    solver.spec.no_cache
        || solver.spec.no_cache_filter.iter().any(|filter| {
            stage.name.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(filter))
                || filter.parse() == Ok(number)
        })
}

impl<'a> StageBuilder<'a> {
    /// Resolves the stage's base and creates its initial state.
    pub(in crate::build) async fn begin(
        solver: &'a Arc<Solver>,
        number: usize,
    ) -> Result<Self, BuildError> {
        let stage = &solver.file.stages[number];
        let planned = &solver.plan.stages[number];
        let location = &stage.location;
        let platform = match &planned.platform {
            Some(platform) => platform.parse().map_err(at(location))?,
            None => solver.platform.clone(),
        };

        let has_image = matches!(planned.base, Origin::Image(_) | Origin::Context(_));
        let name = match (&stage.name, solver.file.stages.len()) {
            (Some(name), _) => format!("{name} "),
            (None, 1) => String::new(),
            (None, _) => format!("stage-{number} "),
        };
        let total = count_steps(&stage.instructions) + usize::from(has_image);
        let mut names = StepNamer { stage: name, next: 0, total };
        let no_cache = ignores_cache(solver, number);

        let (mut state, files, document, history) =
            initial_state(solver, number, &platform, &mut names).await?;
        // Charge the base to the memory budget. `initial_state` has already charged a base stage.
        if !matches!(planned.base, Origin::Stage(_)) {
            state.count(image_bytes(&document, &history), location)?;
        }

        let triggers = if planned.is_replaced {
            Vec::new()
        } else {
            run_blocking(|| state.take_triggers(stage))?
        };
        names.total += count_steps(&triggers);

        Ok(Self {
            solver,
            number,
            state,
            files,
            platform,
            no_cache,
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
        let from_dockerfile = match solver.plan.stages[self.number].is_replaced {
            true => &[][..],
            false => &solver.file.stages[self.number].instructions[..],
        };
        let all: Vec<&Instruction> = triggers.iter().chain(from_dockerfile).collect();
        let (mut linked_steps, linked_work) = run_blocking(|| self.start_linked_steps(&all));

        let execute = async {
            for (number, instruction) in all.iter().enumerate() {
                self.execute(instruction, linked_steps.remove(&number)).await?;
            }
            Ok::<_, BuildError>(())
        };
        tokio::try_join!(execute, try_join_all(linked_work))?;

        let Self { state, files, document, history, platform, .. } = self;
        Ok(Stage { state, files, document, history, platform })
    }

    /// Returns a copy of this stage with the given state and no layers.
    pub(in crate::build) fn detached(&self, state: StageState) -> Self {
        Self {
            solver: self.solver,
            number: self.number,
            state,
            files: StageRootfs::default(),
            platform: self.platform.clone(),
            no_cache: self.no_cache,
            document: Map::new(),
            history: Vec::new(),
            triggers: Vec::new(),
            names: self.names.clone(),
        }
    }

    /// Applies one instruction to the stage and adds it to the history. `started_early` is the
    /// pending result of a `--link` step.
    async fn execute(
        &mut self,
        instruction: &Instruction,
        started_early: Option<PendingStep>,
    ) -> Result<(), BuildError> {
        run_blocking(|| self.state.apply(instruction))?;
        // Yield so that a long run of metadata instructions cannot starve other tasks or delay
        // cancellation.
        tokio::task::yield_now().await;
        let created_by = instruction.original.clone();
        if !is_step(instruction) {
            self.history.push(HistoryEntry::Built { created_by, created: None, has_layer: false });
            return Ok(());
        }

        let name = self.names.next(&instruction.original);
        let done = match started_early {
            Some(done) => done.await.map_err(|_| BuildError::Stopped)?,
            None => self.step(instruction, name).await?,
        };

        let has_layer = done.layer.is_some();
        if has_layer && self.files.is_full() {
            let message = format!(
                "an image can have at most {MAX_LAYERS} layers; combine steps, or copy the result \
                 into a new stage"
            );
            return Err(instruction.location.error(message).into());
        }

        self.files = self.files.after(&done.id, done.layer);
        // Except for RUN, a step without changes may not be cached, so a timestamp would give every
        // build a different image ID.
        let is_run = matches!(instruction.kind, Kind::Run(_));
        let created = (has_layer || is_run).then_some(done.created);
        self.history.push(HistoryEntry::Built { created_by, created, has_layer });
        Ok(())
    }

    /// Executes a step and reports its progress.
    pub(in crate::build) async fn step(
        &self,
        instruction: &Instruction,
        name: String,
    ) -> Result<StepOutcome, BuildError> {
        let mut step = self.solver.report.step(name);
        let _start_permit = self.solver.admit(self.number, instruction).await?;
        let done = match &instruction.kind {
            Kind::Run(run) => self.run(instruction, run, &mut step).await,
            Kind::Copy(copy) => self.copy(instruction, copy, &mut step).await,
            Kind::Add(add) => self.add(instruction, add, &mut step).await,
            _ => self.create_working_dir(instruction, &mut step).await,
        };
        match &done {
            Ok(done) => step.finish(done.is_cached).await,
            Err(BuildError::Stopped) => {}
            Err(error) => step.fail(&error.reason()).await,
        }
        done
    }
}

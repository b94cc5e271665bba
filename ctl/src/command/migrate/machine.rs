//! The order of a migration's steps, and the recovery from each failure. Performs no I/O itself.
//!
//! Wherever the process dies, two invariants hold:
//!
//! - While the stack exists, Docker's containers are stopped and have no restart policy.
//! - Once the stack is open, only [`undo`] removes it, and its volumes are kept.

#[cfg(test)]
mod tests;

use anyhow::{anyhow, bail};

use super::journal::{Journal, Phase};

/// An operation on Docker or Shoal. Each can be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Shows the plan, obtains consent and enters Docker's containers in the journal.
    Plan,
    /// Copies the images and volumes while Docker serves.
    Copy,
    DisableRestart,
    StopDocker,
    CopyChanges,
    /// Fails if a container of the project runs in Docker, or has run since it was stopped.
    CheckDocker,
    /// Deploys the stack with its ports closed.
    Deploy,
    AwaitHealth,
    Open,
    /// Removes the stack and waits until its tasks are gone.
    RemoveStack,
    RemoveCopies,
    /// Restores the restart policies, and starts the containers that were running.
    StartDocker,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum StackState {
    #[default]
    Absent,
    /// Deployed with its ports closed.
    Closed,
    /// Serving clients.
    Open,
}

/// The two engines and the journal's storage.
pub(super) trait Engines {
    fn project(&self) -> &str;
    /// Returns whether clients can reach the planned stack even while it is closed.
    fn is_exposed(&self) -> bool;
    /// Shows an error without waiting for the recovery from it.
    fn report(&self, error: &anyhow::Error);
    async fn save(&mut self, journal: &Journal) -> anyhow::Result<()>;
    async fn stack_state(&mut self) -> anyhow::Result<StackState>;
    async fn run(&mut self, step: Step, journal: &mut Journal) -> anyhow::Result<()>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Migrated,
    AlreadyMigrated,
}

/// The changes that a return to Docker has to reverse.
#[derive(Debug, Clone, Copy)]
struct Attempt {
    may_have_stack: bool,
    /// Whether dockerd may still be executing the stop request of a process that was killed.
    may_be_stopping: bool,
}

/// Migrates the project, or completes an interrupted migration.
pub(super) async fn migrate(
    engines: &mut impl Engines,
    journal: &mut Journal,
) -> anyhow::Result<Outcome> {
    let project = engines.project().to_owned();
    let stack = reconcile(engines, journal).await?;
    match (journal.phase, stack) {
        (Phase::Migrated, StackState::Absent) => bail!(
            "{project} was migrated, and its stack was removed; run \"ctl stack deploy\" to use \
             Shoal's data again, or \"ctl migrate --undo {project}\" to return to Docker's"
        ),
        (Phase::Migrated, _) => {
            engines.run(Step::CheckDocker, journal).await?;
            return Ok(Outcome::AlreadyMigrated);
        }
        (Phase::Undoing, _) => {
            bail!("the return to Docker is unfinished; run \"ctl migrate --undo {project}\" first")
        }
        (Phase::Switching, StackState::Open) => bail!(
            "stack {project} was deployed or opened by hand during the migration; keep it, or run \
             \"ctl migrate --undo {project}\""
        ),
        _ => {}
    }

    let is_resumed = journal.is_interrupted();
    let mut attempt = Attempt { may_have_stack: is_resumed, may_be_stopping: is_resumed };
    if let Err(error) = switch(engines, journal, &mut attempt).await {
        if journal.phase == Phase::InDocker {
            return Err(error);
        }
        engines.report(&error);
        revert(engines, journal, attempt).await?;
        let kept = match journal.has_writes {
            true => "; Shoal's volumes were kept, because clients may have written to them",
            false => "",
        };
        bail!("the migration failed, and {project} is back in Docker{kept}");
    }

    // A request that fails may still take effect, so this step is never reverted.
    if let Err(error) = engines.run(Step::Open, journal).await {
        engines.report(&error);
        bail!("the ports may still be closed; run \"ctl migrate {project}\" again");
    }
    journal.has_writes = true;
    enter_phase(engines, journal, Phase::Migrated).await?;
    Ok(Outcome::Migrated)
}

/// Returns to Docker from a finished or interrupted migration.
pub(super) async fn undo(engines: &mut impl Engines, journal: &mut Journal) -> anyhow::Result<()> {
    reconcile(engines, journal).await?;
    let attempt = Attempt { may_have_stack: true, may_be_stopping: journal.is_interrupted() };
    if journal.phase == Phase::Migrated {
        enter_phase(engines, journal, Phase::Undoing).await?;
    }
    revert(engines, journal, attempt).await
}

/// Updates the journal with what has happened to the stack since an interruption, and returns the
/// stack's state.
async fn reconcile(
    engines: &mut impl Engines,
    journal: &mut Journal,
) -> anyhow::Result<StackState> {
    let stack = engines.stack_state().await?;
    let phase = match (journal.phase, stack) {
        // Docker may have run in the meantime, so the copies cannot be used.
        (Phase::Opening, StackState::Closed) | (Phase::Switching, StackState::Open) => {
            Phase::Switching
        }
        (Phase::Opening, _) => Phase::Migrated,
        _ => return Ok(stack),
    };
    // Unless the stack is still closed, clients may have written to it.
    journal.has_writes |= stack != StackState::Closed;
    enter_phase(engines, journal, phase).await?;
    Ok(stack)
}

/// Takes every step before the opening of the ports.
async fn switch(
    engines: &mut impl Engines,
    journal: &mut Journal,
    attempt: &mut Attempt,
) -> anyhow::Result<()> {
    if attempt.may_have_stack {
        engines.run(Step::RemoveStack, journal).await?;
        attempt.may_have_stack = false;
    }

    engines.run(Step::Plan, journal).await?;
    engines.run(Step::Copy, journal).await?;

    journal.has_writes = false;
    enter_phase(engines, journal, Phase::Switching).await?;
    for step in [Step::DisableRestart, Step::StopDocker, Step::CopyChanges, Step::CheckDocker] {
        engines.run(step, journal).await?;
    }

    journal.has_writes = engines.is_exposed();
    engines.save(journal).await?;
    attempt.may_have_stack = true;
    for step in [Step::Deploy, Step::AwaitHealth, Step::CheckDocker] {
        engines.run(step, journal).await?;
    }

    enter_phase(engines, journal, Phase::Opening).await
}

/// Returns the project to Docker. Shoal's copies of the volumes are removed only if no client can
/// have written to them.
async fn revert(
    engines: &mut impl Engines,
    journal: &mut Journal,
    attempt: Attempt,
) -> anyhow::Result<()> {
    let steps = async {
        if attempt.may_have_stack {
            // Another user may have created a stack of this name since the plan.
            if !journal.has_writes && engines.stack_state().await? == StackState::Open {
                bail!("stack {} is serving clients", engines.project());
            }
            engines.run(Step::RemoveStack, journal).await?;
        }
        if attempt.may_be_stopping {
            engines.run(Step::StopDocker, journal).await?;
        }

        engines.run(Step::StartDocker, journal).await?;
        if !journal.has_writes
            && let Err(error) = engines.run(Step::RemoveCopies, journal).await
        {
            engines.report(&error);
        }
        enter_phase(engines, journal, Phase::InDocker).await
    };

    let Err(error) = steps.await else { return Ok(()) };
    engines.report(&error);
    let project = engines.project();
    Err(anyhow!(
        "the return to Docker is unfinished, and {project} may be down; run \"ctl migrate --undo \
         {project}\""
    ))
}

/// Saves the journal with a new phase. `journal` changes only if the save succeeds.
async fn enter_phase(
    engines: &mut impl Engines,
    journal: &mut Journal,
    phase: Phase,
) -> anyhow::Result<()> {
    engines.save(&Journal { phase, ..journal.clone() }).await?;
    journal.phase = phase;
    Ok(())
}

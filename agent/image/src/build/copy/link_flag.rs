//! Starts `COPY --link` and `ADD --link` steps as soon as their stage starts, because they do not
//! depend on earlier layers.

use std::collections::BTreeMap;

use shoal_dockerfile::{CopyArgs, Instruction, Kind, StageState};
use tokio::sync::oneshot;

use super::layer::StepOutcome;
use crate::build::error::BuildError;
use crate::build::solve::stage::{StageBuilder, is_step};
use crate::oci::manifest::MAX_LAYERS;

/// Estimated memory in bytes for a started step, excluding its variables and config.
const STEP_OVERHEAD: usize = 8 << 10;

/// The pending result of a step that was started early.
pub(in crate::build) type PendingStep = oneshot::Receiver<StepOutcome>;

impl<'a> StageBuilder<'a> {
    /// Prepares the steps that can start early. Returns their pending results by instruction index,
    /// and the futures that produce them.
    pub(in crate::build) fn start_linked_steps<'i>(
        &self,
        all: &[&'i Instruction],
    ) -> (
        BTreeMap<usize, PendingStep>,
        Vec<impl Future<Output = Result<(), BuildError>> + use<'a, 'i>>,
    ) {
        let mut pending = BTreeMap::new();
        let mut work = Vec::new();
        let Some(last) = all.iter().rposition(|instruction| linked(instruction).is_some()) else {
            return (pending, work);
        };
        if self.state.count(0, &all[last].location).is_err() {
            return (pending, work);
        }

        let mut state = self.state.clone();
        let mut names = self.names.clone();
        for (number, &instruction) in all[..=last].iter().enumerate() {
            // Errors are reported when the instruction is reached in order.
            if state.apply(instruction).is_err() || pending.len() >= MAX_LAYERS {
                break;
            }

            if !is_step(instruction) {
                continue;
            }
            let name = names.next(&instruction.original);
            if !is_independent(instruction, &state) {
                continue;
            }

            // Each step copies the stage state. Once the memory budget is exhausted, the remaining
            // steps run in order.
            if state.count(STEP_OVERHEAD, &instruction.location).is_err() {
                break;
            }

            let (sender, done) = oneshot::channel();
            pending.insert(number, done);
            let detached = self.detached(state.clone());
            work.push(async move {
                // The receiver is only dropped if the stage has already failed.
                let _ = sender.send(detached.step(instruction, name).await?);
                Ok::<_, BuildError>(())
            });
        }
        (pending, work)
    }
}

/// Returns the arguments of a COPY or ADD that uses `--link`.
fn linked(instruction: &Instruction) -> Option<&CopyArgs> {
    let files = match &instruction.kind {
        Kind::Copy(copy) => &copy.files,
        Kind::Add(add) => &add.files,
        _ => return None,
    };
    files.link.then_some(files)
}

/// Returns whether the instruction is independent of earlier layers. `--chown` with a user or group
/// name is not.
fn is_independent(instruction: &Instruction, state: &StageState) -> bool {
    let Some(files) = linked(instruction) else { return false };
    let is_number = |part: &str| part.is_empty() || part.parse::<u32>().is_ok();
    let are_numbers = |owner: String| owner.split(':').all(is_number);
    let owner = files.chown.as_ref().map(|text| text.expand(state.scope()));
    owner.is_none_or(|owner| owner.is_ok_and(are_numbers))
}

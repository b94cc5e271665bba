//! What has `--link` stands on nothing that is there: it begins with its stage, whatever the commands before it take.

use std::collections::BTreeMap;

use shoal_dockerfile::{Files, Instruction, Kind, StageState};
use tokio::sync::oneshot;

use super::layer::Done;
use crate::build::error::BuildError;
use crate::build::solve::stage::{Work, is_step};
use crate::oci::manifest::MAX_LAYERS;

/// Bytes that a step takes which has begun, besides its variables and settings; roughly.
const BEGUN: usize = 8 << 10;

/// The result of a step that has begun before its turn.
pub(in crate::build) type Coming = oneshot::Receiver<Done>;

impl<'a> Work<'a> {
    /// Returns the results by the instructions' numbers, and the work that they come of.
    pub(in crate::build) fn begin_early<'i>(
        &self,
        all: &[&'i Instruction],
    ) -> (BTreeMap<usize, Coming>, Vec<impl Future<Output = Result<(), BuildError>> + use<'a, 'i>>)
    {
        let (mut coming, mut work) = (BTreeMap::new(), Vec::new());
        let Some(last) = all.iter().rposition(|one| linked(one).is_some()) else {
            return (coming, work);
        };
        let (mut state, mut names) = (self.state.clone(), self.names.clone());
        for (number, &instruction) in all[..=last].iter().enumerate() {
            // What is wrong with it is told when its turn comes.
            if state.apply(instruction).is_err() || coming.len() >= MAX_LAYERS {
                break;
            }
            if !is_step(instruction) {
                continue;
            }
            let name = names.next(&instruction.original);
            if !stands_alone(instruction, &state) {
                continue;
            }
            // Each has a copy of its own. Those that there is no room for wait for their turn.
            if state.count(BEGUN, &instruction.place).is_err() {
                break;
            }
            let (sender, done) = oneshot::channel();
            coming.insert(number, done);
            let own = self.bare(state.clone());
            work.push(async move {
                // Who does not ask for it any more has failed himself.
                let _ = sender.send(own.step(instruction, name).await?);
                Ok::<_, BuildError>(())
            });
        }
        (coming, work)
    }
}

/// What an instruction copies with `--link`.
fn linked(instruction: &Instruction) -> Option<&Files> {
    let files = match &instruction.kind {
        Kind::Copy(copy) => &copy.files,
        Kind::Add(add) => &add.files,
        _ => return None,
    };
    files.link.then_some(files)
}

/// Whether an instruction needs nothing of the files that are there, as names of owners do.
fn stands_alone(instruction: &Instruction, state: &StageState) -> bool {
    let Some(files) = linked(instruction) else { return false };
    let is_number = |part: &str| part.is_empty() || part.parse::<u32>().is_ok();
    let are_numbers = |owner: String| owner.split(':').all(is_number);
    let owner = files.chown.as_ref().map(|text| text.expand(state.scope()));
    owner.is_none_or(|owner| owner.is_ok_and(are_numbers))
}

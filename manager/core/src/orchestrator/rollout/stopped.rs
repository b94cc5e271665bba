//! Evaluates the progress of a stop, and rollouts that a stop has interrupted.

use shoal_proto::v1::{RemedyKind, RunState};

use super::{Progress, RolloutOutcome, RolloutTarget};
use crate::orchestrator::run_state::remaining;
use crate::store::{Service, Store};

/// Returns the outcome, or `None` if the service is started and was expected to be.
pub(super) fn evaluate(
    store: &Store,
    service: &Service,
    awaited: &RolloutTarget,
) -> Option<(RolloutOutcome, Option<Progress>)> {
    let name = &service.spec.name;
    let outcome = match (service.run.state(), awaited.is_stopped) {
        (RunState::Started, false) => return None,
        (RunState::Started | RunState::Restarting, true) => {
            RolloutOutcome::Failed(vec![format!("service {name} was started by another request")])
        }
        (RunState::Stopped, false) => RolloutOutcome::Failed(vec![format!(
            "service {name} was stopped; run \"{}\" to start it",
            RemedyKind::StartService.of(name)
        )]),
        (state, _) => match remaining(store, service).map(|task| task.is_live()).max() {
            None if state == RunState::Stopped => RolloutOutcome::Converged,
            None => RolloutOutcome::InProgress(Vec::new()),
            Some(is_waiting) => {
                let text = if is_waiting { "its dependents stop first" } else { "stopping" };
                RolloutOutcome::InProgress(vec![format!("{name}: {text}")])
            }
        },
    };
    Some((outcome, None))
}

//! Tells which canaries a deploy starts, and which of its other changes do not wait for them.

use std::sync::Arc;

use shoal_proto::api::time::std_duration;
use shoal_proto::v1::{Canary, CanaryState, RemedyKind, UpdateState};

use super::DeploySummary;
use crate::orchestrator::{canary, run_state};
use crate::store::{Change, Changes, Object, Service, Store};

/// Adds the notes to `summary`. `changes` are those of the deploy.
pub(super) fn add(store: &Store, changes: &Changes, summary: &mut DeploySummary) {
    let starts_canary = |change: &Change| match change {
        Change::Put { object: Object::Service(service), .. } => canary_of(store, service).is_some(),
        _ => false,
    };
    if !changes.as_slice().iter().any(starts_canary) {
        return;
    }

    // The commit reports conflicts.
    let mut after = store.clone();
    if after.apply(store.version() + 1, changes.as_slice().to_vec()).is_err() {
        return;
    }
    let Some(stack) = summary.stack.and_then(|id| after.stack(id)) else { return };

    let mut changed: Vec<&Arc<Service>> = after.stack_services(stack.id).collect();
    changed
        .retain(|new| store.service(new.id).is_none_or(|old| old.spec_version != new.spec_version));
    changed.sort_by_key(|service| &service.spec.name);

    let mut not_waiting = Vec::new();
    for service in changed {
        let name = &service.spec.name;
        if let Some(Canary { replicas, duration }) = canary_of(store, service) {
            let end = match duration {
                Some(duration) => format!("for {:?}", std_duration(&duration)),
                None => format!("until \"{}\"", RemedyKind::ApproveCanary.of(&stack.spec.name)),
            };
            let note = format!("service {name} updates {replicas} of its tasks, and waits {end}");
            summary.notes.push(note);
        } else if !waits_for_canary(store, &after, service) {
            not_waiting.push(name.as_str());
        }
    }

    if !not_waiting.is_empty() {
        let names = not_waiting.join(", ");
        summary.notes.push(format!("these services change without waiting for a canary: {names}"));
    }
}

/// Returns the canary with which the update of `new` begins. `store` is the state before the deploy.
fn canary_of(store: &Store, new: &Service) -> Option<Canary> {
    let canary = new.spec.update?.canary?;
    let has_begun = new.update.state() == UpdateState::Updating
        && new.update.canary() == CanaryState::Unspecified;
    (has_begun && !canary::is_skipped(store, new)).then_some(canary)
}

fn waits_for_canary(before: &Store, after: &Store, service: &Service) -> bool {
    let is_sibling = |other: &Service| other.stack == service.stack;
    let mut needed = run_state::dependencies(after, vec![service], is_sibling).into_values();
    !service.is_job()
        && !canary::is_skipped(before, service)
        && needed.any(|other| canary_of(before, other).is_some())
}

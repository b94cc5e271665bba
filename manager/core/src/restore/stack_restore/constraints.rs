//! Adapts the placement constraints of a backup whose nodes are gone, and keeps the imposed ones.

use std::slice;

use shoal_proto::api::grant::imposed_constraints;
use shoal_proto::v1::{NodeState, StackSpec, service_mode::Mode};

use super::commit::IMPOSED_LABEL;
use crate::rules::placement::PlacementRules;
use crate::stack::history::imposed;
use crate::store::{Node, Store};

fn meets(node: &Node, constraints: &[String]) -> bool {
    PlacementRules::from_constraints(constraints).violation(node).is_none()
}

/// Records in `stack` the constraints that were imposed on it in `backup`. Leaves out those that no
/// node meets and nobody has any more, because no command could lift them, and returns warnings.
pub(super) fn mark_imposed(store: &Store, backup: &Store, stack: &mut StackSpec) -> Vec<String> {
    let (mut kept, mut warnings) = (Vec::new(), Vec::new());
    for constraint in imposed::of_stack(store, backup, &stack.name) {
        let rules = PlacementRules::from_imposed(slice::from_ref(&constraint));
        let is_met = store.nodes().any(|node| rules.violation(node).is_none());
        let is_held = store
            .tokens()
            .any(|token| imposed_constraints(&token.access.grants).contains(&constraint));
        if is_met || is_held {
            kept.push(constraint);
        } else {
            warnings.push(format!(
                "no node meets the backup's imposed constraint {constraint}, so it is not restored"
            ));
        }
    }

    for service in stack.services.iter_mut().flat_map(|service| &mut service.spec) {
        service.labels.remove(IMPOSED_LABEL);
        if !kept.is_empty() {
            service.labels.insert(IMPOSED_LABEL.to_owned(), kept.join("\n"));
        }
    }
    warnings
}

/// Replaces the constraints that no reachable node meets with the service's current constraints, or
/// else pins the service to `fallback`. Returns a warning for each change.
pub(super) fn adapt(store: &Store, stack: &mut StackSpec, fallback: Option<&Node>) -> Vec<String> {
    let is_met = |constraints: &[String]| {
        store
            .nodes()
            .any(|node| node.status.state() == NodeState::Ready && meets(node, constraints))
    };

    let mut warnings = Vec::new();
    for service in stack.services.iter_mut().flat_map(|service| &mut service.spec) {
        let mode = service.mode.as_ref().and_then(|mode| mode.mode.as_ref());
        let is_global = matches!(mode, Some(Mode::Global(_) | Mode::GlobalJob(_)));
        let placement = service.task.as_mut().and_then(|task| task.placement.as_mut());
        let old = placement.map(|placement| &mut placement.constraints);
        let Some(old) = old.filter(|old| !is_global && !is_met(old)) else { continue };

        let current = store.service_by_name(&service.name);
        let current = current
            .map(|current| current.spec.task().placement.clone().unwrap_or_default().constraints);
        let pinned = fallback.map(|node| {
            let kept =
                old.iter().filter(|constraint| meets(node, slice::from_ref(*constraint))).cloned();
            kept.chain([format!("node.hostname=={}", node.spec.name)]).collect()
        });
        let Some(new) = current.filter(|current| is_met(current)).or(pinned) else { continue };

        warnings.push(format!(
            "no reachable node meets the constraints [{}] of service {}, so it gets [{}]; change the \
             compose file too",
            old.join(", "),
            service.name,
            new.join(", ")
        ));
        *old = new;
    }
    warnings
}

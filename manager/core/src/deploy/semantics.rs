//! Warns when a deployment changes how services react to failures. Adding or removing a `deploy`
//! section has this effect, which is easy to overlook.

use std::collections::BTreeMap;

use shoal_proto::v1::{StackSpec, TaskSpec, UnhealthyAction};

use crate::store::Store;

/// Returns one warning for each kind of change, with the services that it affects.
pub(super) fn change_warnings(store: &Store, stack: &StackSpec) -> Vec<String> {
    let mut changed: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for spec in stack.services.iter().filter_map(|declared| declared.spec.as_ref()) {
        let old = store.service_by_name(&spec.name).and_then(|old| old.spec.task.as_ref());
        if let Some(text) = old.zip(spec.task.as_ref()).and_then(|(old, new)| describe(old, new)) {
            changed.entry(text).or_default().push(&spec.name);
        }
    }
    changed.into_iter().map(|(text, names)| format!("{}: {text}", names.join(", "))).collect()
}

fn describe(old: &TaskSpec, new: &TaskSpec) -> Option<String> {
    let mut parts = Vec::new();
    if old.semantics != new.semantics {
        let semantics = new.semantics();
        parts.push(format!("{semantics} semantics now apply because the deploy section changed"));
    }
    if old.on_unhealthy != new.on_unhealthy {
        let reaction = match new.on_unhealthy() {
            UnhealthyAction::Restart => "stopped and replaced",
            UnhealthyAction::Report => "reported and left running",
        };
        parts.push(format!("unhealthy containers are now {reaction} (see x-shoal-on-unhealthy)"));
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}

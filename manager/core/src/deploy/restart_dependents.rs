//! Implements `restart: true` on dependencies (compose specification, "depends_on"). Updating a
//! service's spec replaces the tasks of such dependents in the same change. Automatic task restarts
//! do not.

use std::collections::BTreeSet;

use shoal_proto::v1::{ServiceSpec, TaskSpec};

use super::rename::Renamed;
use crate::clock_random::Context;
use crate::rules::revision;
use crate::store::{Changes, Service, Store};

/// Forces an update of the services in `specs` whose dependencies get new tasks. Services in
/// `renamed` always get new tasks.
pub(crate) fn restart_in_stack(
    store: &Store,
    specs: &mut [ServiceSpec],
    renamed: &Renamed<'_>,
    context: &Context<'_>,
) {
    let is_renewed = |spec: &&ServiceSpec| {
        let old = store.service_by_name(&spec.name);
        let is_changed = old.is_some_and(|old| {
            let new = revision::with_spec(store, old, (*spec).clone(), "", context);
            new.service.spec_version != old.spec_version
        });
        is_changed || renamed.contains_key(&spec.name)
    };
    let mut renewed: BTreeSet<String> =
        specs.iter().filter(is_renewed).map(|spec| spec.name.clone()).collect();
    // Propagate to transitive dependents.
    while let Some(spec) = specs
        .iter_mut()
        .find(|spec| needs_restart(spec, &renewed) && store.service_by_name(&spec.name).is_some())
    {
        force(spec);
        renewed.insert(spec.name.clone());
    }
}

/// Forces an update of all transitive `restart: true` dependents of an individually updated
/// service.
pub(super) fn restart_dependents(
    store: &Store,
    updated: &Service,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let mut renewed = BTreeSet::from([updated.spec.name.clone()]);
    let next = |renewed: &BTreeSet<String>| {
        let mut services = store.services().filter(|service| !service.removing);
        services.find(|service| needs_restart(&service.spec, renewed)).cloned()
    };
    while let Some(old) = next(&renewed) {
        let mut spec = (*old.spec).clone();
        force(&mut spec);
        let origin = format!("restarted with {}", updated.spec.name);
        revision::with_spec(store, &old, spec, &origin, context).put(store, context, changes);
        renewed.insert(old.spec.name.clone());
    }
}

/// Returns whether `spec` still needs a forced update because of a dependency in `renewed`. Jobs
/// are not rerun, and services that share the dependency's namespaces are replaced anyway.
fn needs_restart(spec: &ServiceSpec, renewed: &BTreeSet<String>) -> bool {
    let shared = spec.task.as_ref().map(TaskSpec::namespace_services).unwrap_or_default();
    let is_requested = spec.depends_on.iter().any(|dependency| {
        let name = dependency.service.as_str();
        dependency.restart && renewed.contains(name) && !shared.contains(&name)
    });
    is_requested && !renewed.contains(&spec.name) && !is_job(spec)
}

fn is_job(spec: &ServiceSpec) -> bool {
    use shoal_proto::v1::service_mode::Mode;
    let mode = spec.mode.as_ref().and_then(|mode| mode.mode.as_ref());
    matches!(mode, Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_)))
}

/// Makes `spec` replace the tasks of its service.
pub(super) fn force(spec: &mut ServiceSpec) {
    spec.task.get_or_insert_default().force_update += 1;
}

#[cfg(test)]
mod tests;

//! Omits the warnings about a stack's settings that its previous deploy has already given.
//!
//! They are found by checking the deployed stack again. Warnings about what a deploy does, or about
//! what the cluster lacks, are given each time.

use super::{DeploySummary, WriterOptions, check_writers, host_warnings, sharing};
use crate::clock_random::Context;
use crate::store::{Changes, Service, Stack, Store};
use crate::volume_operation::backup;

/// Removes the warnings from `summary` that also apply to the deployed stack `name`.
pub(super) fn remove(
    store: &Store,
    name: &str,
    summary: &mut DeploySummary,
    context: &mut Context<'_>,
) {
    let Some(stack) = store.stack_by_name(name).filter(|stack| !stack.is_implicit()) else {
        return;
    };
    if summary.warnings.is_empty() {
        return;
    }

    let spec = &*stack.spec;
    let services = spec.services.iter().flat_map(|declared| &declared.spec);
    let mut known = sharing::check(store, spec, services).unwrap_or_default();
    known.extend(backup::policy::deploy_warnings(store, spec));
    known.extend(writer_warnings(store, stack, &summary.updated, context));

    summary.warnings.retain(|warning| !known.contains(warning));
}

/// Returns the warnings about how the `updated` services have written to their data so far.
fn writer_warnings(
    store: &Store,
    stack: &Stack,
    updated: &[String],
    context: &mut Context<'_>,
) -> Vec<String> {
    let mut unchanged = Changes::default();
    unchanged.update(context, stack.clone());
    for service in updated.iter().filter_map(|name| store.service_by_name(name)) {
        unchanged.update(context, Service::clone(service));
    }

    let checked = check_writers(store, WriterOptions::default(), context, &mut unchanged);
    let mut warnings = checked.unwrap_or_default();

    // The nodes may have changed since the previous deploy.
    let about_hosts = host_warnings::collect(store, &unchanged);
    warnings.retain(|warning| !about_hosts.contains(warning));
    warnings
}

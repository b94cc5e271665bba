//! Deploys and removes stacks, each as one atomic change.

mod networks;
mod payloads;
mod services;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::net::port::canonicalize;
use shoal_proto::v1::{PayloadKind, Remedy, StackSpec};
use shoal_proto::{ServiceId, StackId};

use self::payloads::Payloads;
use super::{DeployError, label, mirror, routes, semantics, sharing, traefik, validate, volume};
use crate::backup_policy;
use crate::clock_random::Context;
use crate::conflict::{self, Action};
use crate::ingress::forward_auth;
use crate::store::{Changes, Meta, Service, Stack, Store};

/// The result of a stack deployment. Services are listed by full name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeploySummary {
    /// The stack.
    pub stack: Option<StackId>,
    /// New services.
    pub created: Vec<String>,
    /// Services whose spec changed.
    pub updated: Vec<String>,
    /// Services that the spec no longer has.
    pub removed: Vec<String>,
    /// Services missing from the spec that were kept because they may come from another source.
    pub orphaned: Vec<String>,
    /// Side effects of the deployment that the operator may not expect.
    pub warnings: Vec<String>,
    /// Routine information that needs no action.
    pub notes: Vec<String>,
    /// The actions for the commands in the warnings and notes.
    pub remedies: Vec<Remedy>,
    /// Renamed services, as (old name, new name).
    pub renamed: Vec<(String, String)>,
    /// Volumes that are being copied onto a mirror, or back into a plain directory.
    pub converted_volumes: Vec<String>,
    /// Volumes that lose their mirrors, which the user must confirm.
    pub removed_mirrors: Vec<String>,
}

/// Records the changes that create a stack or update it to match `spec`.
///
/// Services missing from the spec are removed only if they were deployed from the same source or
/// `prune` is set. Projects in directories of the same name share a stack name and must not remove
/// each other's services.
///
/// # Errors
/// Returns an error if the spec is invalid or conflicts with existing objects.
pub fn deploy_stack(
    store: &Store,
    mut spec: StackSpec,
    prune: bool,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<DeploySummary, DeployError> {
    let overrides = normalize(store, &mut spec);
    validate_and_round_sizes(store, &mut spec, context.now)?;
    let spec = label::with_stack(spec);

    let current = store.stack_by_name(&spec.name).map(Arc::as_ref);
    current.map(check_not_removing).transpose()?;
    let mut warnings = check_storage(store, current, &spec)?;
    let mut remedies = Vec::new();
    warnings.extend(spec_warnings(store, &spec, &mut remedies));

    let obsolete = obsolete_services(store, current, &spec, prune);
    let stack = current.map_or_else(|| StackId::from_random(context.bits()), |current| current.id);
    let mut pass = StackPass { store, spec: &spec, stack, obsolete, context, changes };
    let networks = pass.apply_networks(&mut warnings)?;
    let payloads = pass.apply_payloads()?;
    let mut summary = pass.apply_services(&networks, &payloads)?;
    super::schedule_notes::add(store, &spec, context.now, &mut summary);

    let spec = without_payload_data(spec, &payloads);
    save_stack(stack, current, spec, context, changes);
    routes::check(store, changes)?;

    summary.warnings.extend(warnings);
    summary.notes.extend(overrides);
    summary.remedies = remedies;
    Ok(summary)
}

/// Puts the ports in canonical form and applies the overrides of a clone. Returns a description of
/// each override.
fn normalize(store: &Store, spec: &mut StackSpec) -> Vec<String> {
    for service in spec.services.iter_mut().flat_map(|declared| &mut declared.spec) {
        canonicalize(&mut service.ports);
    }
    super::isolate_clone(store, spec)
}

/// Checks the spec's settings, and rounds the sizes of its mirrors.
fn validate_and_round_sizes(
    store: &Store,
    spec: &mut StackSpec,
    now: SystemTime,
) -> Result<(), DeployError> {
    validate::stack(spec, now)?;
    for service in spec.services.iter().flat_map(|declared| &declared.spec) {
        super::upgrade_gate::check(store, service)?;
    }
    backup_policy::check_stack(store, spec, now)
        .map_err(|(name, error)| DeployError::Backup { name, error })?;
    mirror::check_declarations(store, spec)
}

/// Checks that a removal does not refuse a write to `stack`. The table of conflicts is asked before
/// the changes are built, because they could not be built on what is left of the stack.
///
/// # Errors
///
/// Fails if the stack is being removed.
pub fn check_not_removing(stack: &Stack) -> Result<(), DeployError> {
    if conflict::is_refused_by_removal(Action::Deploy, stack) {
        return Err(DeployError::Removing { name: stack.spec.name.clone() });
    }
    Ok(())
}

/// Checks the spec's volumes and mounts against the cluster's data. Returns warnings about data
/// that other stacks also write to.
fn check_storage(
    store: &Store,
    current: Option<&Stack>,
    spec: &StackSpec,
) -> Result<Vec<String>, DeployError> {
    volume::check(store, current, spec)?;
    sharing::check(store, spec, spec.services.iter().flat_map(|declared| &declared.spec))
}

/// Returns warnings about settings that may not work as the operator expects.
fn spec_warnings(store: &Store, spec: &StackSpec, remedies: &mut Vec<Remedy>) -> Vec<String> {
    let mut warnings = semantics::change_warnings(store, spec);
    warnings.extend(forward_auth::sign_in_warning(store, spec));
    warnings.extend(traefik::placement_warning(store, spec));
    let about_backups = backup_policy::deploy_warnings(store, spec);
    warnings.extend(about_backups.into_iter().map(|warning| warning.into_text(remedies)));
    warnings
}

/// Returns the services of the stack that deploying `spec` removes or renames.
fn obsolete_services(
    store: &Store,
    current: Option<&Stack>,
    spec: &StackSpec,
    prune: bool,
) -> BTreeSet<ServiceId> {
    let Some(current) = current else { return BTreeSet::new() };
    store
        .stack_services(current.id)
        .filter(|service| !service.removing && !declares(spec, service))
        .filter(|service| prune || is_from_same_source(current, spec, service))
        .map(|service| service.id)
        .collect()
}

/// Drops the data of secrets and configs, which is stored in separate objects, and records which
/// version of each secret the project supplied.
fn without_payload_data(mut spec: StackSpec, payloads: &Payloads) -> StackSpec {
    for declared in spec.payloads.iter().filter(|declared| declared.own_secret().is_some()) {
        if let Some((id, name)) = payloads.get(&(PayloadKind::Secret, declared.key.clone())) {
            spec.project_secrets.entry(name.clone()).or_insert_with(|| id.to_string());
        }
    }

    for declared in &mut spec.payloads {
        declared.data = Vec::new();
        declared.keep_data = !declared.external;
    }
    spec
}

/// Records a new stack, or the next revision of the `current` stack.
fn save_stack(
    id: StackId,
    current: Option<&Stack>,
    spec: StackSpec,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let spec = Arc::new(spec);
    match current {
        Some(current) => {
            let revision = current.revision + 1;
            changes.update(context, Stack { spec, revision, ..current.clone() });
        }
        None => changes.create(context, Stack { revision: 1, ..new_stack(id, spec) }),
    }
}

/// Returns a stack that has no revision yet.
pub(super) fn new_stack(id: StackId, spec: Arc<StackSpec>) -> Stack {
    Stack {
        id,
        meta: Meta::default(),
        spec,
        revision: 0,
        removing: false,
        reserved: Default::default(),
        rollout: None,
        cutover: None,
        maintenance: Vec::new(),
        markers: Vec::new(),
    }
}

/// Returns whether the spec declares the service. As in Compose, services with inactive profiles
/// count as declared.
fn declares(spec: &StackSpec, service: &Service) -> bool {
    let mut declared = spec.services.iter().filter_map(|declared| declared.spec.as_ref());
    declared.any(|spec| spec.name == service.spec.name)
        || spec.inactive.contains(&service.spec.name)
}

/// Returns whether the previous deployment declared the service and had the same source as `new`.
pub(crate) fn is_from_same_source(old: &Stack, new: &StackSpec, service: &Service) -> bool {
    !new.source.is_empty() && old.spec.source == new.source && declares(&old.spec, service)
}

/// The state of one deployment while it applies the stack's networks, payloads and services.
struct StackPass<'a, 'c, 'r> {
    store: &'a Store,
    spec: &'a StackSpec,
    stack: StackId,
    /// Services of the stack that this deployment removes or renames.
    obsolete: BTreeSet<ServiceId>,
    context: &'c mut Context<'r>,
    changes: &'c mut Changes,
}

/// Marks a stack for removal.
pub fn remove_stack(stack: &Stack, context: &Context<'_>, changes: &mut Changes) {
    if !stack.removing {
        changes.update(context, Stack { removing: true, ..stack.clone() });
    }
}

//! Operations on individual services.

use std::sync::Arc;

use shoal_proto::net::port::canonicalize;
use shoal_proto::v1::{
    ContainerSpec, NetworkAttachmentSpec, NetworkSpec, SecretChoice, ServiceSpec, service_mode,
};
use shoal_proto::{NetworkId, ServiceId};

use super::conflicts::check_claims;
use super::network_mode::{self, mode_of};
use super::variables::{self, ChangedVariable};
use super::{DeployError, network_attachments, protections, restart_dependents, routes, validate};
use crate::clock_random::Context;
use crate::ingress::access;
use crate::rules::{lookup, revision};
use crate::store::{Changes, Network, Revision, Service, Store};
use crate::{allocator, secrets_configs};

/// Resolves the network, secret and config names in a service spec to IDs.
fn resolve_names(
    store: &Store,
    spec: &mut ServiceSpec,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<(), DeployError> {
    network_mode::resolve_network_mode(spec, |name| mode_of(store, name))?;

    let task = spec.task.get_or_insert_default();
    for attached in &mut task.networks {
        attached.network_id = lookup::network(store, &attached.network_id)?.id.to_string();
    }
    network_attachments::merge_duplicates(&mut task.networks);

    let has_mode = |container: &ContainerSpec| !container.network_mode.is_empty();
    if task.networks.is_empty() && !task.container.as_ref().is_some_and(has_mode) {
        let network_id = default_network(store, context, changes).to_string();
        task.networks
            .push(NetworkAttachmentSpec { network_id, ..NetworkAttachmentSpec::default() });
    }

    network_attachments::set_default_host_ip(spec, |id| {
        Some(&*store.network(id.parse().ok()?)?.spec)
    });
    Ok(secrets_configs::resolve(store, spec)?)
}

/// Returns the default network for services that specify none, creating it on first use.
fn default_network(store: &Store, context: &mut Context<'_>, changes: &mut Changes) -> NetworkId {
    if let Some(network) = store.network_by_name(allocator::DEFAULT_NETWORK) {
        return network.id;
    }
    let id = NetworkId::from_random(context.bits());
    let name = allocator::DEFAULT_NETWORK.to_owned();
    let spec = NetworkSpec { name, attachable: true, ..NetworkSpec::default() };
    changes.create(context, Network::new(id, spec, None));
    id
}

/// Records the changes that create a service outside any stack.
///
/// # Errors
///
/// Returns an error if the spec is invalid or conflicts with existing objects.
pub fn create_service(
    store: &Store,
    mut spec: ServiceSpec,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<ServiceId, DeployError> {
    canonicalize(&mut spec.ports);
    validate::service(&spec, context.now)?;
    super::upgrade_gate::check(store, &spec)?;
    validate::image_update_policy(None, &spec)?;
    validate::canary_approval(None, &spec)?;
    if let Some(other) = store.service_by_name(&spec.name) {
        let name = spec.name;
        return Err(match other.removing {
            true => DeployError::NamePendingRemoval { name },
            false => DeployError::AlreadyExists { name },
        });
    }

    resolve_names(store, &mut spec, context, changes)?;
    check_claims(store, &spec)?;
    access::bypass::record_edit(store, None, &mut spec);

    let id = ServiceId::from_random(context.bits());
    let name = spec.name.clone();
    revision::initial(id, spec, None, &name, context).put(store, context, changes);
    routes::check(store, changes)?;
    Ok(id)
}

/// Records the changes that update a service's spec. Resumes a paused update.
///
/// # Errors
///
/// Returns an error if the spec is invalid or conflicts with existing objects, or if `version` is
/// not 0 and the update could undo a change of the spec since that version.
pub fn update_service(
    store: &Store,
    service: &Service,
    version: u64,
    mut spec: ServiceSpec,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<(), DeployError> {
    let name = service.spec.name.clone();
    if service.removing {
        return Err(DeployError::ServiceRemoving { service: name });
    }
    if version != 0 && is_stale(store, service, version, &spec) {
        return Err(DeployError::Stale { service: name });
    }

    canonicalize(&mut spec.ports);
    validate::service(&spec, context.now)?;
    let stack = service.stack.and_then(|id| store.stack(id)).map(Arc::as_ref);
    validate::image_update_policy(stack, &spec)?;
    validate::canary_approval(stack, &spec)?;
    super::clone_overrides::follow_outbound_label(stack, &mut spec);
    super::upgrade_gate::check(store, &spec)?;
    validate::immutable_fields(service, &spec)?;

    resolve_names(store, &mut spec, context, changes)?;
    check_claims(store, &spec)?;
    access::bypass::record_edit(store, Some(service), &mut spec);

    let mut new = revision::with_spec(store, service, spec, "updated", context);
    if new.service.spec.mode != service.spec.mode {
        revision::reopen_run(&mut new.service, context);
    }
    if new.service.spec_version == service.spec_version {
        new.service = revision::resumed(&new.service, context);
    } else {
        restart_dependents::restart_dependents(store, service, context, changes);
    }
    super::pre_start::follow_owner(store, service, &new.service, context, changes);

    new.put(store, context, changes);
    routes::check(store, changes)
}

/// Returns whether `spec`, which is based on `version` of the service, could undo a later change.
/// A new status also changes the version, but adds no revision. Neither does a scale, so the mode
/// is compared.
fn is_stale(store: &Store, service: &Service, version: u64, spec: &ServiceSpec) -> bool {
    if version >= service.meta.version {
        return version != service.meta.version;
    }

    let latest = store.revisions(service.id).next_back();
    let is_revised = latest.is_none_or(|revision| revision.meta.created_version > version);
    is_revised || spec.mode != service.spec.mode
}

/// Options for [`roll_back_service`].
#[derive(Debug, Clone, Copy, Default)]
pub struct ServiceRollbackOptions {
    /// The policy for secrets and stored variables whose values have changed.
    pub secrets: SecretChoice,
    /// Whether routes return exactly to the revision, without their current access rules.
    pub drop_access_rules: bool,
}

impl From<SecretChoice> for ServiceRollbackOptions {
    fn from(secrets: SecretChoice) -> Self {
        Self { secrets, drop_access_rules: false }
    }
}

/// Records the changes that roll a service back to revision `number`, or to the previous revision
/// if it is 0. Returns the restored revision number.
///
/// # Errors
///
/// Returns an error if the revision does not exist, its ports or container name are in use, the
/// service is being removed, or a secret or a variable of the stack's Git source would change and
/// `options` makes no choice.
pub fn roll_back_service(
    store: &Store,
    service: &Service,
    number: u64,
    options: ServiceRollbackOptions,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<u64, DeployError> {
    let ServiceRollbackOptions { secrets, drop_access_rules } = options;
    if service.removing {
        return Err(DeployError::ServiceRemoving { service: service.spec.name.clone() });
    }
    check_not_awaited(store, service)?;

    let mut revision = rollback_target(store, service, number)?.clone();
    if secrets != SecretChoice::Replace {
        let current = (*service.spec).clone();
        let restored = Arc::make_mut(&mut revision.spec);
        let mut names = protections::keep_service_secrets(store, current, restored);
        let kept = variables::keep_in_service(store, service, restored);
        names.extend(kept.iter().map(ChangedVariable::reference));
        protections::check_secret_rollback(names, revision.id.number, secrets)?;
    }

    // Consent drops all rules, so the review must list them all if any rule cannot be kept.
    let reason = "requested by user";
    let new = if drop_access_rules || !can_keep_access_rules(store, service, &revision) {
        revision::roll_back_to(store, service, &revision, reason, context)
    } else {
        access::roll_back(store, service, &revision, reason, context)
    };
    check_claims(store, &new.service.spec)?;
    super::writers::hidden_data::check(store, &new.service)?;
    if new.service.spec_version != service.spec_version {
        restart_dependents::restart_dependents(store, service, context, changes);
    }
    super::pre_start::follow_owner(store, service, &new.service, context, changes);

    new.put(store, context, changes);
    crate::rules::image_policy::reject_rolled_back(store, context, changes);
    routes::check(store, changes)?;
    Ok(revision.id.number)
}

fn can_keep_access_rules(store: &Store, service: &Service, target: &Revision) -> bool {
    let mut spec = (*target.spec).clone();
    access::keep_in_service(store, service, &mut spec);
    access::lost_in_service(store, service, &spec).is_empty()
}

/// Returns a note for each route and port that a rollback to revision `number` keeps protected.
#[must_use]
pub fn kept_access_rules(store: &Store, service: &Service, number: u64) -> Vec<String> {
    let Ok(target) = rollback_target(store, service, number) else { return Vec::new() };
    access::keep_in_service(store, service, &mut (*target.spec).clone())
}

/// Returns a note if a rollback to revision `number` scales the service down.
#[must_use]
pub fn rollback_scale_note(store: &Store, service: &Service, number: u64) -> Option<String> {
    let target = rollback_target(store, service, number).ok()?;
    revision::single_writer::scale_down_reason(store, service, &target.spec, target.id.number)
}

/// Checks that no update in the stack waits for `service` to complete.
fn check_not_awaited(store: &Store, service: &Service) -> Result<(), DeployError> {
    let name = &service.spec.name;
    for other in service.stack.into_iter().flat_map(|stack| store.stack_services(stack)) {
        if !other.is_updated()
            && crate::orchestrator::pending_one_shots(store, other)
                .any(|pending| pending == name.as_str())
        {
            let dependent = other.spec.name.clone();
            return Err(DeployError::AwaitedOneShot { service: name.clone(), dependent });
        }
    }
    Ok(())
}

/// Returns the service's revision `number`, or its previous revision if `number` is 0.
fn rollback_target<'a>(
    store: &'a Store,
    service: &Service,
    number: u64,
) -> Result<&'a Revision, DeployError> {
    let name = service.spec.name.clone();
    if number == 0 {
        let previous = revision::previous(store, service).map(Arc::as_ref);
        return previous.ok_or(DeployError::OnlyRevision { service: name });
    }

    let found = store.revisions(service.id).find(|revision| revision.id.number == number);
    found.map(Arc::as_ref).ok_or_else(|| DeployError::Revision {
        service: name,
        revision: number,
        kept: store.revisions(service.id).map(|revision| revision.id.number).collect(),
    })
}

/// Records the change that sets a service's replica count or a replicated job's completion count.
///
/// # Errors
///
/// Returns an error if the service is not replicated or the count is out of range.
pub fn scale_service(
    store: &Store,
    service: &Service,
    replicas: u64,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), DeployError> {
    let mut spec = (*service.spec).clone();
    match spec.mode.as_mut().and_then(|mode| mode.mode.as_mut()) {
        Some(service_mode::Mode::Replicated(mode)) => {
            validate::replicas(&spec.name, replicas)?;
            mode.replicas = replicas;
        }
        Some(service_mode::Mode::ReplicatedJob(mode)) => {
            validate::completions(&spec.name, replicas)?;
            mode.total_completions = replicas;
        }
        Some(service_mode::Mode::Global(_) | service_mode::Mode::GlobalJob(_)) | None => {
            return Err(DeployError::NotReplicated { service: spec.name });
        }
    }

    if *service.spec != spec {
        let mut scaled = Service { spec: Arc::new(spec), ..service.clone() };
        revision::reopen_run(&mut scaled, context);
        super::pre_start::follow_owner(store, service, &scaled, context, changes);
        changes.update(context, scaled);
    }
    Ok(())
}

/// Marks a service for removal. This also ends the delay of a removal by a deploy.
pub fn remove_service(service: &Service, context: &Context<'_>, changes: &mut Changes) {
    if !service.removing || service.stack.is_some() {
        changes.update(context, service.marked_for_removal());
    }
}

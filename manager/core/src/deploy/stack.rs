//! Deploys and removes stacks, each as one atomic change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::net::port::canonicalize;
use shoal_proto::v1::{PayloadKind, PayloadSpec, PortSpec, ServiceSpec, StackSpec};
use shoal_proto::{NetworkId, PayloadId, ServiceId, StackId};

use super::compose_names::ComposeNames;
use super::conflicts::{check_agent_ports, check_container_name};
use super::network_mode::{self, mode_of};
use super::{
    DeployError, label, network_attachments, rename, restart_dependents, semantics, validate,
    volume,
};
use crate::allocator::{self, PortInUse};
use crate::clock_random::Context;
use crate::rules::{network_change, payload_version, revision};
use crate::store::{Changes, Meta, Network, Payload, Service, Stack, Store, container_name};
use crate::volume_operation::backup;
use crate::{network, orchestrator, secrets_configs};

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
    let services = spec.services.iter_mut().filter_map(|declared| declared.spec.as_mut());
    services.for_each(|service| canonicalize(&mut service.ports));
    let overrides = super::isolate_clone(store, &mut spec);
    validate::stack(&spec, context.now)?;
    for service in spec.services.iter().flat_map(|one| &one.spec) {
        validate::protocol(store, service)?;
    }
    backup::check_stack(store, &spec, context.now)
        .map_err(|(name, error)| DeployError::Backup { name, error })?;
    super::mirror::check_declarations(store, &mut spec)?;
    let spec = label::with_stack(spec);
    let old = store.stack_by_name(&spec.name);
    if old.is_some_and(|old| old.removing) {
        return Err(DeployError::Removing { name: spec.name });
    }
    volume::check(store, old.map(|old| &**old), &spec)?;
    let shared =
        super::sharing::check(store, &spec, spec.services.iter().flat_map(|one| &one.spec))?;
    let stack = old.map_or_else(|| StackId::from_random(context.bits()), |old| old.id);
    let to_remove = |service: &Service| {
        !declares(&spec, service)
            && (prune || old.is_some_and(|old| is_from_same_source(old, &spec, service)))
    };
    let services =
        store.stack_services(stack).filter(|service| !service.removing && to_remove(service));
    let to_remove: BTreeSet<ServiceId> = services.map(|service| service.id).collect();
    for service in to_remove.iter().filter_map(|id| store.service(*id)) {
        super::routes::check_removal(store, service)?;
    }
    let mut pass = StackPass { store, spec: &spec, stack, to_remove, context, changes };
    let mut warnings = semantics::change_warnings(store, &spec);
    warnings.extend(crate::rules::ingress::forward_auth::sign_in_warning(store, &spec));
    warnings.extend(super::traefik::placement_warning(store, &spec));
    warnings.extend(backup::policy::deploy_warnings(store, &spec));
    let networks = pass.networks(&mut warnings)?;
    let payloads = pass.payloads()?;
    let mut deployed = pass.services(&networks, &payloads)?;
    deployed.stack = Some(stack);
    deployed.warnings.extend(shared.into_iter().chain(warnings));
    deployed.notes.extend(overrides);
    let mut spec = spec;
    for declared in spec.payloads.iter().filter(|declared| declared.own_secret().is_some()) {
        if let Some((id, name)) = payloads.get(&(PayloadKind::Secret, declared.key.clone())) {
            spec.project_secrets.entry(name.clone()).or_insert_with(|| id.to_string());
        }
    }
    if !shoal_proto::Feature::StackRollouts.is_in(crate::rules::version::cluster_protocol(store)) {
        spec.project_secrets.clear();
    }
    // Payload data is stored in separate objects.
    for declared in &mut spec.payloads {
        (declared.data, declared.keep_data) = (Vec::new(), !declared.external);
    }
    match old {
        None => changes.create(
            context,
            Stack {
                id: stack,
                meta: Meta::default(),
                spec: Arc::new(spec),
                revision: 1,
                removing: false,
                reserved: Default::default(),
                rollout: None,
                cutover: None,
                maintenance: Vec::new(),
            },
        ),
        Some(old) => changes.update(
            context,
            Stack { spec: Arc::new(spec), revision: old.revision + 1, ..(**old).clone() },
        ),
    }
    super::routes::check(store, changes)?;
    Ok(deployed)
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

struct StackPass<'a, 'c, 'r> {
    store: &'a Store,
    spec: &'a StackSpec,
    stack: StackId,
    /// Services of the stack that this deployment removes.
    to_remove: BTreeSet<ServiceId>,
    context: &'c mut Context<'r>,
    changes: &'c mut Changes,
}

impl StackPass<'_, '_, '_> {
    /// Creates or updates the stack's networks. Returns their IDs by compose file key.
    fn networks(
        &mut self,
        warnings: &mut Vec<String>,
    ) -> Result<BTreeMap<String, NetworkId>, DeployError> {
        let mut ids = BTreeMap::new();
        let mut own: BTreeMap<String, &str> = BTreeMap::new();
        let mut new = Vec::new();
        for declared in &self.spec.networks {
            let spec = declared.spec.clone().unwrap_or_default();
            if !declared.external
                && let Some(first) = own.insert(spec.name.clone(), &declared.key)
            {
                let keys = [first, declared.key.as_str()].map(str::to_owned);
                return Err(DeployError::SameName { kind: "network", name: spec.name, keys });
            }
            network::require_support(self.store, &spec)?;
            network::require_encryption(self.store, &spec, self.changes)?;
            let existing = self.store.network_by_name(&spec.name);
            let id = match existing {
                Some(network) if declared.external => network.id,
                None if declared.external && mode_of(self.store, &spec.name).is_some() => continue,
                None if declared.external => {
                    return Err(DeployError::ExternalNetwork { name: spec.name });
                }
                Some(network) if network.stack != Some(self.stack) => {
                    let stack = self.spec.name.clone();
                    return Err(DeployError::NotInStack {
                        kind: "network",
                        name: spec.name,
                        stack,
                    });
                }
                Some(network) if network_change::needs_recreation(self.store, network, &spec) => {
                    let (name, users) =
                        (spec.name.clone(), network_change::foreign_users(self.store, network));
                    if !users.is_empty() {
                        return Err(DeployError::NetworkInUse { name, users });
                    }
                    warnings.push(format!(
                        "recreating network {name} with its new settings; all its containers restart"
                    ));
                    new.push(Network { spec: Arc::new(spec), ..(**network).clone() });
                    network.id
                }
                Some(network) => {
                    self.update_network(network, spec);
                    network.id
                }
                None => {
                    let id = NetworkId::from_random(self.context.bits());
                    new.push(Network::new(id, spec, Some(self.stack)));
                    id
                }
            };
            ids.insert(declared.key.clone(), id);
        }
        network::create_all(self.store, new, self.context, self.changes)?;
        Ok(ids)
    }

    /// Updates a network's spec. Its subnets are kept, because tasks hold addresses in them.
    fn update_network(&mut self, network: &Network, spec: shoal_proto::v1::NetworkSpec) {
        if *network.spec != spec {
            let network = Network { spec: Arc::new(spec), ..network.clone() };
            self.changes.update(self.context, network);
        }
    }

    /// Creates new versions of secrets and configs as needed. Returns their IDs by compose file
    /// key.
    fn payloads(&mut self) -> Result<Payloads, DeployError> {
        let mut ids = Payloads::new();
        let mut own = BTreeMap::new();
        for declared in &self.spec.payloads {
            let spec = declared.spec.clone().unwrap_or_default();
            let (kind, name) = (spec.kind(), spec.name.clone());
            if !declared.external
                && let Some(first) = own.insert((kind, name.clone()), declared)
            {
                if (&first.spec, &first.data) != (&declared.spec, &declared.data) {
                    let keys = [&first.key, &declared.key].map(String::clone);
                    return Err(DeployError::SameName { kind: kind_name(kind), name, keys });
                }
                let known = ids.get(&(kind, first.key.clone())).cloned();
                ids.extend(known.map(|known| ((kind, declared.key.clone()), known)));
                continue;
            }
            // Project files are named by content. Each stack has its own version, so that knowing
            // the name does not give access to another stack's files.
            let newest = self
                .store
                .payload_versions(kind, &name)
                .rfind(|one| kind != PayloadKind::Files || one.stack == Some(self.stack))
                .cloned();
            let id = match newest {
                Some(newest) if declared.external => newest.id,
                None if declared.external => {
                    return Err(DeployError::ExternalPayload { kind, name });
                }
                Some(newest) if kind == PayloadKind::Files => newest.id,
                Some(newest) if newest.stack != Some(self.stack) => {
                    let (kind, stack) = (kind_name(kind), self.spec.name.clone());
                    return Err(DeployError::NotInStack { kind, name, stack });
                }
                Some(newest) if declared.keep_data => self.payload_version(spec, &newest.data)?,
                None if declared.keep_data => {
                    return Err(secrets_configs::PayloadError::Missing { kind, name }.into());
                }
                _ => self.payload_version(spec, &declared.data)?,
            };
            ids.insert((kind, declared.key.clone()), (id, name));
        }
        Ok(ids)
    }

    /// Makes `data` the newest version of a payload. A retained version with the same data is
    /// reused, so that a rollback does not replace the tasks that still have it.
    fn payload_version(
        &mut self,
        spec: PayloadSpec,
        data: &[u8],
    ) -> Result<PayloadId, DeployError> {
        let (store, kind) = (self.store, spec.kind());
        let newest = store.newest_payload(kind, &spec.name).map_or(0, |newest| newest.number);
        let same = store
            .payload_versions(kind, &spec.name)
            .rfind(|one| one.stack == Some(self.stack) && *one.data == *data && *one.spec == spec)
            .cloned();
        if let Some(same) = same {
            if same.number != newest {
                self.changes
                    .update(self.context, Payload { number: newest + 1, ..(*same).clone() });
            }
            return Ok(same.id);
        }
        match secrets_configs::check(&spec, data) {
            // Compose projects use empty files for optional secrets, and mount empty directories.
            Err(secrets_configs::PayloadError::Empty {
                kind: PayloadKind::Secret | PayloadKind::Config | PayloadKind::Files,
                ..
            }) => {}
            checked => checked?,
        }
        let stack = Some(self.stack);
        Ok(payload_version::add(store, spec, data, stack, self.context, self.changes))
    }

    fn services(
        &mut self,
        networks: &BTreeMap<String, NetworkId>,
        payloads: &Payloads,
    ) -> Result<DeploySummary, DeployError> {
        let mut deployed = DeploySummary::default();
        let mut specs = Vec::with_capacity(self.spec.services.len());
        for declared in &self.spec.services {
            let mut spec = declared.spec.clone().unwrap_or_default();
            network_mode::resolve_network_mode(&mut spec, |key| {
                let network = self.spec.networks.iter().find(|network| network.key == key)?;
                let name = &network.spec.as_ref()?.name;
                mode_of(self.store, name).filter(|_| network.external)
            })?;
            deployed
                .warnings
                .extend(network_attachments::drop_lan_ports(self.store, self.spec, &mut spec));
            network_attachments::set_default_host_ip(&mut spec, |key| {
                network_attachments::declared(self.store, self.spec, key)
            });
            let mut spec = resolve(spec, networks);
            for used in secrets_configs::references_mut(&mut spec) {
                if let Some((id, name)) = payloads.get(&(used.kind(), used.payload_id.clone())) {
                    used.payload_id = id.to_string();
                    used.name.clone_from(name);
                }
            }
            if let Some(old) = self.store.service_by_name(&spec.name) {
                keep_forced(&mut spec, old);
            }
            specs.push(spec);
        }
        let renamed = rename::detect_renames(self.store, &specs, &self.to_remove);
        restart_dependents::restart_in_stack(self.store, &mut specs, &renamed, self.context);
        let names = ComposeNames::outside(self.store, self.stack);
        for (declared, mut spec) in self.spec.services.iter().zip(specs) {
            let name = spec.name.clone();
            if let Some(clash) = allocator::find_port_conflict(self.store, &name, &spec.ports)
                && (clash.is_picked || !self.releases_port(&clash))
            {
                return Err(DeployError::Port { service: name, clash });
            }
            check_agent_ports(self.store, &spec)?;
            check_container_name(self.store, &spec, |owner| self.releases_container_name(owner))?;
            names.check(
                &spec,
                &declared.name,
                self.store.service_by_name(&name).map(|old| &**old),
            )?;
            let old = self.store.service_by_name(&name).or(renamed.get(&name).copied());
            let kept =
                old.and_then(|old| super::manual_scale::keep(self.store, declared, old, &mut spec));
            deployed.notes.extend(kept);
            match old {
                Some(old) if old.stack != Some(self.stack) => {
                    let stack = self.spec.name.clone();
                    return Err(DeployError::NotInStack { kind: "service", name, stack });
                }
                Some(old) if old.spec.name != name => {
                    let origin = format!("renamed from {}", old.spec.name);
                    let mut new = revision::with_spec(self.store, old, spec, &origin, self.context);
                    new.service.short_name = declared.name.as_str().into();
                    new.service = self.started(&new.service);
                    new.put(self.store, self.context, self.changes);
                    deployed.renamed.push((old.spec.name.clone(), name));
                }
                Some(old) => {
                    validate::immutable_fields(old, &spec)?;
                    let mut new =
                        revision::with_spec(self.store, old, spec, "deployed", self.context);
                    // An update replaces the stopped containers of other specs.
                    let mut tasks = self.store.service_tasks(old.id);
                    if tasks.any(|task| task.is_suspended() && new.service.is_current(task)) {
                        orchestrator::manual_stop::cancel(
                            self.store,
                            old,
                            self.context,
                            self.changes,
                        );
                    }
                    if new.service == **old && !old.is_job() {
                        orchestrator::retry_now(self.store, old, self.context, self.changes);
                        if orchestrator::is_safe_to_resume(self.store, old, self.context.now) {
                            new.service = revision::resumed(old, self.context);
                        }
                    }
                    new.service = self.started(&new.service);
                    if new.service != **old {
                        deployed.updated.push(name);
                        new.put(self.store, self.context, self.changes);
                    }
                }
                None => {
                    deployed.created.push(name);
                    let id = ServiceId::from_random(self.context.bits());
                    let (stack, short_name) = (Some(self.stack), declared.name.as_str());
                    let service = revision::initial(id, spec, stack, short_name, self.context);
                    service.put(self.store, self.context, self.changes);
                }
            }
        }
        let is_renamed = |old: &Service| renamed.values().any(|one| one.id == old.id);
        let others = self.store.stack_services(self.stack).filter(|old| !is_renamed(old));
        for old in others.filter(|old| !old.removing) {
            if self.to_remove.contains(&old.id) {
                deployed.removed.push(old.spec.name.clone());
                self.changes.update(self.context, old.marked_for_removal());
            } else if !declares(self.spec, old) {
                deployed.orphaned.push(old.spec.name.clone());
            }
        }
        Ok(deployed)
    }

    fn started(&self, service: &Service) -> Service {
        let state = shoal_proto::v1::RunState::Started;
        orchestrator::run_state::with_state(self.store, service, state, self.context)
    }

    /// Returns whether this deployment removes `owner` or changes its container name.
    fn releases_container_name(&self, owner: &Service) -> bool {
        let declared = self.spec.services.iter().filter_map(|declared| declared.spec.as_ref());
        let next = declared.into_iter().find(|spec| spec.name == owner.spec.name);
        self.to_remove.contains(&owner.id)
            || owner.stack == Some(self.stack)
                && next.is_some_and(|next| container_name(next) != owner.container_name())
    }

    /// Returns whether this deployment frees the port by changing or removing its owner.
    fn releases_port(&self, clash: &PortInUse) -> bool {
        let owner = self.store.service_by_name(&clash.owner);
        let Some(owner) = owner.filter(|owner| owner.stack == Some(self.stack)) else {
            return false;
        };
        let declared = self.spec.services.iter().filter_map(|declared| declared.spec.as_ref());
        let Some(spec) = declared.into_iter().find(|spec| spec.name == clash.owner) else {
            return self.to_remove.contains(&owner.id);
        };
        let next = Service { spec: Arc::new(spec.clone()), ..(**owner).clone() };
        let is_it = |port: PortSpec| {
            port.protocol() == clash.protocol && port.published_ports().contains(&clash.port)
        };
        !next.published().any(is_it)
    }
}

/// Replaces compose file network keys with network IDs.
fn resolve(mut spec: ServiceSpec, networks: &BTreeMap<String, NetworkId>) -> ServiceSpec {
    if let Some(task) = &mut spec.task {
        for attached in &mut task.networks {
            if let Some(id) = networks.get(&attached.network_id) {
                attached.network_id = id.to_string();
            }
        }
        network_attachments::merge_duplicates(&mut task.networks);
    }
    spec
}

/// Carries over the `force_update` counter. It is not part of the compose file, and resetting it
/// would replace the tasks again. A client raises it to replace the tasks of an unchanged service.
fn keep_forced(spec: &mut ServiceSpec, old: &Service) {
    let forced = old.spec.task.as_ref().map_or(0, |task| task.force_update);
    if let Some(task) = &mut spec.task {
        task.force_update = task.force_update.max(forced);
    }
}

/// IDs and full names of secrets and configs, by kind and compose file key.
type Payloads = BTreeMap<(PayloadKind, String), (PayloadId, String)>;

fn kind_name(kind: PayloadKind) -> &'static str {
    match kind {
        PayloadKind::Secret => "secret",
        PayloadKind::Config => "config",
        PayloadKind::Files => "files",
        PayloadKind::Login | PayloadKind::ServiceLogin => "login",
        PayloadKind::RegistryUser | PayloadKind::Manifest | PayloadKind::Tag => "registry",
    }
}

/// Marks a stack for removal.
pub fn remove_stack(stack: &Stack, context: &Context<'_>, changes: &mut Changes) {
    if !stack.removing {
        changes.update(context, Stack { removing: true, ..stack.clone() });
    }
}

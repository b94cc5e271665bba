//! The step of a deploy that creates, updates, renames and removes the stack's services.

use std::sync::Arc;

use shoal_proto::ServiceId;
use shoal_proto::v1::{PortSpec, RunState, ServiceSpec, StackService};

use super::networks::NetworkIds;
use super::payloads::Payloads;
use super::{DeploySummary, StackPass, declares};
use crate::allocator::{self, PortInUse};
use crate::deploy::compose_names::ComposeNames;
use crate::deploy::conflicts::{check_agent_ports, check_container_name};
use crate::deploy::network_mode::{self, mode_of};
use crate::deploy::rename::{self, Renamed};
use crate::deploy::{
    DeployError, manual_scale, network_attachments, pre_start, restart_dependents, validate,
};
use crate::ingress::former_routes;
use crate::rules::revision;
use crate::store::{Service, container_name};
use crate::{orchestrator, secrets_configs};

impl StackPass<'_, '_, '_> {
    /// Makes the stack's services match its spec.
    pub(super) fn apply_services(
        &mut self,
        networks: &NetworkIds,
        payloads: &Payloads,
    ) -> Result<DeploySummary, DeployError> {
        let mut summary = DeploySummary { stack: Some(self.stack), ..DeploySummary::default() };

        let mut specs = Vec::with_capacity(self.spec.services.len());
        for declared in &self.spec.services {
            specs.push(self.resolve_spec(declared, networks, payloads, &mut summary.warnings)?);
        }
        let renamed = rename::detect_renames(self.store, &specs, &self.obsolete);
        pre_start::align_in_stack(self.store, &self.spec.services, &mut specs, self.context);
        restart_dependents::restart_in_stack(self.store, &mut specs, &renamed, self.context);

        let foreign_names = ComposeNames::outside(self.store, self.stack);
        for (declared, spec) in self.spec.services.iter().zip(specs) {
            self.check_conflicts(declared, &spec, &foreign_names)?;
            self.apply_service(declared, spec, &renamed, &mut summary)?;
        }

        self.remove_obsolete(&renamed, &mut summary);
        Ok(summary)
    }

    /// Returns the spec of a declared service, with IDs in place of compose file keys.
    fn resolve_spec(
        &self,
        declared: &StackService,
        networks: &NetworkIds,
        payloads: &Payloads,
        warnings: &mut Vec<String>,
    ) -> Result<ServiceSpec, DeployError> {
        let mut spec = declared.spec.clone().unwrap_or_default();

        network_mode::resolve_network_mode(&mut spec, |key| {
            let network = self.spec.networks.iter().find(|network| network.key == key)?;
            let name = &network.spec.as_ref()?.name;
            mode_of(self.store, name).filter(|_| network.external)
        })?;
        warnings.extend(network_attachments::drop_lan_ports(self.store, self.spec, &mut spec));
        network_attachments::set_default_host_ip(&mut spec, |key| {
            network_attachments::declared(self.store, self.spec, key)
        });

        resolve_networks(&mut spec, networks);
        resolve_payloads(&mut spec, payloads);
        if let Some(old) = self.store.service_by_name(&spec.name) {
            keep_forced(&mut spec, old);
        }
        Ok(spec)
    }

    /// Checks that the ports and names that a service claims are free after this deployment.
    fn check_conflicts(
        &self,
        declared: &StackService,
        spec: &ServiceSpec,
        foreign_names: &ComposeNames<'_>,
    ) -> Result<(), DeployError> {
        if let Some(clash) = allocator::find_port_conflict(self.store, &spec.name, &spec.ports)
            && (clash.is_picked || !self.releases_port(&clash))
        {
            return Err(DeployError::Port { service: spec.name.clone(), clash });
        }
        check_agent_ports(self.store, spec)?;

        check_container_name(self.store, spec, |owner| self.releases_container_name(owner))?;
        let old = self.store.service_by_name(&spec.name).map(Arc::as_ref);
        foreign_names.check(spec, &declared.name, old)
    }

    /// Creates, renames or updates one service.
    fn apply_service(
        &mut self,
        declared: &StackService,
        mut spec: ServiceSpec,
        renamed: &Renamed<'_>,
        summary: &mut DeploySummary,
    ) -> Result<(), DeployError> {
        let name = spec.name.clone();
        let Some(old) = self.store.service_by_name(&name).or(renamed.get(&name).copied()) else {
            self.create_service(spec, &declared.name);
            summary.created.push(name);
            return Ok(());
        };
        if old.stack != Some(self.stack) {
            let stack = self.spec.name.clone();
            return Err(DeployError::NotInStack { kind: "service", name, stack });
        }

        summary.notes.extend(manual_scale::keep(self.store, declared, old, &mut spec));
        if old.spec.name != name {
            self.rename_service(old, spec, &declared.name);
            summary.renamed.push((old.spec.name.clone(), name));
            return Ok(());
        }

        validate::immutable_fields(old, &spec)?;
        let has_changed = self.update_service(old, spec);
        if has_changed {
            summary.updated.push(name);
        }
        Ok(())
    }

    fn create_service(&mut self, spec: ServiceSpec, short_name: &str) {
        let id = ServiceId::from_random(self.context.bits());
        let new = revision::initial(id, spec, Some(self.stack), short_name, self.context);
        new.put(self.store, self.context, self.changes);
    }

    fn rename_service(&mut self, old: &Service, spec: ServiceSpec, short_name: &str) {
        let origin = format!("renamed from {}", old.spec.name);
        let mut new = revision::with_spec(self.store, old, spec, &origin, self.context);
        new.service.short_name = short_name.into();
        new.service = self.started(&new.service);
        new.put(self.store, self.context, self.changes);
    }

    /// Updates and starts a service. Returns whether that changes the service.
    fn update_service(&mut self, old: &Service, spec: ServiceSpec) -> bool {
        let mut new = revision::with_spec(self.store, old, spec, "deployed", self.context);

        // An update replaces the stopped containers of other specs.
        let mut tasks = self.store.service_tasks(old.id);
        if tasks.any(|task| task.is_suspended() && new.service.is_current(task)) {
            orchestrator::manual_stop::cancel(self.store, old, self.context, self.changes);
        }

        // A deploy that keeps the tasks retries what has failed. It may have corrected a route, a
        // dependency or a deadline, and must not inherit the error of the paused update.
        if new.service.spec_version == old.spec_version && !old.is_job() {
            orchestrator::retry_now(self.store, old, self.context, self.changes);
            // A verdict on the answers from one port says nothing about another port.
            let moved_ports = former_routes::moved_ports(old.routes(), new.service.routes());
            if old.failed_verdict().is_some() && !moved_ports.is_empty() {
                new.service.update.traffic = None;
            }
            if orchestrator::is_safe_to_resume(self.store, &new.service, self.context.now) {
                new.service = revision::resumed(&new.service, self.context);
            }
        }

        if !new.service.update.cancellation.is_empty() {
            new.service = revision::resumed(&new.service, self.context);
        }

        new.service = self.started(&new.service);
        let has_changed = new.service != *old;
        if has_changed {
            new.put(self.store, self.context, self.changes);
        }
        has_changed
    }

    /// Removes the obsolete services that were not renamed, and reports the orphaned services.
    fn remove_obsolete(&mut self, renamed: &Renamed<'_>, summary: &mut DeploySummary) {
        for old in self.store.stack_services(self.stack) {
            let is_renamed = renamed.values().any(|service| service.id == old.id);
            if is_renamed || old.removing {
                continue;
            }

            if self.obsolete.contains(&old.id) {
                summary.removed.push(old.spec.name.clone());
                self.changes.update(self.context, old.marked_for_removal());
            } else if !declares(self.spec, old) {
                summary.orphaned.push(old.spec.name.clone());
            }
        }
    }

    /// Returns a copy of `service` with the run state `Started`.
    fn started(&self, service: &Service) -> Service {
        orchestrator::run_state::with_state(self.store, service, RunState::Started, self.context)
    }

    /// Returns whether this deployment removes `owner` or changes its container name.
    fn releases_container_name(&self, owner: &Service) -> bool {
        let next = self.declared_spec(&owner.spec.name);
        let changes_name = owner.stack == Some(self.stack)
            && next.is_some_and(|next| container_name(next) != owner.container_name());
        self.obsolete.contains(&owner.id) || changes_name
    }

    /// Returns whether this deployment frees the port by changing or removing its owner.
    fn releases_port(&self, clash: &PortInUse) -> bool {
        let owner = self.store.service_by_name(&clash.owner);
        let Some(owner) = owner.filter(|owner| owner.stack == Some(self.stack)) else {
            return false;
        };
        let Some(spec) = self.declared_spec(&clash.owner) else {
            return self.obsolete.contains(&owner.id);
        };

        let next = Service { spec: Arc::new(spec.clone()), ..(**owner).clone() };
        let is_contested = |port: PortSpec| {
            port.protocol() == clash.protocol && port.published_ports().contains(&clash.port)
        };
        !next.published().any(is_contested)
    }

    fn declared_spec(&self, name: &str) -> Option<&ServiceSpec> {
        self.spec.services.iter().flat_map(|declared| &declared.spec).find(|spec| spec.name == name)
    }
}

/// Replaces compose file network keys with network IDs.
fn resolve_networks(spec: &mut ServiceSpec, networks: &NetworkIds) {
    let Some(task) = &mut spec.task else { return };
    for attached in &mut task.networks {
        if let Some(id) = networks.get(&attached.network_id) {
            attached.network_id = id.to_string();
        }
    }
    network_attachments::merge_duplicates(&mut task.networks);
}

/// Replaces the compose file keys of secrets and configs with their IDs and full names.
fn resolve_payloads(spec: &mut ServiceSpec, payloads: &Payloads) {
    for used in secrets_configs::references_mut(spec) {
        if let Some((id, name)) = payloads.get(&(used.kind(), used.payload_id.clone())) {
            used.payload_id = id.to_string();
            used.name.clone_from(name);
        }
    }
}

/// Carries over the `force_update` counter. It is not part of the compose file, and resetting it
/// would replace the tasks again. A client raises it to replace the tasks of an unchanged service.
fn keep_forced(spec: &mut ServiceSpec, old: &Service) {
    let forced = old.spec.task.as_ref().map_or(0, |task| task.force_update);
    if let Some(task) = &mut spec.task {
        task.force_update = task.force_update.max(forced);
    }
}

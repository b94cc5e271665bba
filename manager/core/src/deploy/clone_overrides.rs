//! The overrides that keep a clone apart from its original (docs/internals/stacks.md#clones).
//!
//! They are a function of the spec and are applied to every deploy of a clone, so they also cover
//! what its compose files gain later. Applying them twice changes nothing.

mod outbound;
mod preview;
mod service;
mod storage;

use std::collections::BTreeSet;

use shoal_proto::v1::{
    CloneOrigin, NetworkSpec, PayloadKind, StackNetwork, StackService, StackSpec,
};

pub(super) use outbound::follow_outbound_label;

use super::DeployError;
use super::network_mode::mode_of;
use crate::rules::name::has_stack_prefix;
use crate::secrets_configs::references_mut;
use crate::store::{Service, Store};

/// Derives the names of a clone's objects.
#[derive(Clone, Copy)]
pub(crate) struct CloneNames<'a> {
    /// Name of the original stack.
    pub(crate) original: &'a str,
    /// Name of the clone.
    pub(crate) clone: &'a str,
}

impl CloneNames<'_> {
    /// Returns the clone's name for an object, which always has the clone's prefix.
    pub(crate) fn own(self, name: &str) -> String {
        self.counterpart(name).unwrap_or_else(|| format!("{}_{name}", self.clone))
    }

    /// Returns the clone's name for an object that is named after either stack.
    pub(crate) fn counterpart(self, name: &str) -> Option<String> {
        let stack =
            [self.clone, self.original].into_iter().find(|stack| has_stack_prefix(name, stack))?;
        Some(format!("{}{}", self.clone, &name[stack.len()..]))
    }
}

/// Applies the overrides if `spec` is that of a clone. Returns a description of each change.
pub fn isolate_clone(store: &Store, spec: &mut StackSpec) -> Vec<String> {
    if let Some(old) = store.stack_by_name(&spec.name) {
        spec.clone_origin.clone_from(&old.spec.clone_origin);
    }
    preview::set_origin(store, spec);
    let Some(origin) = spec.clone_origin.clone() else { return Vec::new() };

    let name = spec.name.clone();
    let names = CloneNames { original: &origin.stack, clone: &name };
    let mut pass = Overrides { store, origin: &origin, names, notes: BTreeSet::new() };

    if let Some(preview) = &origin.preview {
        pass.route_published_port(&preview.host, spec);
    }
    pass.networks(spec);
    pass.storage(spec);
    for service in spec.services.iter_mut().flat_map(|declared| &mut declared.spec) {
        pass.service(service, &mut spec.networks);
    }
    if let Some(preview) = &origin.preview {
        pass.preview(&preview.host, spec);
    }
    pass.payloads(spec);

    pass.notes.into_iter().collect()
}

/// Checks a service that is created or updated on its own.
///
/// # Errors
/// Fails if the service belongs to a clone and has a setting that a deploy would override.
pub(super) fn check_service(store: &Store, service: &Service) -> Result<(), DeployError> {
    let stack = service.stack.and_then(|id| store.stack(id));
    let Some(stack) = stack.filter(|stack| stack.spec.clone_origin.is_some()) else {
        return Ok(());
    };

    let declared = StackService { spec: Some((*service.spec).clone()), ..Default::default() };
    let mut overrides =
        isolate_clone(store, &mut StackSpec { services: vec![declared], ..(*stack.spec).clone() });
    let mut networks = service
        .spec
        .task()
        .networks
        .iter()
        .map(|attached| store.network(attached.network_id.parse().ok()?));
    if networks.any(|network| network.is_none_or(|network| network.stack != service.stack)) {
        overrides.push(format!("service {}: joins only the clone's networks", service.spec.name));
    }

    if overrides.is_empty() {
        return Ok(());
    }
    let is_preview = stack.spec.clone_origin.iter().any(|origin| origin.preview.is_some());
    let stack = stack.spec.name.clone();
    Err(match is_preview {
        true => DeployError::PreviewOverride { stack, overrides },
        false => DeployError::CloneOverride { stack, overrides },
    })
}

struct Overrides<'a> {
    store: &'a Store,
    origin: &'a CloneOrigin,
    names: CloneNames<'a>,
    notes: BTreeSet<String>,
}

impl Overrides<'_> {
    fn note(&mut self, kind: &str, name: &str, text: impl std::fmt::Display) {
        self.notes.insert(format!("{kind} {name}: {text}"));
    }

    /// Gives the clone its own overlay networks, also in place of external networks.
    fn networks(&mut self, stack: &mut StackSpec) {
        for declared in &mut stack.networks {
            let Some(old) = &mut declared.spec else { continue };
            if declared.external && mode_of(self.store, &old.name) == Some("none") {
                continue;
            }

            if declared.external {
                declared.external = false;
                let name = format!("{}_external-{}", self.names.clone, old.name);
                self.note("network", &name, format!("replaces the external network {}", old.name));
                let internal = self
                    .store
                    .network_by_name(&old.name)
                    .is_some_and(|network| network.spec.internal);
                *old = NetworkSpec { name, internal, ..NetworkSpec::default() };
                continue;
            }

            let name = self.names.own(&old.name);
            if self.names.counterpart(&old.name).is_none() {
                self.note("network", &name, format!("replaces {}", old.name));
            }
            if !old.subnet.is_empty() || !old.subnet6.is_empty() || old.lan.is_some() {
                self.note("network", &name, "is an overlay network without a fixed subnet");
            }

            let NetworkSpec {
                labels,
                mtu,
                internal,
                attachable,
                enable_ipv6,
                encrypted,
                bridge,
                ..
            } = std::mem::take(old);
            *old = NetworkSpec {
                name,
                labels,
                mtu,
                internal,
                attachable,
                enable_ipv6,
                encrypted,
                bridge,
                ..NetworkSpec::default()
            };
        }
    }

    /// Returns the key of the clone's default network, and declares it if necessary.
    fn default_network(&self, networks: &mut Vec<StackNetwork>) -> String {
        let name = self.names.own("default");
        if let Some(found) =
            networks.iter().find(|network| network.spec.iter().any(|spec| spec.name == name))
        {
            return found.key.clone();
        }

        let spec = Some(NetworkSpec { name: name.clone(), ..NetworkSpec::default() });
        networks.push(StackNetwork { key: name.clone(), spec, external: false });
        name
    }

    /// Renames the stack's secrets and configs, and drops those that only backups and routes used.
    fn payloads(&self, stack: &mut StackSpec) {
        let services = stack.services.iter_mut().flat_map(|declared| &mut declared.spec);
        let used: BTreeSet<_> = services
            .flat_map(references_mut)
            .map(|reference| (reference.kind, reference.payload_id.clone()))
            .collect();
        stack.payloads.retain(|declared| {
            declared.spec.iter().any(|spec| used.contains(&(spec.kind, declared.key.clone())))
        });

        let owned_specs = stack
            .payloads
            .iter_mut()
            .filter(|declared| !declared.external)
            .flat_map(|declared| &mut declared.spec);
        for spec in owned_specs.filter(|spec| spec.kind() != PayloadKind::Files) {
            spec.name = self.names.own(&spec.name);
        }
    }
}

//! Normalizes a service's network attachments.

use shoal_proto::net::bridge;
use shoal_proto::v1::{NetworkAttachmentSpec, NetworkSpec, ServiceSpec, StackSpec};

use crate::rules::lookup;
use crate::store::Store;

/// Merges attachments to the same network, combining their aliases. Two keys in a compose file may
/// refer to the same external network.
pub(super) fn merge_duplicates(attached: &mut Vec<NetworkAttachmentSpec>) {
    let mut merged: Vec<NetworkAttachmentSpec> = Vec::with_capacity(attached.len());
    for attachment in attached.drain(..) {
        match merged.iter_mut().find(|other| other.network_id == attachment.network_id) {
            None => merged.push(attachment),
            Some(first) => {
                for alias in attachment.aliases {
                    if !first.aliases.contains(&alias) {
                        first.aliases.push(alias);
                    }
                }
                if first.address.is_empty() && first.address6.is_empty() {
                    (first.address, first.address6) = (attachment.address, attachment.address6);
                }
                first.interface = first.interface.take().or(attachment.interface);
            }
        }
    }
    *attached = merged;
}

/// Returns the spec of the network that a stack declares under `key`.
pub(super) fn declared<'a>(
    store: &'a Store,
    stack: &'a StackSpec,
    key: &str,
) -> Option<&'a NetworkSpec> {
    let declared = stack.networks.iter().find(|network| network.key == key)?;
    let spec = declared.spec.as_ref()?;
    Some(if declared.external { &*store.network_by_name(&spec.name)?.spec } else { spec })
}

/// Applies the default host address of the service's networks to its ports.
pub(super) fn set_default_host_ip<'a>(
    service: &mut ServiceSpec,
    find: impl Fn(&str) -> Option<&'a NetworkSpec>,
) {
    let attached = service.task.iter().flat_map(|task| &task.networks);
    bridge::set_default_host_ip(
        &mut service.ports,
        attached.filter_map(|attachment| find(&attachment.network_id)),
    );
}

/// Removes the published ports of a stack's service that has only macvlan and ipvlan networks, and
/// returns a warning. Docker ignores such ports, so they must not occupy the host's.
pub(super) fn drop_lan_ports(
    store: &Store,
    stack: &StackSpec,
    service: &mut ServiceSpec,
) -> Option<String> {
    let is_lan = |key: &str| Some(declared(store, stack, key)?.lan.is_some());
    let warning = warn_if_only_lans(service, is_lan)?;
    service.ports.clear();
    Some(warning)
}

/// Returns a warning if a service publishes ports but has only macvlan and ipvlan networks.
#[must_use]
pub fn lan_port_warning(store: &Store, service: &ServiceSpec) -> Option<String> {
    warn_if_only_lans(service, |name| Some(lookup::network(store, name).ok()?.spec.lan.is_some()))
}

fn warn_if_only_lans(
    service: &ServiceSpec,
    is_lan: impl Fn(&str) -> Option<bool>,
) -> Option<String> {
    let attached = &service.task.as_ref()?.networks;
    let has_only_lans =
        attached.iter().all(|attachment| is_lan(&attachment.network_id) == Some(true));
    if service.ports.is_empty() || attached.is_empty() || !has_only_lans {
        return None;
    }
    let name = &service.name;
    Some(format!("service {name}: ports are not published; connect to the container's LAN address"))
}

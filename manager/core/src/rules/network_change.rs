//! Decides when a stack's network must be recreated because its addresses change, and what
//! happens to the containers on a deleted network.
//!
//! A deployment leaves a network that must be recreated unchanged, so it differs from the stack's
//! declaration. While it does, the allocator assigns no addresses on it and the orchestrator releases
//! those in use. The network keeps its ID, so service specs and their revisions stay valid.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use shoal_proto::NetworkId;
use shoal_proto::net::dual_stack;
use shoal_proto::v1::NetworkSpec;

use crate::clock_random::Context;
use crate::store::{Attachment, Changes, Key, Network, Object, Service, Store};

/// Returns whether applying `spec` would invalidate addresses or interfaces on the network.
pub(crate) fn needs_recreation(store: &Store, network: &Network, spec: &NetworkSpec) -> bool {
    let differs = |current: Option<IpNet>, requested: &str| {
        !requested.is_empty() && current != requested.parse().ok().map(|net: IpNet| net.trunc())
    };
    let new = Network { spec: Arc::new(spec.clone()), ..network.clone() };
    let is_held = |address: &IpAddr| store.address_holder(network.id, *address).is_some();
    let gateway6 = network.gateway.and_then(|gateway| network.ipv6_for(gateway));
    let new_gateway6 = dual_stack::gateway(spec);
    let moves_gateway = !spec.gateway.is_empty() && network.gateway != spec.gateway.parse().ok();
    let moves_gateway6 = dual_stack::gateway(&network.spec) != new_gateway6
        && new_gateway6.is_some_and(|new| Some(new) != gateway6);

    differs(network.subnet, &spec.subnet)
        || differs(network.subnet6.map(IpNet::V6), &spec.subnet6)
        || moves_gateway
        || moves_gateway6
        || network.spec.enable_ipv6 != spec.enable_ipv6
        || network.spec.lan != spec.lan
        || network.spec.ip_range6 != spec.ip_range6
        || network.spec.bridge().disable_icc != spec.bridge().disable_icc
        || network.remapped_by(&new).iter().any(is_held)
}

/// Returns the spec with which the network is about to be recreated, if any.
pub(crate) fn pending_spec<'a>(store: &'a Store, network: &Network) -> Option<&'a NetworkSpec> {
    let stack = store.stack(network.stack?).filter(|stack| !stack.removing)?;
    let owned = stack.spec.networks.iter().filter(|declared| !declared.external);
    let mut specs = owned.filter_map(|declared| declared.spec.as_ref());
    specs.find(|spec| spec.name == network.spec.name).filter(|spec| **spec != *network.spec)
}

/// Returns a network of the service that is about to be recreated, if any.
pub(crate) fn pending_for<'a>(store: &'a Store, service: &Service) -> Option<&'a Arc<Network>> {
    let attached = service.spec.task.iter().flat_map(|task| &task.networks);
    let mut networks =
        attached.filter_map(|attachment| store.network(attachment.network_id.parse().ok()?));
    networks.find(|network| pending_spec(store, network).is_some())
}

/// Describes the network's users outside its stack, which a deployment must not disconnect.
pub(crate) fn foreign_users(store: &Store, network: &Network) -> Vec<String> {
    let users = store.users(Key::Network(network.id)).filter_map(|user| {
        let service = match user {
            Key::Container(id) => {
                return Some(store.describe_container(store.container(id)?));
            }
            Key::Service(id) => store.service(id)?,
            Key::Task(id) => store.service(store.task(id)?.service)?,
            _ => return None,
        };
        (service.stack != network.stack).then(|| format!("service {}", service.spec.name))
    });
    let mut users: Vec<String> = users.collect();
    users.sort();
    users.dedup();
    users
}

/// Detaches standalone containers from the networks being deleted.
pub(crate) fn detach_containers(
    store: &Store,
    gone: &BTreeSet<NetworkId>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let is_gone = |held: &Attachment| gone.contains(&held.network);
    for container in store.containers().filter(|container| container.networks.iter().any(is_gone)) {
        let mut detached = (**container).clone();
        detached.networks.retain(|held| !is_gone(held));
        match detached.networks.is_empty() {
            true => changes.delete(&Object::Container(Arc::clone(container))),
            false => changes.update(context, detached),
        }
    }
}

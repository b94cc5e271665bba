//! Allocates subnets to networks, VIPs and published ports to services, and addresses to tasks.
//!
//! The store is the source of truth and rejects duplicate addresses. The allocator only tracks
//! which services may need allocation, and a cursor per network so that freed addresses are not
//! reused immediately. Each IPv6 address belongs to the holder of an IPv4 address.

mod address;
mod error;
mod host_routes;
mod ipv6;
mod pool;
mod port;
mod stable_address;
mod subnet;
mod subnet6;
pub(crate) mod trial_task;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use shoal_proto::v1::{EndpointMode, NetworkAttachmentSpec, NetworkSpec, TaskState};
use shoal_proto::{NetworkId, ServiceId};

use crate::clock_random::Context;
use crate::rules::network_change;
use crate::store::{
    Attachment, Changes, Event, Network, Object, Service, Stamped, Store, Task, Vip,
};

use address::Usage;
pub(crate) use address::static_matches;
use error::AllocationError;
use ipv6::Ipv6Map;
pub use port::{PortInUse, find_port_conflict};
pub(crate) use port::{find_agent_port, publish};
pub(crate) use subnet::{SubnetAllocation, shares_subnet};

/// Name of the default network for services that belong to no stack and specify no network.
pub(crate) const DEFAULT_NETWORK: &str = "cluster";

/// Allocator state kept between runs. It contains only hints; the store is authoritative.
#[derive(Debug, Default)]
pub struct Allocator {
    cursors: BTreeMap<NetworkId, u32>,
    /// Services that may still need a VIP or a published port.
    pending: BTreeSet<ServiceId>,
    /// Services that request static addresses.
    static_services: BTreeSet<ServiceId>,
    /// Static addresses requested as of this run. They are excluded from dynamic allocation.
    static_addresses: BTreeSet<(NetworkId, IpAddr)>,
    /// Subnets found to be exhausted in this run, to avoid rescanning them for each waiting task.
    exhausted: BTreeMap<NetworkId, IpNet>,
}

/// The addresses that one run has allocated.
struct Allocated<'a> {
    /// The store before the run. An address that the run releases is available in the next run.
    before: &'a Store,
    ipv4: BTreeSet<(NetworkId, IpAddr)>,
    ipv6: BTreeMap<NetworkId, Ipv6Map>,
}

impl Allocator {
    /// Queues a service for the next run.
    pub fn enqueue(&mut self, service: ServiceId) {
        self.pending.insert(service);
    }

    /// Queues all services for the next run. Used after missing store events.
    pub fn enqueue_all(&mut self, store: &Store) {
        self.pending = store.services().map(|service| service.id).collect();
        let static_services = store.services().filter(|service| has_static_address(service));
        self.static_services = static_services.map(|service| service.id).collect();
    }

    /// Updates the allocator's hints from a store event.
    pub fn observe(&mut self, event: &Event) {
        match event {
            Event::Put { new: Object::Service(service), .. } => {
                self.pending.insert(service.id);
                match has_static_address(service) {
                    true => self.static_services.insert(service.id),
                    false => self.static_services.remove(&service.id),
                };
            }
            Event::Deleted(Object::Service(service)) => {
                self.static_services.remove(&service.id);
            }
            _ => {}
        }
    }

    /// Performs all pending allocations. Failures are recorded in the affected task's status.
    pub fn run(&mut self, store: &Store, context: &mut Context<'_>, changes: &mut Changes) {
        let mut view = store.clone();
        self.exhausted.clear();
        let mut networks = allocate_networks(&mut view, context);
        let static_services = self.static_services.iter().filter_map(|id| view.service(*id));
        self.static_addresses = collect_static_addresses(static_services);

        let mut allocated =
            Allocated { before: store, ipv4: BTreeSet::new(), ipv6: BTreeMap::new() };
        let mut holder_changes = Changes::default();
        for id in std::mem::take(&mut self.pending) {
            let Some(service) = store.service(id).filter(|service| !service.removing) else {
                continue;
            };
            let was_complete = self.allocate_service(
                &mut view,
                service,
                &mut allocated,
                context,
                &mut holder_changes,
            );
            if !was_complete {
                self.pending.insert(id);
            }
        }

        for task in store.new_tasks() {
            self.allocate_task(&view, task, &mut allocated, context, &mut holder_changes);
        }

        // Leases precede their holders, which may be deferred to a later commit.
        networks.extend(allocated.ipv6.keys());
        for (old, new) in networks.iter().filter_map(|id| store.network(*id).zip(view.network(*id)))
        {
            write_network(old, new, allocated.ipv6.get(&old.id), context, changes);
        }
        changes.append(holder_changes);
    }

    /// Allocates a service's VIPs and ports. Returns `true` if it was already fully allocated.
    fn allocate_service(
        &mut self,
        view: &mut Store,
        service: &Arc<Service>,
        allocated: &mut Allocated<'_>,
        context: &Context<'_>,
        changes: &mut Changes,
    ) -> bool {
        let ports = port::publish(view, service);
        let requested = vip_networks(service);
        // Nodes cannot load balance traffic on a LAN, which bypasses them.
        let is_routed =
            |id: &NetworkId| view.network(*id).is_none_or(|network| network.spec.lan.is_none());
        let balanced: BTreeSet<NetworkId> = requested.iter().copied().filter(is_routed).collect();

        let is_requested = |vip: &Vip| match vip.stable {
            true => {
                requested.contains(&vip.network) && !stable_address::is_static(service, vip.network)
            }
            false => balanced.contains(&vip.network),
        };
        let is_kept = |vip: &&Vip| {
            is_requested(vip) || stable_address::users(view, service, vip).next().is_some()
        };
        let mut vips: Vec<Vip> = service.vips.iter().filter(is_kept).copied().collect();
        // An address that only an old task uses is released in a later run.
        let mut is_settled = vips.iter().all(is_requested);

        let stable = requested.iter().filter(|id| stable_address::is_wanted(service, **id));
        let wanted = balanced.iter().map(|id| (*id, false)).chain(stable.map(|id| (*id, true)));
        for (network, stable) in wanted {
            if vips.iter().any(|vip| (vip.network, vip.stable) == (network, stable)) {
                continue;
            }
            let any_address =
                NetworkAttachmentSpec { network_id: network.to_string(), ..Default::default() };
            match self.attach(view, &any_address, allocated) {
                Ok(held) => vips.push(Vip { network, address: held.address.addr(), stable }),
                Err(_) => is_settled = false,
            }
        }

        let has_all = is_settled
            && ports.iter().all(|port| port.published_port != 0 || port.is_node_assigned());
        let unchanged = vips == service.vips && ports == service.ports;
        if !unchanged {
            stage_update(view, Service { vips, ports, ..(**service).clone() }, context, changes);
        }
        has_all && unchanged
    }

    /// Allocates the task's addresses and ports, and marks it as pending. If a network has no
    /// address for it, records the error instead.
    fn allocate_task(
        &mut self,
        view: &Store,
        task: &Arc<Task>,
        allocated: &mut Allocated<'_>,
        context: &Context<'_>,
        changes: &mut Changes,
    ) {
        let mut networks: Vec<Attachment> = Vec::with_capacity(task.spec.networks.len());
        let ipv6_before = allocated.ipv6.clone();
        for requested in &task.spec.networks {
            if trial_task::omits(view, task, requested) {
                continue;
            }
            let stable = stable_address::attach(view, task, requested);
            match stable.map_or_else(|| self.attach(view, requested, allocated), Ok) {
                Ok(attachment) => networks.push(attachment),
                Err(error) => {
                    // Release the addresses that the task has got on its other networks.
                    allocated.ipv6 = ipv6_before;
                    for held in networks.iter().filter(|held| !held.stable) {
                        allocated.ipv4.remove(&(held.network, held.address.addr()));
                        self.exhausted.remove(&held.network);
                    }
                    report_failure(task, error.to_string(), context, changes);
                    return;
                }
            }
        }

        let mut task = (**task).clone();
        task.networks = networks;
        let service = view.service(task.service);
        task.ports =
            service.map(|service| port::for_task(view, service, &task)).unwrap_or_default();
        task.status.set_state(TaskState::Pending);
        task.status.since = Some(context.stamp());
        view.avoid_owned_ports(task.service, &mut task.ports);
        set_message(&mut task, "waiting for a node", context);
        task.status.error.clear();
        changes.update(context, task);
    }

    /// Allocates one address on the requested network.
    fn attach(
        &mut self,
        view: &Store,
        requested: &NetworkAttachmentSpec,
        allocated: &mut Allocated<'_>,
    ) -> Result<Attachment, AllocationError> {
        let network = requested.network_id.parse().ok().and_then(|id| view.network(id));
        let Some(network) = network else {
            return Err(AllocationError::UnknownNetwork(requested.network_id.clone()));
        };
        check_available(view, network)?;
        if network.subnet.is_none() {
            let cause = choose_subnets(view, &network.spec).err();
            return Err(
                cause.unwrap_or_else(|| AllocationError::NoSubnet(network.spec.name.clone()))
            );
        }

        let id = network.id;
        let is_dynamic = requested.address.is_empty() && requested.address6.is_empty();
        if let Some(subnet) = self.exhausted.get(&id).filter(|_| is_dynamic) {
            return Err(address::exhausted(network, *subnet));
        }
        let usage = Usage {
            store: allocated.before,
            network,
            allocated: &allocated.ipv4,
            requested: &self.static_addresses,
        };

        let mut ipv6 = allocated.ipv6.get(&id).cloned().or_else(|| Ipv6Map::new(network));
        let chosen = usage.choose(requested, ipv6.as_mut(), self.cursors.entry(id).or_default());
        if let Err(
            AllocationError::Full { subnet, .. } | AllocationError::RangeFull { subnet, .. },
        ) = &chosen
        {
            self.exhausted.insert(id, *subnet);
        }

        let address = chosen?;
        allocated.ipv4.insert((id, address.addr()));
        allocated.ipv6.extend(ipv6.map(|map| (id, map)));
        Ok(Attachment { network: id, address, aliases: requested.aliases.clone(), stable: false })
    }
}

/// Returns the networks on which the service asks for a VIP.
fn vip_networks(service: &Service) -> BTreeSet<NetworkId> {
    match service.spec.endpoint_mode() {
        EndpointMode::Vip => {
            let attached = service.spec.task.iter().flat_map(|spec| &spec.networks);
            attached.filter_map(|attached| attached.network_id.parse().ok()).collect()
        }
        EndpointMode::Dnsrr => BTreeSet::new(),
    }
}

/// Records in the task's status why it has no addresses.
fn report_failure(task: &Task, reason: String, context: &Context<'_>, changes: &mut Changes) {
    if task.status.error != reason {
        let mut task = task.clone();
        set_message(&mut task, "waiting for IP addresses", context);
        task.status.error = reason;
        changes.update(context, task);
    }
}

/// Allocates the missing subnets in `view`, and returns the networks that got them.
fn allocate_networks(view: &mut Store, context: &Context<'_>) -> BTreeSet<NetworkId> {
    let mut staged = Changes::default();
    for network in Vec::from_iter(view.unallocated_networks().cloned()) {
        let Ok(allocated) = subnet::choose(view, &network.spec) else { continue };
        stage_update(view, allocated.apply_to((*network).clone()), context, &mut staged);
    }
    let id = |object: &mut Object| match object {
        Object::Network(network) => Some(network.id),
        _ => None,
    };
    staged.objects_mut().filter_map(id).collect()
}

/// Records a network's new subnets and leases, or else that the allocations rely on the old ones.
fn write_network(
    old: &Arc<Network>,
    new: &Network,
    ipv6: Option<&Ipv6Map>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let mut new = ipv6.map_or_else(|| new.clone(), |map| map.apply_to(new));
    new.meta = old.meta.clone();
    match new == **old {
        true => changes.expect(&Object::Network(Arc::clone(old))),
        false => changes.update(context, new),
    }
}

/// Checks that the network is not about to be recreated with other addresses.
fn check_available(store: &Store, network: &Network) -> Result<(), AllocationError> {
    match network_change::pending_spec(store, network) {
        Some(spec) => Err(AllocationError::Recreating(spec.name.clone())),
        None => Ok(()),
    }
}

/// Returns the service's network attachments that request a static address.
fn static_attachments(service: &Service) -> impl Iterator<Item = &NetworkAttachmentSpec> {
    let attached = service.spec.task.iter().flat_map(|spec| &spec.networks);
    attached.filter(|attachment| !attachment.address.is_empty() || !attachment.address6.is_empty())
}

fn has_static_address(service: &Service) -> bool {
    static_attachments(service).next().is_some()
}

/// Collects the static addresses requested by `services`.
fn collect_static_addresses<'a>(
    services: impl Iterator<Item = &'a Arc<Service>>,
) -> BTreeSet<(NetworkId, IpAddr)> {
    let fixed = services.flat_map(|service| static_attachments(service));
    let fixed = fixed.flat_map(|attachment| {
        [(attachment, &attachment.address), (attachment, &attachment.address6)]
    });
    fixed
        .filter_map(|(attachment, text)| attachment.network_id.parse().ok().zip(text.parse().ok()))
        .collect()
}

/// Sets the task's status message, unless the task is in restart backoff and its message shows the
/// restart time.
fn set_message(task: &mut Task, message: &str, context: &Context<'_>) {
    if task.held_until(context.now).is_none() {
        message.clone_into(&mut task.status.message);
    }
}

/// Allocates the addresses of a standalone container, and returns its IPv4 address.
pub(crate) fn for_container(
    store: &Store,
    network: &Arc<Network>,
    wanted: &NetworkAttachmentSpec,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<IpNet, AllocationError> {
    check_available(store, network)?;
    let requested = &collect_static_addresses(store.services());
    let usage = Usage { store, network, allocated: &BTreeSet::new(), requested };
    let mut ipv6 = Ipv6Map::new(network);
    let mut cursor = container_cursor(store, network).unwrap_or_default();
    let address = usage.choose(wanted, ipv6.as_mut(), &mut cursor)?;
    write_network(network, network, ipv6.as_ref(), context, changes);
    Ok(address)
}

/// Returns the pool offset just past the containers at the start of the pool. Small gaps are skipped
/// to avoid immediate reuse. An address after a larger gap is probably static, and the next
/// container may request its neighbor.
fn container_cursor(store: &Store, network: &Network) -> Option<u32> {
    const MAX_GAP: u32 = 2;
    let pool = pool::Pool::for_network(store, network)?;
    let held = store.containers().flat_map(|container| &container.networks);
    let held = held.filter(|held| held.network == network.id);
    let ends: BTreeSet<u32> =
        held.filter_map(|attachment| pool.offset_after(attachment.address.addr())).collect();

    let mut cursor = 0;
    for end in ends {
        let gap = end - 1 - cursor;
        if gap <= MAX_GAP {
            cursor = end;
        }
    }
    Some(cursor)
}

/// Chooses the subnets and gateway for a new network.
pub(crate) fn choose_subnets(
    store: &Store,
    spec: &NetworkSpec,
) -> Result<SubnetAllocation, AllocationError> {
    subnet::choose(store, spec)
        .map_err(|source| AllocationError::Subnet { network: spec.name.clone(), source })
}

/// Records the update and applies it to `view`, so that later allocations in this run see it.
fn stage_update<T: Stamped + Clone>(
    view: &mut Store,
    object: T,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let mut staged = Changes::default();
    staged.update(context, object.clone());
    let version = view.version();
    if view.apply(version, staged.into_vec()).is_ok() {
        changes.update(context, object);
    }
}

#[cfg(test)]
mod tests;

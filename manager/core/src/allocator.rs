//! Allocates subnets to networks, VIPs and published ports to services, and addresses to tasks.
//!
//! The store is the source of truth and rejects duplicate addresses. The allocator only tracks
//! which services may need allocation, and a cursor per network so that freed addresses are not
//! reused immediately. IPv6 addresses are derived from IPv4 addresses
//! ([`shoal_proto::net::dual_stack`]).

mod address;
mod error;
mod host_routes;
mod pool;
mod port;
mod stable_address;
mod subnet;
mod subnet6;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use shoal_proto::v1::{EndpointMode, NetworkAttachmentSpec, NetworkSpec, TaskState};
use shoal_proto::{NetworkId, ServiceId};

use crate::clock_random::Context;
use crate::network_change;
use crate::store::{
    Attachment, Changes, Event, Network, Object, Service, Stamped, Store, Task, Vip,
};

pub(crate) use address::requested_address;
use error::AllocationError;
pub(crate) use port::find_agent_port;
#[cfg(test)]
pub(crate) use port::publish;
pub use port::{PortInUse, find_port_conflict};
pub(crate) use subnet::SubnetAllocation;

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
    /// Networks found to be exhausted in this run, to avoid rescanning them for each waiting task.
    full: BTreeSet<NetworkId>,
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
        self.full.clear();
        self.allocate_networks(&mut view, context, changes);
        let static_services = self.static_services.iter().filter_map(|id| view.service(*id));
        self.static_addresses = collect_static_addresses(&view, static_services);
        let mut allocated = BTreeSet::new();
        for id in std::mem::take(&mut self.pending) {
            let Some(service) = store.service(id).filter(|service| !service.removing) else {
                continue;
            };
            if !self.allocate_service(&mut view, service, &mut allocated, context, changes) {
                self.pending.insert(id);
            }
            for task in port::corrected_tasks(store, service) {
                changes.update(context, task);
                self.pending.insert(id);
            }
        }
        for task in store.new_tasks() {
            self.allocate_task(&view, task, &mut allocated, context, changes);
        }
    }

    fn allocate_networks(&self, view: &mut Store, context: &Context<'_>, changes: &mut Changes) {
        let unallocated: Vec<Arc<Network>> = view.unallocated_networks().cloned().collect();
        for network in unallocated {
            let Ok(allocated) = subnet::choose(view, &network.spec) else { continue };
            stage_update(view, allocated.apply_to((*network).clone()), context, changes);
        }
    }

    /// Allocates a service's VIPs and ports. Returns `true` if it was already fully allocated.
    fn allocate_service(
        &mut self,
        view: &mut Store,
        service: &Arc<Service>,
        allocated: &mut BTreeSet<(NetworkId, IpAddr)>,
        context: &Context<'_>,
        changes: &mut Changes,
    ) -> bool {
        let ports = port::publish(view, service);
        let requested: BTreeSet<NetworkId> = match service.spec.endpoint_mode() {
            EndpointMode::Vip => {
                let spec = service.spec.task.as_ref();
                let attached = spec.into_iter().flat_map(|spec| &spec.networks);
                attached.filter_map(|attached| attached.network_id.parse().ok()).collect()
            }
            EndpointMode::Dnsrr => BTreeSet::new(),
        };
        // Nodes cannot load balance traffic on a LAN, which bypasses them.
        let is_routed = |id: &NetworkId| view.network(*id).is_none_or(|one| one.spec.lan.is_none());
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
            match self.next_address(view, network, allocated) {
                Some(address) => vips.push(Vip { network, address, stable }),
                None => is_settled = false,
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

    fn allocate_task(
        &mut self,
        view: &Store,
        task: &Arc<Task>,
        allocated: &mut BTreeSet<(NetworkId, IpAddr)>,
        context: &Context<'_>,
        changes: &mut Changes,
    ) {
        let mut networks: Vec<Attachment> = Vec::with_capacity(task.spec.networks.len());
        for requested in &task.spec.networks {
            let stable = stable_address::attach(view, task, requested);
            match stable.map_or_else(|| self.attach(view, requested, allocated), Ok) {
                Ok(attachment) => networks.push(attachment),
                Err(error) => {
                    let reason = error.to_string();
                    for held in networks.iter().filter(|held| !held.stable) {
                        allocated.remove(&(held.network, held.address.addr()));
                        self.full.remove(&held.network);
                    }
                    if task.status.error != reason {
                        let mut task = (**task).clone();
                        set_message(&mut task, "waiting for IP addresses", context);
                        task.status.error = reason;
                        changes.update(context, task);
                    }
                    return;
                }
            }
        }
        let mut task = (**task).clone();
        task.networks = networks;
        let service = view.service(task.service);
        task.ports = service.map(|one| port::for_task(view, one, &task)).unwrap_or_default();
        task.status.set_state(TaskState::Pending);
        task.status.since = Some(context.stamp());
        view.avoid_owned_ports(task.service, &mut task.ports);
        set_message(&mut task, "waiting for a node", context);
        task.status.error.clear();
        changes.update(context, task);
    }

    fn attach(
        &mut self,
        view: &Store,
        requested: &NetworkAttachmentSpec,
        allocated: &mut BTreeSet<(NetworkId, IpAddr)>,
    ) -> Result<Attachment, AllocationError> {
        let network = requested.network_id.parse().ok().and_then(|id| view.network(id));
        let Some(network) = network else {
            return Err(AllocationError::UnknownNetwork(requested.network_id.clone()));
        };
        check_available(view, network)?;
        let Some(subnet) = network.subnet else {
            let cause = choose_subnets(view, &network.spec).err();
            return Err(
                cause.unwrap_or_else(|| AllocationError::NoSubnet(network.spec.name.clone()))
            );
        };
        let wanted_address = address::requested_address(network, requested)?;
        let address = if wanted_address.is_empty() {
            let next = self.next_address(view, network.id, allocated);
            next.ok_or_else(|| exhausted_message(network, subnet))?
        } else {
            address::validate_static(view, network, &wanted_address, allocated)?
        };
        allocated.insert((network.id, address));
        Ok(Attachment {
            network: network.id,
            address: address::with_prefix(address, subnet),
            aliases: requested.aliases.clone(),
            stable: false,
        })
    }

    fn next_address(
        &mut self,
        view: &Store,
        network: NetworkId,
        allocated: &mut BTreeSet<(NetworkId, IpAddr)>,
    ) -> Option<IpAddr> {
        if self.full.contains(&network) {
            return None;
        }
        check_available(view, view.network(network)?).ok()?;
        let pool = pool::Pool::for_network(view, view.network(network)?)?;
        let Self { cursors, static_addresses, .. } = self;
        let cursor = cursors.entry(network).or_default();
        let address = address::next_free(&pool, cursor, |address| {
            let own = (network, address);
            view.address_holder(network, address).is_some()
                || allocated.contains(&own)
                || static_addresses.contains(&own)
        });
        match address {
            Some(address) => allocated.insert((network, address)),
            None => self.full.insert(network),
        };
        address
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
    attached.filter(|one| !one.address.is_empty() || !one.address6.is_empty())
}

fn has_static_address(service: &Service) -> bool {
    static_attachments(service).next().is_some()
}

/// Collects the static addresses requested by `services`.
fn collect_static_addresses<'a>(
    store: &Store,
    services: impl Iterator<Item = &'a Arc<Service>>,
) -> BTreeSet<(NetworkId, IpAddr)> {
    let fixed = services.flat_map(|service| static_attachments(service));
    let fixed = fixed.filter_map(|one| {
        let network = store.network(one.network_id.parse().ok()?)?;
        Some((network.id, requested_address(network, one).ok()?.parse().ok()?))
    });
    fixed.collect()
}

/// Sets the task's status message, unless the task is in restart backoff and its message shows the
/// restart time.
fn set_message(task: &mut Task, message: &str, context: &Context<'_>) {
    if task.held_until(context.now).is_none() {
        message.clone_into(&mut task.status.message);
    }
}

/// Allocates an address for a standalone container: `requested` if specified, otherwise the next
/// free address after the highest container address, which avoids immediate reuse.
pub(crate) fn for_container(
    store: &Store,
    network: &Network,
    requested: &str,
) -> Result<IpNet, AllocationError> {
    check_available(store, network)?;
    let Some(subnet) = network.subnet else {
        return Err(AllocationError::NoSubnet(network.spec.name.clone()));
    };
    let address = if requested.is_empty() {
        let static_addresses = collect_static_addresses(store, store.services());
        let taken = |address| {
            store.address_holder(network.id, address).is_some()
                || static_addresses.contains(&(network.id, address))
        };
        let free = pool::Pool::for_network(store, network).and_then(|pool| {
            let mut cursor = container_cursor(store, network, &pool).unwrap_or_default();
            address::next_free(&pool, &mut cursor, taken)
        });
        free.ok_or_else(|| exhausted_message(network, subnet))?
    } else {
        address::validate_static(store, network, requested, &BTreeSet::new())?
    };
    Ok(address::with_prefix(address, subnet))
}

/// Returns the pool offset just past the highest address held by a standalone container.
fn container_cursor(store: &Store, network: &Network, pool: &pool::Pool) -> Option<u32> {
    let held = store.containers().flat_map(|container| &container.networks);
    let held = held.filter(|held| held.network == network.id);
    held.filter_map(|held| pool.offset_after(held.address.addr())).max()
}

fn exhausted_message(network: &Network, subnet: IpNet) -> AllocationError {
    let (network, range) = (network.spec.name.clone(), network.spec.ip_range.clone());
    if range.is_empty() {
        AllocationError::Full { network, subnet }
    } else {
        AllocationError::RangeFull { network, range, subnet }
    }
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
    let mut one = Changes::default();
    one.update(context, object.clone());
    let version = view.version();
    if view.apply(version, one.into_vec()).is_ok() {
        changes.update(context, object);
    }
}

#[cfg(test)]
mod tests;

//! Allocation and validation of individual IP addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use shoal_proto::NetworkId;
use shoal_proto::v1::NetworkAttachmentSpec;

use super::error::{AddressConflict, AllocationError};
use super::ipv6::Ipv6Map;
use super::pool::{self, Pool};
use crate::store::{Key, Network, Store};

/// The addresses of one network that are not freely available.
pub(super) struct Usage<'a> {
    pub(super) store: &'a Store,
    pub(super) network: &'a Network,
    /// IPv4 addresses that were allocated since `store`.
    pub(super) allocated: &'a BTreeSet<(NetworkId, IpAddr)>,
    /// The static addresses of services, in both families.
    pub(super) requested: &'a BTreeSet<(NetworkId, IpAddr)>,
}

impl Usage<'_> {
    /// Chooses the IPv4 address of an attachment, and records its IPv6 address in `ipv6`.
    pub(super) fn choose(
        &self,
        wanted: &NetworkAttachmentSpec,
        ipv6: Option<&mut Ipv6Map>,
        cursor: &mut u32,
    ) -> Result<IpNet, AllocationError> {
        let name = || self.network.spec.name.clone();
        let subnet = self.network.subnet.ok_or_else(|| AllocationError::NoSubnet(name()))?;
        let wanted6 = self.static_ipv6(&wanted.address6)?;

        let is_static = !wanted.address.is_empty();
        let address = match is_static {
            true => self.static_ipv4(&wanted.address, subnet)?,
            false => self
                .dynamic_ipv4(ipv6.as_deref(), wanted6, cursor)
                .ok_or_else(|| exhausted(self.network, subnet))?,
        };

        match (ipv6, wanted6) {
            (Some(map), Some(wanted6)) => map.assign(self, address, wanted6)?,
            (Some(map), None) => map.assign_any(self, address, is_static)?,
            (None, _) => {}
        }
        Ok(with_prefix(address.into(), subnet))
    }

    /// Returns a free address, preferably one that needs no new lease.
    fn dynamic_ipv4(
        &self,
        ipv6: Option<&Ipv6Map>,
        wanted6: Option<Ipv6Addr>,
        cursor: &mut u32,
    ) -> Option<Ipv4Addr> {
        let is_free =
            |address: Ipv4Addr| !self.is_held(address) && !self.is_requested(address.into());
        let paired = ipv6.zip(wanted6).and_then(|(map, wanted6)| map.to_ipv4(wanted6));
        if let Some(paired) = paired.filter(|address| is_free(*address) && !self.is_independent())
            && self.check_host(paired.into(), self.network.subnet?).is_ok()
        {
            return Some(paired);
        }

        let pool = Pool::for_network(self.store, self.network)?;
        let derived = ipv6.and_then(|map| {
            next_free(&pool, cursor, |address| {
                map.derives_free_address(self, address) && is_free(address)
            })
        });
        derived.or_else(|| next_free(&pool, cursor, is_free))
    }

    fn static_ipv4(&self, text: &str, subnet: IpNet) -> Result<Ipv4Addr, AllocationError> {
        let address: Ipv4Addr = text.parse().map_err(|_| AllocationError::Malformed {
            network: self.network.spec.name.clone(),
            text: text.to_owned(),
        })?;
        self.check_host(address.into(), subnet)?;
        self.conflict(address).map_or(Ok(address), |why| Err(self.unavailable(address.into(), why)))
    }

    fn static_ipv6(&self, text: &str) -> Result<Option<Ipv6Addr>, AllocationError> {
        if text.is_empty() {
            return Ok(None);
        }
        let network = self.network.spec.name.clone();
        let Ok(address) = text.parse::<Ipv6Addr>() else {
            return Err(AllocationError::MalformedIpv6 { network, text: text.to_owned() });
        };
        let subnet = self.network.subnet6.ok_or(AllocationError::NoIpv6 { network, address })?;
        self.check_host(address.into(), subnet.into()).map(|()| Some(address))
    }

    /// Checks that `address` is an unreserved host address of `subnet`.
    pub(super) fn check_host(&self, address: IpAddr, subnet: IpNet) -> Result<(), AllocationError> {
        if !subnet.contains(&address) {
            let (network, address) = (self.network.spec.name.clone(), address.to_string());
            return Err(AllocationError::OutsideSubnet { network, address, subnet });
        }
        let is_broadcast = address.is_ipv4() && address == subnet.broadcast();
        if address == subnet.network() || is_broadcast {
            return Err(self.unavailable(address, AddressConflict::NotHost));
        }
        match pool::reserved_for(self.network, address).map(str::to_owned) {
            Some(purpose) => Err(self.unavailable(address, AddressConflict::Reserved { purpose })),
            None => Ok(()),
        }
    }

    /// Returns whether a static address leaves the address at the same offset in the other family
    /// free. Local networks need this, because their static addresses are not known in advance.
    pub(super) fn is_independent(&self) -> bool {
        self.network.node().is_some()
    }

    pub(super) fn is_requested(&self, address: IpAddr) -> bool {
        self.requested.contains(&(self.network.id, address))
    }

    pub(super) fn is_held(&self, address: Ipv4Addr) -> bool {
        let (network, address) = (self.network.id, IpAddr::V4(address));
        self.network.gateway == Some(address)
            || self.store.address_holder(network, address).is_some()
            || self.allocated.contains(&(network, address))
    }

    /// Describes the use of an address that [`Self::is_held`].
    pub(super) fn conflict(&self, address: Ipv4Addr) -> Option<AddressConflict> {
        if self.network.gateway == Some(IpAddr::V4(address)) {
            return Some(AddressConflict::Gateway);
        }
        match self.store.address_holder(self.network.id, address.into()) {
            Some(key) => Some(AddressConflict::Held { holder: describe_holder(self.store, key) }),
            None => self.is_held(address).then_some(AddressConflict::Allocated),
        }
    }

    pub(super) fn unavailable(&self, address: IpAddr, source: AddressConflict) -> AllocationError {
        AllocationError::Unavailable { network: self.network.spec.name.clone(), address, source }
    }
}

/// Returns the error for a subnet of either family that has no free address.
pub(super) fn exhausted(network: &Network, subnet: IpNet) -> AllocationError {
    let spec = &network.spec;
    let range = if subnet.addr().is_ipv4() { &spec.ip_range } else { &spec.ip_range6 };
    let (network, range) = (spec.name.clone(), range.clone());
    match range.is_empty() {
        true => AllocationError::Full { network, subnet },
        false => AllocationError::RangeFull { network, range, subnet },
    }
}

/// Returns the first free address at or after `cursor`, wrapping around, and advances the cursor
/// past it.
fn next_free(
    pool: &Pool,
    cursor: &mut u32,
    is_free: impl Fn(Ipv4Addr) -> bool,
) -> Option<Ipv4Addr> {
    for step in 0..pool.count {
        let offset = (*cursor + step) % pool.count;
        let address = Ipv4Addr::from(pool.first + offset);
        if !pool.is_reserved(address) && is_free(address) {
            *cursor = (offset + 1) % pool.count;
            return Some(address);
        }
    }
    None
}

/// Returns, for each static address in `wanted`, whether the holder of `held` has it.
pub(crate) fn static_matches(
    network: &Network,
    wanted: &NetworkAttachmentSpec,
    held: IpAddr,
) -> Vec<bool> {
    let has_ipv6 = || network.ipv6_for(held).is_some_and(|own| wanted.address6.parse() == Ok(own));
    let ipv4 = (!wanted.address.is_empty()).then(|| wanted.address.parse() == Ok(held));
    ipv4.into_iter().chain((!wanted.address6.is_empty()).then(has_ipv6)).collect()
}

/// Describes the holder of an address, by name if possible.
fn describe_holder(view: &Store, holder: Key) -> String {
    match holder {
        Key::Container(id) => {
            view.container(id).map(|container| view.describe_container(container))
        }
        Key::Task(id) => {
            view.task(id).map(|task| format!("task {}.{}", task.service_name, task.slot))
        }
        Key::Service(id) => {
            view.service(id).map(|service| format!("service {}", service.spec.name))
        }
        _ => None,
    }
    .unwrap_or_else(|| holder.to_string())
}

pub(super) fn with_prefix(address: IpAddr, subnet: IpNet) -> IpNet {
    IpNet::new(address, subnet.prefix_len()).unwrap_or_else(|_| address.into())
}

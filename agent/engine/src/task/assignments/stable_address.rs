//! Decides where the stable address of a single-container service routes to. During an update or
//! after a node failure, several tasks list that address.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use shoal_network::NetworkId;
use shoal_proto::v1::{Endpoint, EndpointState, ServiceFrontend};

use super::desired_network::address;

type Addresses = BTreeMap<NetworkId, Ipv4Addr>;

/// Returns the IDs of the tasks whose stable address currently belongs to another task.
pub(super) fn superseded<'a>(endpoints: impl Iterator<Item = &'a Endpoint>) -> BTreeSet<&'a str> {
    let mut users: Vec<&Endpoint> =
        endpoints.filter(|endpoint| endpoint.networks.iter().any(|held| held.stable)).collect();
    users.sort_by_key(|endpoint| Reverse(endpoint.state()));

    // Tasks claim their addresses in that order. A task that finds one taken is superseded.
    let mut taken = BTreeSet::new();
    let losers = users
        .into_iter()
        .filter(|endpoint| !endpoint.networks.iter().all(|held| taken.insert(&held.address)));
    losers.map(|endpoint| endpoint.task_id.as_str()).collect()
}

/// Returns the stable or static addresses that the service's names resolve to. A network is omitted
/// while a task has another address on it, as after scaling down.
pub(super) fn named(service: &ServiceFrontend, endpoints: &[&Endpoint]) -> Addresses {
    if !service.single_container {
        return Addresses::new();
    }
    let fixed = service.networks.iter().filter_map(|attachment| {
        Some((attachment.network_id.clone(), attachment.address.parse().ok()?))
    });
    let mut addresses: Addresses = stable(service).chain(fixed).collect();
    addresses.retain(|network, address| in_use(endpoints, network).all(|used| used == *address));
    addresses
}

/// Returns the service's stable addresses that no task uses.
pub(super) fn vacant(service: &ServiceFrontend, endpoints: &[&Endpoint]) -> Addresses {
    stable(service)
        .filter(|(network, address)| in_use(endpoints, network).all(|used| used != *address))
        .collect()
}

fn stable(service: &ServiceFrontend) -> impl Iterator<Item = (NetworkId, Ipv4Addr)> {
    let stable = service.vips.iter().filter(|vip| vip.stable);
    stable.filter_map(|vip| Some((vip.network_id.clone(), vip.address.parse().ok()?)))
}

/// Returns the addresses that the active endpoints have on `network`.
fn in_use(endpoints: &[&Endpoint], network: &str) -> impl Iterator<Item = Ipv4Addr> {
    let active = endpoints.iter().filter(|endpoint| endpoint.state() > EndpointState::Stopping);
    let attachments = active.flat_map(|endpoint| &endpoint.networks);
    attachments
        .filter(move |attachment| attachment.network_id == network)
        .filter_map(|attachment| address(&attachment.address))
}

#[cfg(test)]
mod tests {
    use EndpointState::{Lost, Ready, Reserved, Starting, Stopping};
    use shoal_proto::v1::{NetworkAttachment, Vip};

    use super::*;

    const STABLE: &str = "10.0.0.3";

    fn task(id: &str, state: EndpointState, address: &str) -> Endpoint {
        let attachment = NetworkAttachment {
            address: format!("{address}/24"),
            stable: address == STABLE,
            ..Default::default()
        };
        Endpoint {
            task_id: id.to_owned(),
            state: state.into(),
            networks: vec![attachment],
            ..Default::default()
        }
    }

    #[test]
    fn address_moves_when_the_replacement_starts() {
        for old in [Ready, Stopping, Lost] {
            let tasks = [task("new", Reserved, STABLE), task("old", old, STABLE)];
            assert_eq!(superseded(tasks.iter()), ["new"].into());
        }
        for old in [Stopping, Lost] {
            let tasks = [task("old", old, STABLE), task("new", Starting, STABLE)];
            assert_eq!(superseded(tasks.iter()), ["old"].into());
        }
    }

    #[test]
    fn address_is_load_balanced_once_its_task_stops() {
        let vips = vec![Vip { address: STABLE.to_owned(), stable: true, ..Default::default() }];
        let service = ServiceFrontend { vips, single_container: true, ..Default::default() };
        let counts =
            |tasks: &[&Endpoint]| (named(&service, tasks).len(), vacant(&service, tasks).len());
        let other = task("new", Ready, "10.0.0.4");
        assert_eq!(counts(&[&task("old", Ready, STABLE)]), (1, 0));
        assert_eq!(counts(&[&task("old", Ready, STABLE), &other]), (0, 0));
        assert_eq!(counts(&[&task("old", Stopping, STABLE), &other]), (0, 1));
    }
}

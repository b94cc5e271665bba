//! Property tests for dynamic and static address allocation as services and tasks are added and
//! removed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use proptest::prelude::any;
use shoal_proto::v1::{EndpointMode, TaskState};
use shoal_proto::{NetworkId, ServiceId, TaskId};

use super::{Allocator, allocate, held};
use crate::store::{Key, Service, Task};
use crate::testing::{
    Cluster, Lcg, attached, for_any, ip, network, service, spec_of, task, task_spec_of,
};

const NET: NetworkId = NetworkId::from_bits(1);
/// Number of usable addresses in the network, including the gateway.
const ADDRESS_COUNT: usize = 14;

/// Creates a service on the network. Services 1 and 2 use a VIP; service 3 does not.
fn on_net(number: u128) -> Service {
    let mut service = service(number, &format!("web-{number}"), 1);
    task_spec_of(&mut service).networks = vec![attached(&network(1, "net", "10.9.0.0/28"))];
    if number == 3 {
        spec_of(&mut service).set_endpoint_mode(EndpointMode::Dnsrr);
    }
    service
}

fn static_address(task: &Task) -> Option<IpAddr> {
    task.spec.networks[0].address.parse().ok()
}

/// Returns the address allocated to each task and service.
fn allocations(cluster: &Cluster) -> BTreeMap<Key, IpAddr> {
    let tasks = cluster.store.tasks().filter(|task| task.holds_resources());
    let tasks = tasks.filter_map(|task| {
        let held = task.networks.first()?;
        Some((Key::Task(task.id), held.address.addr()))
    });
    let services = cluster.store.services().filter_map(|service| {
        let vip = service.vips.first()?;
        Some((Key::Service(service.id), vip.address))
    });
    tasks.chain(services).collect()
}

fn assert_invariants(cluster: &Cluster, before: &BTreeMap<Key, IpAddr>) {
    let held = held(cluster);
    let different: BTreeSet<IpAddr> = held.iter().copied().collect();
    assert_eq!(different.len(), held.len(), "{held:?}");
    assert!(
        held.iter().all(|address| (ip("10.9.0.1")..=ip("10.9.0.14")).contains(address)),
        "{held:?}"
    );
    for (key, address) in allocations(cluster) {
        let was = before.get(&key);
        assert!(was.is_none_or(|was| *was == address), "{key} had {was:?} and has {address}");
    }
    let is_full = held.len() == ADDRESS_COUNT;
    for service in cluster.store.services().filter(|service| service.vips.is_empty()) {
        let wants_none = service.spec.endpoint_mode() == EndpointMode::Dnsrr;
        assert!(wants_none || is_full, "{} has no VIP", service.spec.name);
    }
    for task in cluster.store.tasks().filter(|task| task.holds_resources()) {
        let requested = static_address(task);
        match task.networks.first() {
            Some(held) => {
                let address = held.address.addr();
                assert!(
                    requested.is_none_or(|requested| requested == address),
                    "{address}, not {requested:?}"
                );
            }
            // A task may only wait if its address is in use or the network is full.
            None => {
                assert_ne!(task.status.error, "");
                let holder =
                    requested.map(|requested| cluster.store.address_holder(NET, requested));
                let is_taken = holder.map_or(is_full, |holder| holder.is_some());
                assert!(is_taken, "{}: {}", task.id, task.status.error);
            }
        }
    }
}

#[test]
fn addresses_are_unique_stable_and_reusable() {
    for_any(100, any::<u64>(), |seed| {
        let mut random = Lcg(seed);
        let mut allocator = Allocator::default();
        let mut cluster = Cluster::default();
        cluster.put(network(1, "net", "10.9.0.0/28"));
        let mut number = 0;
        for _ in 0..30 {
            let before = allocations(&cluster);
            let id = 1 + u128::from(random.below(3));
            let key = Key::Service(ServiceId::from_bits(id));
            match (cluster.store.object(key).is_some(), random.below(4)) {
                (true, 0) => drop(cluster.delete(key)),
                (false, _) => drop(cluster.put(on_net(id))),
                (true, _) => {}
            }
            let is_there = cluster.store.object(key).is_some();
            for _ in (0..random.below(4)).filter(|_| is_there) {
                number += 1;
                let mut new = task(number, &on_net(id), number as u64);
                if random.below(3) == 0 {
                    let address = format!("10.9.0.{}", 2 + random.below(13));
                    Arc::make_mut(&mut new.spec).networks[0].address = address;
                }
                cluster.put(new);
            }
            let going = cluster.store.tasks().filter(|task| task.holds_resources());
            let ended: Vec<TaskId> =
                going.map(|task| task.id).filter(|_| random.below(6) == 0).collect();
            for task in ended {
                cluster.report(task, TaskState::Failed);
            }
            allocate(&mut allocator, &mut cluster);
            assert_invariants(&cluster, &before);
        }
        // All freed addresses can be allocated again.
        let all: Vec<TaskId> = cluster.store.tasks().map(|task| task.id).collect();
        all.into_iter().for_each(|task| drop(cluster.report(task, TaskState::Failed)));
        for _ in 0..ADDRESS_COUNT {
            number += 1;
            cluster.put(task(number, &on_net(3), number as u64));
        }
        let before = allocations(&cluster);
        allocate(&mut allocator, &mut cluster);
        assert_invariants(&cluster, &before);
        assert_eq!(held(&cluster).len(), ADDRESS_COUNT, "{:?}", held(&cluster));
    });
}

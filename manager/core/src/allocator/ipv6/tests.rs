//! Tests that IPv6 addresses are unique, stay with their holders and are independent of IPv4.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::v1::{NetworkAttachmentSpec, NetworkSpec, TaskState};
use shoal_proto::{ContainerId, NetworkId, NodeId, TaskId};

use crate::allocator::Allocator;
use crate::standalone_container::{AttachmentRequest, set_networks};
use crate::store::{Attachment, Change, Changes, Key};
use crate::testing::{
    self, Cluster, Lcg, attached, edge_cluster, node, service, task, task_spec_of,
};

const NODE: NodeId = NodeId::from_bits(1);
const NETWORK: NetworkId = NetworkId::from_bits(1);

fn cluster(edit: impl FnOnce(&mut NetworkSpec)) -> Cluster {
    let mut cluster = Cluster::default();
    cluster.put(edge_cluster(&[]));
    cluster.put(node(1));
    let mut network = testing::dual_stack(testing::network(1, "net", "10.9.0.0/24"), "fd00::/64");
    let spec = Arc::make_mut(&mut network.spec);
    spec.attachable = true;
    edit(spec);
    cluster.put(network);
    allocate(&mut cluster);
    cluster
}

fn allocate(cluster: &mut Cluster) {
    let mut allocator = Allocator::default();
    allocator.enqueue_all(&cluster.store);
    cluster.commit(|store, context, changes| allocator.run(store, context, changes));
}

fn propose(cluster: &mut Cluster, id: u128, ipv4: &str, ipv6: &str) -> Result<Vec<Change>, String> {
    let [network_id, address, address6] = ["net", ipv4, ipv6].map(str::to_owned);
    let networks =
        vec![NetworkAttachmentSpec { network_id, address, address6, ..Default::default() }];
    let (names, id) = (vec![format!("c{id}")], ContainerId::from_bits(id));
    let request =
        AttachmentRequest { node: NODE, id, names, networks, running: true, service: None };
    let mut changes = Changes::default();
    let placed =
        cluster.with(|store, context| set_networks(store, &request, context, &mut changes));
    placed.map(|_| changes.into_vec()).map_err(|error| error.to_string())
}

/// Attaches a container, and returns both of its addresses or the error.
fn attach(cluster: &mut Cluster, id: u128, ipv4: &str, ipv6: &str) -> Result<String, String> {
    let changes = propose(cluster, id, ipv4, ipv6)?;
    cluster.apply(changes);
    Ok(addresses(cluster, &cluster.store.container(ContainerId::from_bits(id)).unwrap().networks))
}

fn addresses(cluster: &Cluster, held: &[Attachment]) -> String {
    let ipv4 = held[0].address.addr();
    format!("{ipv4} {}", cluster.store.network(NETWORK).unwrap().ipv6_for(ipv4).unwrap())
}

/// Attaches one container per (IPv4 address, IPv6 address, part of the result).
fn expect(cluster: &mut Cluster, steps: &[(&str, &str, &str)]) {
    for (id, (ipv4, ipv6, expected)) in (1..).zip(steps) {
        let found = attach(cluster, id, ipv4, ipv6).unwrap_or_else(|error| error);
        assert!(found.contains(expected), "{ipv4} {ipv6}: {found}");
    }
}

#[test]
fn static_addresses_displace_only_unused_derived_addresses() {
    let steps = [
        ("10.9.0.53", "fd00::53", "10.9.0.53 fd00::53"),
        ("", "fd00::100", "10.9.0.2 fd00::100"),
        ("10.9.0.54", "fd00::3", "10.9.0.54 fd00::3"),
        ("", "", "10.9.0.4 fd00::4"),
        ("10.9.0.83", "", "10.9.0.83 fd00::2"),
        ("10.9.0.60", "fd00::4", "fd00::4 of network net is held by container c4"),
        ("", "fd00::53", "is held by container c1"),
    ];
    expect(&mut cluster(|_| {}), &steps);
}

#[test]
fn static_address_on_local_network_leaves_the_same_offset_free() {
    let steps = [
        ("10.9.0.16", "", "10.9.0.16 fd00::2"),
        ("10.9.0.10", "fd00::10", "10.9.0.10 fd00::10"),
        ("", "fd00::20", "10.9.0.3 fd00::20"),
        ("10.9.0.32", "", "10.9.0.32 fd00::3"),
    ];
    expect(&mut cluster(|spec| spec.node_id = NODE.to_string()), &steps);
}

#[test]
fn honors_gateway_range_and_reserved_addresses() {
    let mut cluster = cluster(|spec| {
        (spec.gateway6, spec.ip_range6) = ("fd00::99".to_owned(), "fd00::1:0/126".to_owned());
        spec.aux_addresses6.insert("router".to_owned(), "fd00::1:2".to_owned());
    });
    let steps = [
        ("", "", "fd00::1:3"),
        ("", "", "fd00::1:0"),
        ("", "", "fd00::1:1"),
        ("", "", "the range fd00::1:0/126 of fd00::/64 has no free address"),
        ("", "fd00::99", "is the gateway"),
        ("", "fd00::1:2", "is reserved for router"),
        ("10.9.0.9", "fd00::1", "10.9.0.9 fd00::1"),
    ];
    expect(&mut cluster, &steps);
}

#[test]
fn concurrent_lease_and_derived_address_conflict_in_either_order() {
    for first in 0..2 {
        let mut cluster = cluster(|_| {});
        let mut both =
            vec![propose(&mut cluster, 1, "", ""), propose(&mut cluster, 2, "10.9.0.9", "fd00::2")];
        cluster.apply(both.remove(first).unwrap());
        let index = cluster.store.version() + 1;
        assert!(cluster.store.apply(index, both.remove(0).unwrap()).is_err());
    }
}

#[test]
fn replacing_a_task_keeps_the_lease_and_the_network() {
    let mut cluster = cluster(|_| {});
    for (number, ipv6) in [(1, "fd00::abcd"), (2, "fd00::2")] {
        let mut web = service(number, &format!("web{number}"), 1);
        let mut wanted = attached(cluster.store.network(NETWORK).unwrap());
        (wanted.address, wanted.address6) =
            (if number == 2 { "10.9.0.50" } else { "" }.to_owned(), ipv6.to_owned());
        task_spec_of(&mut web).networks = vec![wanted];
        cluster.put(web.clone());
        cluster.put(task(number, &web, 1));
    }
    allocate(&mut cluster);
    assert_eq!(addresses(&cluster, &cluster.task(2).networks), "10.9.0.50 fd00::2");
    let before = addresses(&cluster, &cluster.task(1).networks);
    assert!(before.ends_with(" fd00::abcd"), "{before}");
    let version = cluster.version_of(Key::Network(NETWORK));
    let web = Arc::clone(cluster.store.service(cluster.task(1).service).unwrap());
    cluster.put(task(3, &web, 1));
    allocate(&mut cluster);
    assert_eq!(cluster.task(3).state(), TaskState::New);
    cluster.delete(Key::Task(TaskId::from_bits(1)));
    allocate(&mut cluster);
    assert_eq!(addresses(&cluster, &cluster.task(3).networks), before);
    assert_eq!(cluster.version_of(Key::Network(NETWORK)), version);
}

#[test]
fn random_requests_keep_addresses_unique_and_stable() {
    let (mut random, mut held) = (Lcg(1), BTreeMap::new());
    let mut cluster = cluster(|spec| spec.subnet6 = "fd00::/124".to_owned());
    for _ in 0..400 {
        let id = u128::from(random.below(20));
        let wanted =
            [format!("10.9.0.{}", random.below(30)), format!("fd00::{:x}", random.below(16))];
        let [ipv4, ipv6] =
            wanted.map(|text| if random.below(2) == 0 { text } else { String::new() });
        if held.remove(&id).is_some() {
            cluster.delete(Key::Container(ContainerId::from_bits(id)));
        } else if let Ok(found) = attach(&mut cluster, id, &ipv4, &ipv6) {
            assert!(found.starts_with(&ipv4) && found.ends_with(&ipv6), "{found}");
            held.insert(id, found);
        }
        let mut seen = BTreeSet::from(["10.9.0.1", "fd00::1"]);
        for (id, both) in &held {
            let container = cluster.store.container(ContainerId::from_bits(*id)).unwrap();
            assert_eq!(addresses(&cluster, &container.networks), *both);
            assert!(both.split(' ').all(|address| seen.insert(address)), "{held:?}");
        }
    }
}

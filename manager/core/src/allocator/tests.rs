//! Tests that allocations are unique and stable, and that failures are reported.

mod properties;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{EndpointMode, NodeState, PortProtocol, PortSpec, TaskState};
use shoal_proto::{NetworkId, ServiceId, TaskId};

use super::{Allocator, find_port_conflict};
use crate::store::{Key, Network, Service, Vip};
use crate::testing::{
    Cluster, Lcg, attached, dual_stack, host_port, ip, network, node, placed, port, service,
    spec_of, task, task_spec_of,
};

fn allocate(allocator: &mut Allocator, cluster: &mut Cluster) {
    allocator.enqueue_all(&cluster.store);
    cluster.commit(|store, context, changes| allocator.run(store, context, changes));
}

/// Creates a cluster with network 1 on `subnet` and service 1 attached to it.
fn on_network(subnet: &str) -> (Cluster, Service) {
    let mut cluster = Cluster::default();
    let net = network(1, "net", subnet);
    let mut web = service(1, "web", 1);
    task_spec_of(&mut web).networks = vec![attached(&net)];
    cluster.put(net);
    cluster.put(web.clone());
    (cluster, web)
}

/// Returns all allocated addresses, including duplicates.
fn held(cluster: &Cluster) -> Vec<IpAddr> {
    let gateways = cluster.store.networks().filter_map(|network| network.gateway);
    let vips = cluster.store.services().flat_map(|service| &service.vips).map(|vip| vip.address);
    let tasks = cluster.store.tasks().filter(|task| task.holds_resources());
    let attachments = tasks.flat_map(|task| &task.networks).map(|held| held.address.addr());
    gateways.chain(vips).chain(attachments).collect()
}

#[test]
fn addresses_are_unique_and_exhaustion_is_reported() {
    for seed in 0..20 {
        let mut random = Lcg(seed);
        let mut allocator = Allocator::default();
        let (mut cluster, web) = on_network("10.9.0.0/28");
        for round in 0..40 {
            for number in 0..random.below(4) {
                let number = round * 4 + number + 1;
                cluster.put(task(number.into(), &web, number));
            }
            let tasks = cluster.store.tasks().filter(|task| task.state() == TaskState::Pending);
            let ended: Vec<TaskId> =
                tasks.map(|task| task.id).filter(|_| random.below(8) == 0).collect();
            for task in ended {
                cluster.report(task, TaskState::Failed);
            }
            allocate(&mut allocator, &mut cluster);

            let held = held(&cluster);
            let different: BTreeSet<IpAddr> = held.iter().copied().collect();
            assert_eq!(different.len(), held.len(), "seed {seed}: {held:?}");
            let (first, last) = (ip("10.9.0.1"), ip("10.9.0.14"));
            assert!(
                held.iter().all(|address| (first..=last).contains(address)),
                "seed {seed}: {held:?}"
            );
            let waiting: Vec<&str> =
                cluster.store.new_tasks().map(|task| task.status.error.as_str()).collect();
            assert!(waiting.is_empty() || held.len() == 14, "seed {seed}: {held:?}");
            let full = "network net is full: 10.9.0.0/28 has no free address";
            assert!(waiting.iter().all(|error| *error == full), "seed {seed}: {waiting:?}");
        }
    }
}

#[test]
fn static_address_is_not_allocated_as_vip() {
    let mut allocator = Allocator::default();
    let (mut cluster, mut web) = on_network("10.9.0.0/28");
    task_spec_of(&mut web).networks[0].address = "10.9.0.2".to_owned();
    cluster.put(web.clone());
    cluster.put(task(1, &web, 1));
    allocate(&mut allocator, &mut cluster);
    assert_eq!(cluster.task(1).networks[0].address.addr(), ip("10.9.0.2"));
    let vips: Vec<IpAddr> =
        cluster.store.services().flat_map(|service| &service.vips).map(|vip| vip.address).collect();
    assert_eq!(vips, [ip("10.9.0.3")]);
}

#[test]
fn freed_address_is_not_reused_immediately() {
    let mut allocator = Allocator::default();
    let (mut cluster, web) = on_network("10.9.0.0/28");
    let mut allocated = Vec::new();
    for number in 1..=6 {
        cluster.put(task(number, &web, 1));
        allocate(&mut allocator, &mut cluster);
        allocated.push(cluster.task(number).networks[0].address);
        cluster.report(TaskId::from_bits(number), TaskState::Failed);
    }
    let different: BTreeSet<IpNet> = allocated.iter().copied().collect();
    assert_eq!(different.len(), allocated.len(), "{allocated:?}");
}

#[test]
fn dynamic_addresses_respect_ip_range_and_reservations() {
    let mut allocator = Allocator::default();
    let (mut cluster, web) = on_network("10.9.0.0/28");
    let mut net = network(1, "net", "10.9.0.0/28");
    let spec = Arc::make_mut(&mut net.spec);
    spec.ip_range = "10.9.0.8/29".to_owned();
    spec.aux_addresses.insert("router".to_owned(), "10.9.0.10".to_owned());
    cluster.put(net);
    let mut fixed = web.clone();
    fixed.id = ServiceId::from_bits(2);
    spec_of(&mut fixed).name = "fixed".to_owned();
    spec_of(&mut fixed).set_endpoint_mode(EndpointMode::Dnsrr);
    task_spec_of(&mut fixed).networks[0].address = "10.9.0.4".to_owned();
    cluster.put(fixed.clone());
    cluster.put(task(1, &fixed, 1));
    for number in 2..=7_u64 {
        cluster.put(task(number.into(), &web, number));
    }
    allocate(&mut allocator, &mut cluster);
    let held: BTreeSet<IpAddr> = held(&cluster).into_iter().collect();
    // Expect the gateway, the static address and the free addresses in the range. 10.9.0.15 is the
    // broadcast address.
    let allocated = [1, 4, 8, 9, 11, 12, 13, 14].map(|last| ip(&format!("10.9.0.{last}")));
    assert_eq!(held, BTreeSet::from(allocated));
    let waiting: Vec<&str> =
        cluster.store.new_tasks().map(|task| task.status.error.as_str()).collect();
    let full = "network net is full: the range 10.9.0.8/29 of 10.9.0.0/28 has no free address";
    assert_eq!(waiting, [full]);
}

#[test]
fn rejects_request_for_reserved_address() {
    let mut allocator = Allocator::default();
    let (mut cluster, mut web) = on_network("10.9.0.0/28");
    let mut net = network(1, "net", "10.9.0.0/28");
    let auxiliary = &mut Arc::make_mut(&mut net.spec).aux_addresses;
    auxiliary.insert("router".to_owned(), "10.9.0.10".to_owned());
    cluster.put(net);
    task_spec_of(&mut web).networks[0].address = "10.9.0.10".to_owned();
    cluster.put(task(1, &web, 1));
    allocate(&mut allocator, &mut cluster);
    let expected = "address 10.9.0.10 of network net is reserved for router";
    assert_eq!(cluster.task(1).status.error, expected);
}

#[test]
fn a_task_gets_all_of_its_networks_or_none() {
    let mut allocator = Allocator::default();
    let (mut cluster, mut web) = on_network("10.9.0.0/28");
    let gone = network(9, "gone", "");
    task_spec_of(&mut web).networks.push(attached(&gone));
    cluster.put(task(1, &web, 1));
    allocate(&mut allocator, &mut cluster);
    let task = cluster.task(1);
    assert_eq!((task.state(), task.networks.len()), (TaskState::New, 0));
    assert_eq!(task.status.error, format!("network {} does not exist", gone.id));

    cluster.put(network(9, "now there", ""));
    allocate(&mut allocator, &mut cluster);
    let task = cluster.task(1);
    assert_eq!((task.state(), task.networks.len()), (TaskState::Pending, 2));
    assert_eq!(task.status.error, "");
}

#[test]
fn static_address_is_allocated_or_error_is_reported() {
    for (requested, error) in [
        ("10.9.0.9", ""),
        ("10.9.1.9", "address 10.9.1.9 is not in network net (10.9.0.0/28)"),
        ("nine", "\"nine\" is not an address (network net)"),
        ("10.9.0.1", "address 10.9.0.1 of network net is the gateway address"),
    ] {
        let mut allocator = Allocator::default();
        let (mut cluster, mut web) = on_network("10.9.0.0/28");
        task_spec_of(&mut web).networks[0].address = requested.to_owned();
        cluster.put(task(1, &web, 1));
        cluster.put(task(2, &web, 2));
        allocate(&mut allocator, &mut cluster);
        assert_eq!(cluster.task(1).status.error, error, "{requested}");
        // At most one of two tasks that request the same address gets it.
        assert_ne!(cluster.task(2).status.error, "", "{requested}");
        let got = cluster.task(1).networks.first().map(|held| held.address.to_string());
        assert_eq!(got, error.is_empty().then(|| format!("{requested}/28")));
    }
}

#[test]
fn static_ipv6_address_selects_paired_ipv4_address() {
    for (requested, requested6, got) in [
        ("", "fd00:9::9", Ok("10.9.0.9/28")),
        ("", "fd00:9::1", Err("address fd00:9::1 of network net is the gateway address")),
        ("", "fd00:9::", Err("address fd00:9:: of network net is not a host address")),
        ("10.9.0.9", "fd00:9::9", Ok("10.9.0.9/28")),
        ("10.8.0.1", "fd00:9::9", Err("address 10.8.0.1 is not in network net (10.9.0.0/28)")),
        ("", "fd00:8::9", Err("address fd00:8::9 is not in network net (fd00:9::/64)")),
        ("", "nine", Err("\"nine\" is not an IPv6 address (network net)")),
    ] {
        let mut allocator = Allocator::default();
        let (mut cluster, mut web) = on_network("10.9.0.0/28");
        cluster.put(dual_stack(network(1, "net", "10.9.0.0/28"), "fd00:9::/64"));
        let wanted = &mut task_spec_of(&mut web).networks[0];
        (wanted.address, wanted.address6) = (requested.to_owned(), requested6.to_owned());
        cluster.put(task(1, &web, 1));
        allocate(&mut allocator, &mut cluster);
        let task = cluster.task(1);
        let held = task.networks.first().map(|held| held.address.to_string());
        let held = held.ok_or(task.status.error.clone());
        assert_eq!(held.as_deref().map_err(String::as_str), got, "{requested} {requested6}");
    }
    let mut allocator = Allocator::default();
    let (mut cluster, mut web) = on_network("10.9.0.0/28");
    task_spec_of(&mut web).networks[0].address6 = "fd00:9::9".to_owned();
    cluster.put(task(1, &web, 1));
    allocate(&mut allocator, &mut cluster);
    assert_eq!(cluster.task(1).status.error, "address fd00:9::9: network net has no IPv6");
}

#[test]
fn each_address_has_unique_ipv6_address() {
    for seed in 0..20 {
        let mut random = Lcg(seed);
        let mut allocator = Allocator::default();
        let (mut cluster, web) = on_network("10.9.0.0/28");
        cluster.put(dual_stack(network(1, "net", "10.9.0.0/28"), ""));
        for round in 0..20 {
            cluster.put(task(round + 1, &web, 1));
            allocate(&mut allocator, &mut cluster);
            if random.below(3) == 0 {
                cluster.report(TaskId::from_bits(round + 1), TaskState::Failed);
            }
            let net = cluster.store.network(NetworkId::from_bits(1)).unwrap();
            let held = held(&cluster);
            let seconds: BTreeSet<_> =
                held.iter().filter_map(|address| net.ipv6_for(*address)).collect();
            assert_eq!(seconds.len(), held.len(), "seed {seed}: {held:?}");
            assert!(seconds.iter().all(|address| net.subnet6.unwrap().contains(address)));
        }
    }
}

#[test]
fn a_service_has_one_vip_on_each_of_its_networks() {
    let mut allocator = Allocator::default();
    let (mut cluster, web) = on_network("10.9.0.0/28");
    let vips = |cluster: &Cluster| cluster.store.service(web.id).unwrap().vips.clone();
    let respec = |cluster: &mut Cluster, change: &dyn Fn(&mut Service)| {
        let mut web = (**cluster.store.service(web.id).unwrap()).clone();
        change(&mut web);
        cluster.put(web);
    };
    allocate(&mut allocator, &mut cluster);
    let first = vips(&cluster);
    assert_eq!(
        first,
        [Vip { network: NetworkId::from_bits(1), address: ip("10.9.0.2"), stable: false }]
    );

    let second = network(2, "second", "10.9.1.0/28");
    cluster.put(second.clone());
    respec(&mut cluster, &|web| task_spec_of(web).networks.push(attached(&second)));
    allocate(&mut allocator, &mut cluster);
    let both = vips(&cluster);
    assert_eq!((both.len(), both[0], both[1].network), (2, first[0], second.id));

    respec(&mut cluster, &|web| drop(task_spec_of(web).networks.remove(0)));
    allocate(&mut allocator, &mut cluster);
    assert_eq!(vips(&cluster), both[1..]);

    respec(&mut cluster, &|web| spec_of(web).set_endpoint_mode(EndpointMode::Dnsrr));
    allocate(&mut allocator, &mut cluster);
    assert!(vips(&cluster).is_empty());
}

#[test]
fn subnets_avoid_other_networks_and_host_routes() {
    for seed in 0..20 {
        let mut random = Lcg(seed);
        let mut allocator = Allocator::default();
        let mut cluster = Cluster::default();
        let mut host = node(1);
        // Default routes are ignored.
        let routes = ["0.0.0.0/0", "0.0.0.0/1", "10.208.0.0/20", "no route"];
        host.description.host_routes = routes.map(str::to_owned).to_vec();
        cluster.put(host);
        let mut kept: Vec<Arc<Network>> = Vec::new();
        for number in 1..=25 {
            let third = random.below(64);
            let subnet = match random.below(4) {
                0 => format!("10.208.{third}.0/24"),
                1 => format!("10.208.{third}.0/21"),
                _ => String::new(),
            };
            cluster.put(network(number, &format!("net-{number}"), &subnet));
            allocate(&mut allocator, &mut cluster);

            let route: IpNet = routes[2].parse().unwrap();
            let networks: Vec<Arc<Network>> = cluster.store.networks().cloned().collect();
            let mut taken = vec![route];
            for network in &networks {
                assert!(network.subnet.is_some() || !network.spec.subnet.is_empty());
                let Some(subnet) = network.subnet else { continue };
                let clash = taken.iter().find(|t| t.contains(&subnet) || subnet.contains(*t));
                assert_eq!(clash, None, "seed {seed}: {subnet} of {}", network.spec.name);
                assert!(network.gateway.is_some_and(|gateway| subnet.contains(&gateway)));
                taken.push(subnet);
            }
            let allocated = |network: &&Arc<Network>| network.subnet.is_some();
            for old in kept.iter().filter(allocated) {
                assert!(networks.contains(old), "seed {seed}: {} has changed", old.spec.name);
            }
            kept = networks;
        }
    }
}

#[test]
fn host_routes_cannot_block_allocation() {
    let mut allocator = Allocator::default();
    let mut cluster = Cluster::default();
    let mut host = node(1);
    host.description.host_routes =
        ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"].map(str::to_owned).to_vec();
    cluster.put(host);
    let mut other = node(2);
    other.description.host_routes = vec!["10.208.0.0/20".to_owned()];
    cluster.put(other);
    for number in 1..=2 {
        cluster.put(network(number, &format!("net-{number}"), ""));
        allocate(&mut allocator, &mut cluster);
    }
    let allocated: Vec<String> = cluster
        .store
        .networks()
        .filter_map(|network| network.subnet.map(|subnet| subnet.to_string()))
        .collect();
    assert_eq!(
        allocated,
        ["10.208.16.0/22", "10.208.20.0/22"],
        "expected subnets that overlap only one host's routes"
    );
}

#[test]
fn worker_routes_cannot_steer_subnet_choice() {
    for (routes, expected) in [
        (&["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/18"][..], "10.208.0.0/22"),
        (&["10.0.0.0/8", "172.16.0.0/16"], "10.208.0.0/22"),
        (&["10.0.0.0/8"], "172.16.0.0/22"),
    ] {
        let mut cluster = Cluster::default();
        let mut worker = node(1);
        worker.description.host_routes = routes.iter().map(|&route| route.to_owned()).collect();
        cluster.put(worker);
        cluster.put(network(1, "net", ""));
        allocate(&mut Allocator::default(), &mut cluster);
        let allocated = cluster.store.networks().find_map(|network| network.subnet);
        assert_eq!(allocated, expected.parse().ok(), "{routes:?}");
    }
}

#[test]
fn subnet_errors_are_reported_on_tasks() {
    for (subnet, gateway, error) in [
        ("10.1.0.128/25", "", "network b: 10.1.0.128/25 overlaps network a (10.1.0.0/24)"),
        ("10.2.3.0/24", "", "network b: 10.2.3.0/24 overlaps the route 10.2.0.0/16 of node node-1"),
        ("10.3.0.0", "", "network b: \"10.3.0.0\" is not a subnet such as 10.1.0.0/24"),
        (
            "10.3.0.0/24",
            "10.4.0.1",
            "network b: gateway \"10.4.0.1\" is not a host address in 10.3.0.0/24",
        ),
    ] {
        let mut allocator = Allocator::default();
        let mut cluster = Cluster::default();
        let mut host = node(1);
        host.description.host_routes = vec!["10.2.0.0/16".to_owned()];
        let mut second = network(2, "b", subnet);
        Arc::make_mut(&mut second.spec).gateway = gateway.to_owned();
        let mut web = service(1, "web", 1);
        task_spec_of(&mut web).networks = vec![attached(&second)];
        cluster.put(host);
        cluster.put(network(1, "a", "10.1.0.0/24"));
        cluster.put(second);
        cluster.put(task(1, &web, 1));
        allocate(&mut allocator, &mut cluster);
        assert_eq!(cluster.task(1).status.error, error);
    }
}

#[test]
fn task_in_backoff_keeps_status_message() {
    for (seconds, message) in [(5, "starts again at noon"), (0, "waiting for a node")] {
        let mut cluster = Cluster::default();
        let mut held = task(1, &service(1, "web", 1), 1);
        held.not_before = Some(timestamp(cluster.now + Duration::from_secs(seconds)));
        held.status.message = "starts again at noon".to_owned();
        cluster.put(held);
        allocate(&mut Allocator::default(), &mut cluster);
        let task = cluster.task(1);
        assert_eq!((task.state(), task.status.message.as_str()), (TaskState::Pending, message));
    }
}

fn publishing(number: u128, ports: Vec<PortSpec>) -> Service {
    let mut service = service(number, &format!("web-{number}"), 1);
    spec_of(&mut service).ports = ports;
    service
}

fn published(cluster: &Cluster, service: u128) -> Vec<u32> {
    let service = cluster.store.service(ServiceId::from_bits(service)).unwrap();
    service.ports.iter().map(|port| port.published_port).collect()
}

#[test]
fn keeps_fixed_ports_and_allocates_dynamic_ports() {
    let mut allocator = Allocator::default();
    let mut cluster = Cluster::default();
    cluster.put(publishing(1, vec![port(8080), port(0), host_port(9090), host_port(0), port(0)]));
    allocate(&mut allocator, &mut cluster);
    let first = [8080, 30_000, 9090, 0, 30_001];
    assert_eq!(published(&cluster, 1), first);
    cluster.put(publishing(2, vec![port(30_002)]));
    allocate(&mut allocator, &mut cluster);
    cluster.put(publishing(3, vec![port(0)]));
    let web = cluster.store.service_by_name("web-1").unwrap().clone();
    cluster.put(task(1, &web, 1));
    allocate(&mut allocator, &mut cluster);
    assert_eq!(published(&cluster, 1), first, "allocated ports are stable");
    assert_eq!(cluster.task(1).ports, web.ports);
    assert_eq!((published(&cluster, 2), published(&cluster, 3)), (vec![30_002], vec![30_003]));

    cluster.delete(Key::Service(ServiceId::from_bits(1)));
    cluster.put(publishing(4, vec![port(0)]));
    allocate(&mut allocator, &mut cluster);
    assert_eq!(published(&cluster, 4), [30_000], "freed ports are reused");
}

#[test]
fn allocates_first_free_port_in_range() {
    let range = |from, to| PortSpec { published_from: from, published_to: to, ..port(0) };
    let mut allocator = Allocator::default();
    let mut cluster = Cluster::default();
    cluster.put(publishing(1, vec![port(8000)]));
    cluster.put(publishing(2, vec![range(8000, 8002)]));
    cluster.put(publishing(3, vec![range(8000, 8002)]));
    allocate(&mut allocator, &mut cluster);
    assert_eq!((published(&cluster, 2), published(&cluster, 3)), (vec![8001], vec![8002]));
    let refused = find_port_conflict(&cluster.store, "web-4", &[range(8000, 8002)]).unwrap();
    assert_eq!((refused.port, refused.owner.as_str()), (8000, "web-1"));
    assert_eq!(find_port_conflict(&cluster.store, "web-4", &[range(8000, 8003)]), None);
    // Skip fixed ports that the same service lists later. A fixed port at the start of the dynamic
    // range conflicts like any other.
    cluster.put(publishing(5, vec![range(9000, 9001), port(9000), port(30_000)]));
    allocate(&mut allocator, &mut cluster);
    assert_eq!(published(&cluster, 5), [9001, 9000, 30_000]);
    assert!(find_port_conflict(&cluster.store, "web-4", &[port(30_000)]).is_some());
    // An allocated port is kept as long as it is within the range.
    cluster.delete(Key::Service(ServiceId::from_bits(1)));
    allocate(&mut allocator, &mut cluster);
    assert_eq!(published(&cluster, 2), [8001]);
}

#[test]
fn services_allocated_together_get_distinct_ports() {
    let mut cluster = Cluster::default();
    for number in 1..=3 {
        cluster.put(publishing(number, vec![port(0)]));
    }
    allocate(&mut Allocator::default(), &mut cluster);
    let numbers: Vec<u32> = (1..=3).flat_map(|number| published(&cluster, number)).collect();
    assert_eq!(numbers, [30_000, 30_001, 30_002]);
}

#[test]
fn a_port_that_leaves_host_mode_gets_a_number() {
    let mut allocator = Allocator::default();
    let mut cluster = Cluster::default();
    cluster.put(publishing(1, vec![host_port(0)]));
    allocate(&mut allocator, &mut cluster);
    assert_eq!(published(&cluster, 1), [0]);
    let mut web = (**cluster.store.service(ServiceId::from_bits(1)).unwrap()).clone();
    spec_of(&mut web).ports = vec![port(0)];
    cluster.put(web);
    allocate(&mut allocator, &mut cluster);
    assert_eq!(published(&cluster, 1), [30_000]);
}

#[test]
fn a_port_belongs_to_one_service_by_number_protocol_and_address() {
    let at = |host_ip: &str, published| PortSpec { host_ip: host_ip.to_owned(), ..port(published) };
    let udp = |published| PortSpec { protocol: PortProtocol::Udp.into(), ..port(published) };
    let mut cluster = Cluster::default();
    cluster.put(publishing(1, vec![port(80), at("10.0.0.1", 81), host_port(82)]));
    for (name, wanted, taken) in [
        ("web-2", port(80), true),
        ("web-2", at("10.0.0.9", 80), true),
        ("web-2", host_port(80), true),
        ("web-2", udp(80), false),
        ("web-2", port(79), false),
        ("web-2", at("10.0.0.1", 81), true),
        ("web-2", at("0.0.0.0", 81), true),
        ("web-2", at("10.0.0.2", 81), false),
        ("web-2", port(82), true),
        ("web-2", host_port(82), false),
        ("web-2", port(0), false),
        ("web-1", port(80), false),
    ] {
        let clash = find_port_conflict(&cluster.store, name, std::slice::from_ref(&wanted));
        let owner = clash.map(|clash| (clash.port, clash.owner));
        let expected = taken.then(|| (wanted.published_port, "web-1".to_owned()));
        assert_eq!(owner, expected, "{name}: {wanted:?}");
    }
}

#[test]
fn node_assigned_port_is_reserved_until_task_terminates() {
    let mut cluster = Cluster::default();
    let web = publishing(1, vec![host_port(0)]);
    let range = PortSpec { published_from: 30_000, published_to: 30_001, ..host_port(0) };
    let api = publishing(2, vec![range]);
    for (number, service, picked) in [(1, &web, 50_051), (2, &api, 30_000)] {
        cluster.put(service.clone());
        let mut running = placed(task(number, service, 1), 1, TaskState::Running);
        running.status.ports = vec![host_port(picked)];
        cluster.put(running);
    }
    let refused = |cluster: &Cluster, port: PortSpec| {
        find_port_conflict(&cluster.store, "web-3", &[port]).map(|clash| clash.to_string())
    };
    let expected = "port 50051/tcp is already published by service web-1 (assigned dynamically to one of \
         its tasks)";
    assert_eq!(refused(&cluster, port(50_051)).as_deref(), Some(expected));
    assert_eq!(refused(&cluster, host_port(50_051)), None, "a host-mode port can use another node");
    assert!(
        find_port_conflict(&cluster.store, "web-1", &[port(50_051)]).is_some(),
        "the port also conflicts within its own service"
    );
    cluster.put(publishing(3, vec![port(0)]));
    allocate(&mut Allocator::default(), &mut cluster);
    assert_eq!(published(&cluster, 3), [30_001]);
    cluster.report(TaskId::from_bits(1), TaskState::Failed);
    assert_eq!(refused(&cluster, port(50_051)), None);
}

#[test]
fn subnet_is_not_reused_while_node_is_down() {
    let mut cluster = Cluster::default();
    let ranges = |cluster: &mut Cluster, number| {
        let net = dual_stack(network(number, "net", ""), "");
        cluster.put(net.clone());
        allocate(&mut Allocator::default(), cluster);
        let allocated = Arc::clone(cluster.store.network(net.id).unwrap());
        cluster.delete(Key::Network(net.id));
        (allocated.subnet.unwrap(), allocated.subnet6.unwrap())
    };
    cluster.put(node(1));
    let first = ranges(&mut cluster, 1);
    assert_eq!(ranges(&mut cluster, 2), first, "subnets are reused when all nodes are up");
    let mut away = node(1);
    away.status.set_state(NodeState::Down);
    cluster.put(away);
    let (second, third) = (ranges(&mut cluster, 3), ranges(&mut cluster, 4));
    for (left, right) in [(first, second), (first, third), (second, third)] {
        assert!(left.0 != right.0 && left.1 != right.1, "{left:?}");
    }
}

#[test]
fn single_container_service_keeps_its_stable_address_when_scaled() {
    let mut allocator = Allocator::default();
    let (mut cluster, web) = on_network("10.9.0.0/28");
    let mut scale = |replicas| {
        let mut web = (**cluster.store.service(web.id).unwrap()).clone();
        task_spec_of(&mut web).set_semantics(shoal_proto::v1::Semantics::Compose);
        spec_of(&mut web).mode = crate::testing::service_spec("", replicas).mode;
        cluster.put(web.clone());
        allocate(&mut allocator, &mut cluster);
        cluster.store.service(web.id).unwrap().vips.iter().find(|vip| vip.stable).copied()
    };
    assert_eq!(scale(2), None);
    let stable = scale(1);
    assert!(stable.is_some());
    assert_eq!([scale(0), scale(3), scale(1)], [stable; 3]);

    // Requesting the address as a static address releases it for the next task.
    let mut web = (**cluster.store.service(web.id).unwrap()).clone();
    task_spec_of(&mut web).networks[0].address = stable.unwrap().address.to_string();
    cluster.put(web.clone());
    allocate(&mut allocator, &mut cluster);
    assert!(cluster.store.service(web.id).unwrap().vips.iter().all(|vip| !vip.stable));
}

#[test]
fn task_records_list_the_host_ports_of_their_spec_version() {
    let mut allocator = Allocator::default();
    let (mut cluster, mut web) = on_network("10.9.0.0/28");
    spec_of(&mut web).ports = vec![host_port(7000)];
    cluster.put(web.clone());
    cluster.put(task(1, &web, 1));
    allocate(&mut allocator, &mut cluster);

    // A task of the old version is replaced during an update.
    cluster.put(task(2, &web, 2));
    web.spec_version += 1;
    spec_of(&mut web).ports = vec![host_port(7002)];
    cluster.put(web.clone());
    cluster.put(task(3, &web, 3));
    allocate(&mut allocator, &mut cluster);
    let ports = [1, 2, 3].map(|number| cluster.task(number).ports.clone());
    assert_eq!(ports, [7000, 7000, 7002].map(|number| vec![host_port(number)]));
}

#[test]
fn agent_port_rules_out_host_mode_only_if_all_nodes_reserve_it() {
    let mut cluster = Cluster::default();
    for (number, ports) in [(1, vec![port(2377), port(30_000)]), (2, vec![port(2377)])] {
        let mut node = node(number);
        node.description.agent_ports = ports;
        cluster.put(node);
    }
    let wanted = [port(2377), host_port(2377), port(30_000), host_port(30_000), port(80)];
    let refused = wanted.map(|port| super::find_agent_port(&cluster.store, &port).is_some());
    assert_eq!(refused, [true, true, true, false, false]);

    let mut web = service(1, "web", 1);
    spec_of(&mut web).ports = vec![port(0)];
    assert_eq!(super::port::publish(&cluster.store, &web), [port(30_001)]);
}

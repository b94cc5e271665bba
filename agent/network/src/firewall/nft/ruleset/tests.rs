//! Golden tests for the nftables ruleset. Each file in `golden/` is a complete script that
//! `nft -c -f` accepts.

use super::*;
use crate::firewall::golden;
use crate::model::conntrack_marks::Marks;
use crate::model::desired::{
    Attachment, Container, Desired, Endpoint, HostPort, Network, Overlay, Peer, PortMode, Protocol,
    PublishedPort, Service,
};
use crate::model::firewall::{Device, HostState};
use ipnet::Ipv4Net;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

fn rules_of(instance: &str, desired: &Desired, marks: &Marks) -> Rules {
    let has_ipv6 = desired.networks.iter().any(|network| network.subnet6.is_some());
    let host = HostState { has_ipv6, ..HostState::default() };
    Rules::new(&InstanceNames::new(instance), &FirewallModel::all(desired, marks, &host))
}

fn rules(desired: &Desired) -> String {
    rules_of("", desired, &Marks::default()).script()
}

#[track_caller]
fn assert_rules(desired: &Desired, file: &str) {
    assert_script(&rules(desired), file);
}

#[track_caller]
fn assert_script(actual: &str, file: &str) {
    golden::assert_matches(actual, &format!("nft/ruleset/golden/{file}"));
}

/// Returns an address in a network created by [`network`].
fn address(network: u8, host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, network, 0, host)
}

fn network(number: u8) -> Network {
    Network {
        id: format!("net{number}"),
        name: format!("shop_{number}"),
        subnet: Ipv4Net::new_assert(address(number, 0), 24),
        gateway: address(number, 1),
        subnet6: None,
        pairs: Default::default(),
        policy: Default::default(),
        internal: false,
        lan: None,
    }
}

fn container(id: &str, networks: &[(u8, u8)]) -> Container {
    let attachments = networks.iter().map(|&(network, host)| Attachment {
        aliases: Vec::new(),
        network: format!("net{network}"),
        address: address(network, host),
    });
    Container {
        id: id.to_owned(),
        names: Vec::new(),
        service: String::new(),
        stack: None,
        dns: Vec::new(),
        links: Default::default(),
        attachments: attachments.collect(),
    }
}

fn endpoint(slot: u64, local: bool, networks: &[(u8, u8)]) -> Endpoint {
    let addresses =
        networks.iter().map(|&(network, host)| (format!("net{network}"), address(network, host)));
    Endpoint {
        task: format!("task{slot}"),
        slot,
        local,
        addresses: addresses.collect(),
        default_network: None,
        ..Default::default()
    }
}

fn service(id: &str, endpoints: Vec<Endpoint>) -> Service {
    Service {
        id: id.to_owned(),
        name: format!("shop_{id}"),
        short_name: id.to_owned(),
        endpoints,
        ..Service::default()
    }
}

fn port(protocol: Protocol, published: u16, target: u16) -> PublishedPort {
    PublishedPort {
        protocol,
        target,
        published,
        host_ip: None,
        mode: PortMode::Ingress,
        proxy_protocol: false,
        span: Default::default(),
    }
}

/// Returns a state with one network and one service that publishes `ports`.
fn publishing(ports: Vec<PublishedPort>) -> Desired {
    let endpoints = vec![endpoint(1, true, &[(1, 11)]), endpoint(2, false, &[(1, 12)])];
    Desired {
        encryption: None,
        overlay: None,
        networks: vec![network(1)],
        services: Service::by_id([Service { ports, ..service("web", endpoints) }]),
        containers: vec![container("task1", &[(1, 11)])],
        remote_containers: Default::default(),
        http_backends: None,
        block_cloud_metadata: false,
        outbound: Default::default(),
        allocated: Default::default(),
        ..Desired::default()
    }
}

/// Returns the elements of a map in the script, or `None` if it is empty.
fn elements<'a>(script: &'a str, map: &str) -> Option<&'a str> {
    let head = format!("  map {map} {{\n");
    let (_, body) = script.split_once(&head)?;
    let (body, _) = body.split_once("\n  }\n")?;
    body.lines().find_map(|line| line.trim().strip_prefix("elements = "))
}

/// Returns an overlay whose peers have the given last address bytes, with `containers` on the first
/// peer.
fn overlay_with(nodes: &[u8], containers: &[Ipv4Addr]) -> (Overlay, Marks) {
    let node = |last: &u8| Ipv4Addr::new(192, 0, 2, *last);
    let peers = nodes.iter().map(|last| (node(last), Peer { port: 2377, is_unresponsive: false }));
    let routes = containers.iter().map(|address| (*address, node(&nodes[0])));
    // Only this node and the first peer have an overlay address.
    let addresses = [11, 12].map(|last| (node(&last), Ipv4Addr::new(169, 254, 192, last))).into();
    let overlay = Overlay {
        mirrors: Default::default(),
        local_addr: node(&11),
        peers: peers.collect(),
        routes: routes.collect(),
        addresses,
    };
    let mut marks = Marks::default();
    marks.update(&overlay.peers.keys().copied().collect());
    (overlay, marks)
}

/// Returns the script for a host whose interfaces had forwarding disabled.
fn restricted_script(networks: Vec<Network>, peers: &[u8]) -> String {
    let device = |name: &str, is_bridge| Device { name: name.to_owned(), is_bridge };
    let restricted_devices = vec![device("br0", true), device("eth0", false)];
    let restricted_devices =
        [Family::V4, Family::V6].map(|family| (family, restricted_devices.clone())).into();
    let host = HostState { has_ipv6: true, restricted_devices, ..HostState::default() };
    let (overlay, marks) = overlay_with(peers, &[]);
    let desired = Desired { networks, overlay: Some(overlay), ..Desired::default() };
    Rules::new(&InstanceNames::new(""), &FirewallModel::all(&desired, &marks, &host)).script()
}

#[test]
fn protects_host_and_peers_without_networks() {
    assert_script(&restricted_script(Vec::new(), &[]), "no_networks.nft");
    let member = restricted_script(Vec::new(), &[12]);
    assert!(member.contains("udp dport 2377 drop") && member.contains("vxlan_output"), "{member}");
}

#[test]
fn does_not_forward_non_container_traffic() {
    let script = restricted_script(vec![network(1)], &[12]);
    let rules = "    ip saddr @subnets drop\n    iifname . oifname @bridges accept\n    \
                 ct state established,related accept\n    ct status dnat accept\n    \
                 iifname @no_forward drop\n  }\n";
    assert!(script.contains(rules), "{script}");
}

#[test]
fn generates_rules_for_one_network() {
    let endpoints = vec![endpoint(1, true, &[(1, 11)]), endpoint(2, true, &[(1, 12)])];
    let desired = Desired {
        encryption: None,
        networks: vec![network(1)],
        services: Service::by_id([service("web", endpoints)]),
        containers: vec![container("task1", &[(1, 11)]), container("task2", &[(1, 12)])],
        overlay: None,
        remote_containers: Default::default(),
        http_backends: None,
        block_cloud_metadata: false,
        outbound: Default::default(),
        allocated: Default::default(),
        ..Desired::default()
    };
    assert_rules(&desired, "one_network.nft");
}

#[test]
fn dual_stack_network_adds_ipv6_table() {
    let v6 = "fd00:1:2:3::/64".parse().unwrap();
    let endpoints = vec![endpoint(1, true, &[(1, 11)]), endpoint(2, true, &[(1, 12)])];
    let vips =
        BTreeMap::from([("net1".to_owned(), address(1, 2)), ("net2".to_owned(), address(2, 2))]);
    let at = |ip: &str| PublishedPort {
        host_ip: Some(ip.parse().unwrap()),
        ..port(Protocol::Tcp, 8443, 443)
    };
    let ports = vec![port(Protocol::Udp, 53, 53), at("2001:db8::7"), at("192.0.2.11")];
    let (overlay, marks) = overlay_with(&[12], &[address(1, 13), address(2, 13)]);
    let desired = Desired {
        encryption: None,
        networks: vec![
            Network { subnet6: Some(v6), ..network(1) },
            Network { internal: true, ..network(2) },
        ],
        services: Service::by_id([Service { ports, vips, ..service("web", endpoints) }]),
        containers: vec![container("task1", &[(1, 11), (2, 11)])],
        overlay: Some(overlay),
        remote_containers: Default::default(),
        http_backends: None,
        block_cloud_metadata: false,
        outbound: Default::default(),
        allocated: Default::default(),
        ..Desired::default()
    };
    assert_script(&rules_of("", &desired, &marks).script(), "dual_stack.nft");
    let alone = rules_of("", &desired.without_ipv6(), &marks).script();
    assert!(!alone.contains("ip6") && !alone.contains("fd00:1:2:3"), "{alone}");
}

#[test]
fn isolates_networks() {
    let desired = Desired {
        encryption: None,
        overlay: None,
        networks: vec![network(1), Network { internal: true, ..network(2) }],
        services: Default::default(),
        containers: vec![container("task1", &[(1, 11)]), container("task2", &[(1, 13), (2, 13)])],
        remote_containers: Default::default(),
        http_backends: None,
        block_cloud_metadata: false,
        outbound: Default::default(),
        allocated: Default::default(),
        ..Desired::default()
    };
    assert_rules(&desired, "two_networks.nft");
}

/// Lists the chains that an update rewrites, and the elements that it adds and removes.
fn update(rules: &mut Rules, views: &[FirewallModel]) -> Vec<String> {
    let mut lines = Vec::new();
    for change in rules.update(&InstanceNames::new(""), views).unwrap() {
        lines.extend(change.chains.into_keys());
        lines.extend(change.elements.iter().map(|(element, is_added)| {
            format!("{}{} {element}", if *is_added { '+' } else { '-' }, element.set)
        }));
    }
    lines
}

#[test]
fn endpoint_changes_only_touch_elements_of_their_service() {
    let of = |hosts: &[u8]| {
        let with_vip = |id: &str, vip: u8, hosts: &[u8]| {
            let endpoints = hosts.iter().map(|&host| endpoint(host.into(), true, &[(1, host)]));
            let vips = BTreeMap::from([("net1".to_owned(), address(1, vip))]);
            Service { vips, ..service(id, endpoints.collect()) }
        };
        let all = [with_vip("a", 2, &[21]), with_vip("b", 3, &[31, 32]), with_vip("c", 4, hosts)];
        let services = Service::by_id(all);
        let desired = Desired { networks: vec![network(1)], services, ..Desired::default() };
        FirewallModel::all(&desired, &Marks::default(), &HostState::default())
    };
    let mut rules = Rules::new(&InstanceNames::new(""), &of(&[]));
    assert_eq!(
        update(&mut rules, &of(&[41])),
        [r#"+endpoints "a000:1" : 10.1.0.41"#, r#"+vip_slots 10.1.0.4 : "a000:1""#]
    );
    assert_eq!(update(&mut rules, &of(&[41, 42])).len(), 5);
    assert_eq!(
        update(&mut rules, &of(&[41, 43])),
        [r#"-endpoints "a001:3" : 10.1.0.42"#, r#"+endpoints "a001:3" : 10.1.0.43"#]
    );
    assert_eq!(update(&mut rules, &of(&[])).len(), 3);
}

#[test]
fn updates_rejected_ports_incrementally_per_family() {
    let of = |idle_ports: &[HostPort]| {
        let idle_ports = idle_ports.iter().copied().collect();
        let host = HostState { has_ipv6: true, idle_ports, ..HostState::default() };
        let desired = Desired { networks: vec![network(1)], ..Desired::default() };
        FirewallModel::all(&desired, &Marks::default(), &host)
    };
    let at = |address: &str| Some(address.parse().unwrap());
    let idle_ports = [
        (Protocol::Tcp, 80, None),
        (Protocol::Udp, 53, at("0.0.0.0")),
        (Protocol::Tcp, 81, at("::")),
        (Protocol::Tcp, 82, at("192.0.2.10")),
        (Protocol::Tcp, 83, at("::1")),
    ];
    assert_eq!(
        update(&mut Rules::new(&InstanceNames::new(""), &of(&[])), &of(&idle_ports)),
        [
            "+refused tcp . 80",
            "+refused udp . 53",
            "+refused_at 192.0.2.10 . tcp . 82",
            "+refused tcp . 80",
            "+refused tcp . 81",
            "+refused_at ::1 . tcp . 83"
        ]
    );
}

#[test]
fn sticky_map_is_identical_on_all_nodes() {
    let of = |local: bool| {
        let endpoints = vec![endpoint(1, local, &[(1, 11)]), endpoint(2, !local, &[(1, 12)])];
        let ports = vec![port(Protocol::Tcp, 8080, 80)];
        let vips = BTreeMap::from([("net1".to_owned(), address(1, 2))]);
        let web = Service { sticky: true, ports, vips, ..service("web", endpoints) };
        rules(&Desired {
            networks: vec![network(1)],
            services: Service::by_id([web]),
            ..Desired::default()
        })
    };
    let script = of(true);
    assert_eq!(script, of(false), "the map must not depend on which endpoint is local");
    assert!(script.contains("jhash ip saddr mod 128 seed 0x5a10"), "{script}");
    // The endpoints that version 0.1.0 assigns to the first buckets.
    for (map, expected) in
        [("endpoints", "221221112111221221112112"), ("endpoint_ports", "212221111121221221221212")]
    {
        let buckets = elements(&script, map).unwrap().split("10.1.0.1").skip(1);
        let buckets: String = buckets.map(|rest| &rest[..1]).collect();
        assert!(buckets.len() == 128 && buckets.starts_with(expected), "{map}: {buckets}");
    }
}

#[test]
fn published_ports_prefer_local_endpoints() {
    let web = vec![
        endpoint(1, true, &[(1, 11)]),
        endpoint(2, true, &[(1, 12)]),
        endpoint(3, false, &[(1, 13)]),
    ];
    let probe = vec![endpoint(4, true, &[(1, 21)]), endpoint(5, false, &[(1, 22)])];
    let web_ports = vec![port(Protocol::Tcp, 8080, 80), port(Protocol::Udp, 5353, 53)];
    let on_host = PublishedPort { mode: PortMode::Host, ..port(Protocol::Tcp, 9100, 9100) };
    let desired = Desired {
        encryption: None,
        overlay: None,
        networks: vec![network(1)],
        services: Service::by_id([
            Service { ports: web_ports, ..service("a_web", web) },
            Service { ports: vec![on_host], ..service("b_probe", probe) },
        ]),
        containers: vec![container("task1", &[(1, 11)])],
        remote_containers: Default::default(),
        http_backends: None,
        block_cloud_metadata: false,
        outbound: Default::default(),
        allocated: Default::default(),
        ..Desired::default()
    };
    assert_rules(&desired, "published_ports.nft");
}

#[test]
fn routes_replies_through_forwarding_node() {
    let far = vec![endpoint(1, false, &[(1, 11)]), endpoint(2, false, &[(1, 12)])];
    let ports = vec![port(Protocol::Tcp, 8080, 80)];
    let (overlay, marks) = overlay_with(&[12, 13], &[address(1, 11)]);
    let desired = Desired {
        encryption: None,
        overlay: Some(overlay),
        networks: vec![network(1)],
        services: Service::by_id([Service { ports, ..service("web", far) }]),
        containers: Vec::new(),
        remote_containers: Default::default(),
        http_backends: None,
        block_cloud_metadata: false,
        outbound: Default::default(),
        allocated: Default::default(),
        ..Desired::default()
    };
    assert_script(&rules_of("", &desired, &marks).script(), "other_nodes.nft");
}

#[test]
fn publishes_port_only_on_host_ip() {
    let host_ip = Some(IpAddr::from([192, 0, 2, 10]));
    let desired = publishing(vec![PublishedPort { host_ip, ..port(Protocol::Tcp, 8443, 443) }]);
    assert_rules(&desired, "published_at_one_address.nft");
}

#[test]
fn vip_targets_endpoints_on_same_network() {
    let endpoints = vec![endpoint(1, true, &[(1, 11), (2, 11)]), endpoint(2, false, &[(1, 12)])];
    let vips = [("net1".to_owned(), address(1, 2)), ("net2".to_owned(), address(2, 2))];
    let desired = Desired {
        encryption: None,
        overlay: None,
        networks: vec![network(1), network(2)],
        services: Service::by_id([Service { vips: vips.into(), ..service("web", endpoints) }]),
        containers: vec![container("task1", &[(1, 11), (2, 11)])],
        remote_containers: Default::default(),
        http_backends: None,
        block_cloud_metadata: false,
        outbound: Default::default(),
        allocated: Default::default(),
        ..Desired::default()
    };
    assert_rules(&desired, "service_vip.nft");
}

#[test]
fn omits_rules_without_endpoints() {
    let ports = vec![port(Protocol::Tcp, 8080, 80)];
    let vips = [("net1".to_owned(), address(1, 2))];
    let idle = Service { ports, vips: vips.into(), ..service("idle", Vec::new()) };
    let remote = PublishedPort { mode: PortMode::Host, ..port(Protocol::Tcp, 9100, 9100) };
    let elsewhere = service("elsewhere", vec![endpoint(1, false, &[(1, 11)])]);
    let desired = Desired {
        encryption: None,
        overlay: None,
        networks: vec![network(1)],
        services: Service::by_id([idle, Service { ports: vec![remote], ..elsewhere }]),
        containers: Vec::new(),
        remote_containers: Default::default(),
        http_backends: None,
        block_cloud_metadata: false,
        outbound: Default::default(),
        allocated: Default::default(),
        ..Desired::default()
    };
    let script = rules(&desired);
    assert_eq!(elements(&script, "vip_slots"), None);
    assert_eq!(elements(&script, "port_slots"), None);
    assert!(!script.contains("numgen"), "{script}");
}

#[test]
fn loopback_and_ipv6_ports_are_left_to_the_proxy() {
    for host_ip in ["127.0.0.1", "127.1.2.3", "::1", "::", "2001:db8::1"] {
        let host_ip: IpAddr = host_ip.parse().unwrap();
        let bound = PublishedPort { host_ip: Some(host_ip), ..port(Protocol::Tcp, 8080, 80) };
        let script = rules(&publishing(vec![bound]));
        assert_eq!(script, rules(&publishing(Vec::new())), "{host_ip}");
    }
}

#[test]
fn proxy_protocol_ports_are_left_to_the_proxy() {
    let plain = || port(Protocol::Tcp, 8080, 80);
    for host_ip in [None, Some(IpAddr::from([192, 0, 2, 10]))] {
        for mode in [PortMode::Ingress, PortMode::Host] {
            let begun = port(Protocol::Tcp, 9090, 80);
            let begun = PublishedPort { host_ip, mode, proxy_protocol: true, ..begun };
            let script = rules(&publishing(vec![plain(), begun]));
            assert_eq!(script, rules(&publishing(vec![plain()])), "{host_ip:?} {mode:?}");
        }
    }
}

#[test]
fn unspecified_host_ip_matches_all_addresses() {
    let any = Some(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let bound = PublishedPort { host_ip: any, ..port(Protocol::Tcp, 8080, 80) };
    let script = rules(&publishing(vec![bound]));
    assert_eq!(script, rules(&publishing(vec![port(Protocol::Tcp, 8080, 80)])));
    assert_eq!(elements(&script, "port_slots"), Some(r#"{ tcp . 8080 : "a000:0" }"#));
}

#[test]
fn skips_unallocated_port() {
    let script = rules(&publishing(vec![port(Protocol::Tcp, 0, 80)]));
    assert_eq!(elements(&script, "port_slots"), None);
}

#[test]
fn script_replaces_only_own_table() {
    for (instance, table, anchor) in
        [("", "shoal", "shoal-00".to_owned()), ("b", "shoal_b", InstanceNames::new("b").anchor())]
    {
        let desired = publishing(vec![port(Protocol::Tcp, 8080, 80)]);
        let script = rules_of(instance, &desired, &Marks::default()).script();
        // The table is declared first so that deleting it cannot fail.
        let head = format!("table ip {table} {{}}\ndelete table ip {table}\ntable ip {table} {{\n");
        let body =
            script.strip_prefix(&head).unwrap_or_else(|| panic!("unexpected prefix: {script}"));
        let body =
            body.strip_suffix("\n}\n").unwrap_or_else(|| panic!("unexpected suffix: {script}"));
        // Everything else must be inside the table block.
        let outside = body.lines().find(|line| !line.is_empty() && !line.starts_with("  "));
        assert_eq!(outside, None, "{script}");
        for command in ["flush", "delete", "destroy", "table ", "include"] {
            assert!(!body.contains(command), "{command}: {script}");
        }
        assert!(body.contains(&format!("oifname \"{anchor}\"")), "{script}");
        assert!(!body.contains("ANCHOR"), "{script}");
    }
}

#[test]
fn excludes_endpoints_on_unreachable_nodes() {
    let endpoints = |hosts: &[u8]| {
        hosts.iter().map(|host| endpoint(u64::from(*host), *host == 11, &[(1, *host)])).collect()
    };
    let (overlay, _) = overlay_with(&[12, 13], &[address(1, 12)]);
    let ports = vec![port(Protocol::Tcp, 8080, 80)];
    let of = |hosts: &[u8]| Desired {
        overlay: Some(overlay.clone()),
        networks: vec![network(1)],
        services: Service::by_id([Service {
            ports: ports.clone(),
            ..service("web", endpoints(hosts))
        }]),
        ..Desired::default()
    };
    let lost = |nodes: &[u8]| nodes.iter().map(|last| Ipv4Addr::new(192, 0, 2, *last)).collect();
    let rest = of(&[11, 12]).without_endpoints_on(&lost(&[12]));
    assert_eq!(rest.services, of(&[11]).services);
    assert!(rest.overlay.unwrap().peers[&Ipv4Addr::new(192, 0, 2, 12)].is_unresponsive);
    assert_eq!(of(&[11, 12]).without_endpoints_on(&lost(&[13])).services, of(&[11, 12]).services);
    assert_eq!(of(&[11, 12]).without_endpoints_on(&lost(&[])), of(&[11, 12]));
    // Without endpoints there is no DNAT rule, so the node rejects connections immediately.
    assert_eq!(elements(&rules(&of(&[12]).without_endpoints_on(&lost(&[12]))), "port_slots"), None);
}

/// Order in `Desired` is not significant. Order-dependent rules would be reapplied needlessly and
/// would reset the `numgen` round-robin counters.
#[test]
fn script_is_independent_of_input_order() {
    let web = vec![
        endpoint(1, true, &[(1, 11), (2, 11)]),
        endpoint(2, false, &[(1, 12)]),
        endpoint(3, false, &[(1, 13)]),
    ];
    let host_ip = Some(IpAddr::from([192, 0, 2, 10]));
    let web_ports = vec![
        port(Protocol::Tcp, 80, 8080),
        PublishedPort { host_ip, ..port(Protocol::Tcp, 443, 8443) },
        port(Protocol::Udp, 443, 8443),
    ];
    let vips = [("net1".to_owned(), address(1, 2)), ("net2".to_owned(), address(2, 2))];
    let db_ports = vec![port(Protocol::Tcp, 5432, 5432)];
    let first = Desired {
        encryption: None,
        overlay: None,
        networks: vec![network(1), Network { internal: true, ..network(2) }, network(3)],
        services: Service::by_id([
            Service { ports: web_ports, vips: vips.into(), ..service("web", web) },
            Service { ports: db_ports, ..service("db", vec![endpoint(4, true, &[(3, 11)])]) },
        ]),
        containers: vec![
            container("task1", &[(1, 11), (2, 11)]),
            container("task4", &[(3, 11)]),
            container("task9", &[(1, 19), (3, 19)]),
        ],
        remote_containers: Default::default(),
        http_backends: None,
        block_cloud_metadata: false,
        outbound: Default::default(),
        allocated: Default::default(),
        ..Desired::default()
    };
    let mut second = first.clone();
    second.networks.reverse();
    second.containers.reverse();
    for id in ["web", "db"] {
        let service = second.service_mut(id).unwrap();
        service.ports.reverse();
        service.endpoints.reverse();
    }
    for container in &mut second.containers {
        container.attachments.reverse();
    }
    let (first, second) = (rules(&first), rules(&second));
    let different = first.lines().zip(second.lines()).find(|(left, right)| left != right);
    assert_eq!(different, None);
    assert_eq!(first, second);
}

#[test]
fn redirects_or_rejects_dns_queries() {
    let networks = vec![network(1), network(2), network(3)];
    let desired = Desired { networks, ..Desired::default() };
    let [second, third] = [2, 3].map(|network| IpAddr::from(address(network, 1)));
    let host =
        HostState { dns: [(second, Some(40_001)), (third, None)].into(), ..HostState::default() };
    let views = FirewallModel::all(&desired, &Marks::default(), &host);
    let script = Rules::new(&InstanceNames::new(""), &views).script();
    let redirects = "{ 10.1.0.1 : 10.1.0.1 . 453, 10.2.0.1 : 10.2.0.1 . 40001 }";
    assert_eq!(elements(&script, "dns"), Some(redirects));
    let refused = "    ip daddr 10.3.0.1 meta l4proto { tcp, udp } th dport 53 reject\n";
    assert_eq!(script.matches("dport 53 reject\n").count(), 1);
    assert!(script.contains(refused), "{script}");
}

/// An internal network could otherwise reach the host through link-local IPv6 addresses.
#[test]
fn drops_ipv6_from_ipv4_only_networks() {
    let desired = Desired { networks: vec![network(1)], ..Desired::default() };
    let host = HostState { has_ipv6: true, ..HostState::default() };
    let views = FirewallModel::all(&desired, &Marks::default(), &host);
    let [_, v6] = &Rules::new(&InstanceNames::new(""), &views).tables[..] else {
        panic!("expected an IPv6 table")
    };
    assert_script(&v6.script(&v6.contents()), "no_ipv6.nft");
    let without = FirewallModel::all(&Desired::default(), &Marks::default(), &host);
    assert!(without.len() == 1 && without[0].is_idle());
}

#[test]
fn port_range_needs_few_rules() {
    let size = |extra| {
        let span = crate::PortSpan { extra, single_target: false };
        let desired =
            publishing(vec![PublishedPort { span, ..port(Protocol::Udp, 10_000, 10_000) }]);
        let views = FirewallModel::all(&desired, &Default::default(), &Default::default());
        Rules::new(&InstanceNames::new(""), &views).script().len()
    };
    assert!(size(10_000) < size(0) + 200);
}

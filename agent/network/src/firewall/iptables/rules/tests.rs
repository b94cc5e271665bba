//! Golden tests for the iptables rules. Each file in `golden/` is valid input for
//! `iptables-restore --noflush`, or `ip6tables-restore` for IPv6.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use super::super::restore_script;
use super::super::save_parser::Listing;
use super::*;
use crate::firewall::golden;
use crate::model::collections::{OrdMap, OrdSet};
use crate::model::conntrack_marks;
use crate::model::desired::Protocol;
use crate::model::firewall::{Device, Frontend, LoadBalancer, OverlayPeers};
use crate::model::masquerade::SourcePorts;

fn chains() -> Chains {
    Chains::new(&InstanceNames::new(""))
}

fn rules(view: &FirewallModel) -> Rules {
    Rules::new(&chains(), &InstanceNames::new(""), view)
}

#[track_caller]
fn assert_text(view: &FirewallModel, file: &str) {
    let actual = restore_script::full_rewrite(&chains(), &Listing::default(), &rules(view));
    golden::assert_matches(&actual, &format!("iptables/rules/golden/{file}"));
}

/// Returns an address in a network created by [`range`].
fn address(network: u8, host: u8) -> IpAddr {
    [10, network, 0, host].into()
}

fn range(number: u8) -> Subnet {
    Subnet {
        subnet: format!("10.{number}.0.0/24").parse().unwrap(),
        gateway: address(number, 1),
        internal: false,
        policy: Default::default(),
        is_shared: true,
        dns: Some(453),
    }
}

fn view(networks: Vec<Subnet>) -> FirewallModel {
    FirewallModel {
        family: Family::V4,
        networks,
        local_addresses: [address(1, 11)].into(),
        balancers: OrdMap::new(),
        forwarded_ports: OrdSet::new(),
        endpoints: OrdSet::new(),
        peers: None,
        restricted_devices: Vec::new(),
        throttled: BTreeSet::new(),
        refused: OrdSet::new(),
        source_ports: SourcePorts::default(),
        targets: BTreeSet::new(),
        http_backends: None,
        block_cloud_metadata: false,
        metadata_clients: BTreeSet::new(),
        offline: None,
    }
}

fn balanced(networks: Vec<Subnet>, balancers: Vec<LoadBalancer>) -> FirewallModel {
    FirewallModel {
        forwarded_ports: balancers
            .iter()
            .flat_map(|balancer| balancer.frontend.bound_ports())
            .collect(),
        balancers: balancers
            .into_iter()
            .map(|balancer| (balancer.frontend.key(), balancer))
            .collect(),
        ..view(networks)
    }
}

fn vip(name: &str, vip: IpAddr, targets: &[IpAddr]) -> LoadBalancer {
    let frontend = Frontend::Vip(vip);
    LoadBalancer {
        name: format!("vip_{name}_0"),
        frontend,
        targets: targets.to_vec(),
        sticky: false,
    }
}

fn port(protocol: Protocol, published: u16, target: u16, targets: &[IpAddr]) -> LoadBalancer {
    LoadBalancer {
        name: format!("port_web_{protocol}_{published}"),
        frontend: Frontend::Port {
            address: None,
            protocol,
            published: published.into(),
            target: target.into(),
            is_bound: true,
        },
        targets: targets.to_vec(),
        sticky: false,
    }
}

fn three() -> [IpAddr; 3] {
    [address(1, 11), address(1, 12), address(1, 13)]
}

#[test]
fn network_has_dns_and_masquerading() {
    assert_text(&view(vec![range(1)]), "one_network.rules");
}

#[test]
fn vip_balances_round_robin_for_network_and_host() {
    let networks = vec![range(1), Subnet { internal: true, ..range(2) }];
    let elsewhere = vip("far", address(9, 2), &[address(9, 11)]);
    let balancers = vec![vip("web", address(1, 2), &three()), elsewhere];
    let view = balanced(networks, balancers);
    assert_text(&view, "service_vip.rules");
}

#[test]
fn forwards_published_ports_with_specific_addresses_first() {
    let mut at_one = port(Protocol::Tcp, 8080, 443, &three()[..1]);
    let Frontend::Port { address, .. } = &mut at_one.frontend else { unreachable!() };
    *address = Some(IpAddr::from([192, 0, 2, 10]));
    let balancers = vec![
        port(Protocol::Tcp, 8080, 80, &three()[..2]),
        port(Protocol::Udp, 5353, 53, &three()[..1]),
        port(Protocol::Sctp, 3868, 3868, &three()[..1]),
        LoadBalancer { name: "port_web_at".to_owned(), ..at_one },
    ];
    let view = balanced(vec![range(1)], balancers);
    assert_text(&view, "published_ports.rules");
}

#[test]
fn rejects_ports_without_endpoints_per_protocol() {
    let refused = [
        (Protocol::Tcp, 8080, None),
        (Protocol::Tcp, 8443, Some("::1".parse().unwrap())),
        (Protocol::Udp, 53, None),
    ];
    let six = FirewallModel {
        family: Family::V6,
        refused: refused.into_iter().collect(),
        ..view(Vec::new())
    };
    assert_eq!(
        restore_script::full_rewrite(&chains(), &Listing::default(), &rules(&six)),
        "*filter\n:SHOAL-INPUT - [0:0]\n-I INPUT -j SHOAL-INPUT\n\
         -A SHOAL-INPUT -p tcp -m tcp --dport 8080 --tcp-flags FIN,SYN,RST,ACK SYN -j REJECT \
         --reject-with tcp-reset\n\
         -A SHOAL-INPUT -d ::1 -p tcp -m tcp --dport 8443 --tcp-flags FIN,SYN,RST,ACK SYN -j REJECT \
         --reject-with tcp-reset\n\
         -A SHOAL-INPUT -p udp -m udp --dport 53 -j REJECT --reject-with icmp6-port-unreachable\nCOMMIT\n\
         *raw\n:SHOAL-PREROUTING - [0:0]\n-I PREROUTING -j SHOAL-PREROUTING\n\
         -A SHOAL-PREROUTING -i sh00+ -j DROP\n-A SHOAL-PREROUTING -i shoalvx-00 -j DROP\nCOMMIT\n",
    );
}

fn others(home: IpAddr) -> OverlayPeers {
    let node = |last: u8| Ipv4Addr::new(192, 0, 2, last);
    OverlayPeers {
        mirrors: Default::default(),
        overlay_address: home.is_ipv4().then_some(Ipv4Addr::new(169, 254, 192, 1)),
        private_addr: None,
        stale_endpoints: Default::default(),
        accept_vxlan: true,
        local_addr: node(11),
        marks: vec![(node(12), conntrack_marks::MARK | 1), (node(13), conntrack_marks::MARK | 2)],
        container_nodes: OrdMap::unit(home, node(12)),
    }
}

#[test]
fn routes_replies_through_forwarding_node() {
    let balancers = vec![port(Protocol::Tcp, 8080, 80, &[address(1, 12)])];
    let peers = Some(others(address(1, 12)));
    let view = FirewallModel { peers, ..balanced(vec![range(1)], balancers) };
    assert_text(&view, "other_nodes.rules");
}

#[test]
fn ipv6_rules_allow_neighbor_discovery() {
    let address = |host: u16| IpAddr::from([0xfd00, 1, 0, 0, 0, 0, 0, host]);
    let subnet = "fd00:1::/64".parse().unwrap();
    let network = Subnet { subnet, gateway: address(1), ..range(1) };
    let targets = [address(0x11), address(0x12)];
    let balancers =
        vec![vip("web", address(2), &targets), port(Protocol::Tcp, 8080, 80, &targets[..1])];
    let view = FirewallModel {
        family: Family::V6,
        local_addresses: [targets[0]].into(),
        peers: Some(others(targets[1])),
        ..balanced(vec![network], balancers)
    };
    assert_text(&view, "ipv6.rules");
}

#[test]
fn redirects_or_rejects_dns_queries() {
    let networks = vec![Subnet { dns: Some(40_001), ..range(1) }, Subnet { dns: None, ..range(2) }];
    let text =
        restore_script::full_rewrite(&chains(), &Listing::default(), &rules(&view(networks)));
    let refused = "-A SHOAL-GATEWAYS -d 10.2.0.1 -p udp -m udp --dport 53 -j REJECT \
                   --reject-with icmp-port-unreachable\n";
    assert!(text.contains(refused), "{text}");
    let redirects = text.lines().filter(|line| line.contains("--dport 53 -j DNAT"));
    let redirects: Vec<&str> =
        redirects.filter_map(|line| line.split("--to-destination ").nth(1)).collect();
    assert_eq!(redirects, ["10.1.0.1:40001"; 4]);
}

#[test]
fn protects_host_and_peers_without_networks() {
    let balancers = vec![vip("web", address(1, 2), &three())];
    let idle = balanced(Vec::new(), balancers);
    assert!(rules(&idle).is_empty());
    let device = |name: &str, is_bridge| Device { name: name.to_owned(), is_bridge };
    let restricted_devices = vec![device("br0", true), device("eth0", false)];
    let peers = Some(others(address(1, 12)));
    let member = rules(&FirewallModel { peers, ..idle.clone() });
    let text = restore_script::full_rewrite(&chains(), &Listing::default(), &member);
    assert!(text.contains("-A SHOAL-VXLAN-IN -j DROP"), "{text}");
    assert_text(&FirewallModel { restricted_devices, ..idle }, "no_networks.rules");
}

#[test]
fn adding_endpoint_rewrites_only_service_chain() {
    let of = |count: usize| {
        let balancers = vec![
            vip("db", address(1, 3), &three()[..1]),
            vip("web", address(1, 2), &three()[1..count]),
        ];
        rules(&balanced(vec![range(1)], balancers))
    };
    let change =
        |from: usize, to: usize| restore_script::incremental(&chains(), &of(from), &of(to));
    let chain = chains().hashed("vip_web_0");
    assert_eq!(change(2, 2), "");
    assert_eq!(
        change(2, 3),
        format!(
            "*nat\n:{chain} - [0:0]\n\
             -A {chain} -m statistic --mode nth --every 2 --packet 0 -j DNAT --to-destination 10.1.0.12\n\
             -A {chain} -j DNAT --to-destination 10.1.0.13\nCOMMIT\n"
        )
    );
}

#[test]
fn removes_obsolete_chains_and_jumps() {
    let alone = rules(&view(vec![range(1)]));
    let with = FirewallModel { peers: Some(others(address(1, 12))), ..view(vec![range(1)]) };
    let text = restore_script::incremental(&chains(), &rules(&with), &alone);
    let (_, mangle) = text.split_once("*mangle\n").unwrap();
    let (mangle, _) = mangle.split_once("COMMIT\n").unwrap();
    for line in ["-D OUTPUT -j SHOAL-OUTPUT\n", "-X SHOAL-OUTPUT\n", "-X SHOAL-MARK-PEER\n"] {
        assert!(mangle.contains(line), "{mangle}");
    }
    assert!(!mangle.contains("-D PREROUTING") && !mangle.contains("SHOAL-FORWARD"), "{mangle}");
    assert!(text.contains("-X SHOAL-VXLAN-IN\n"), "{text}");
}

#[test]
fn non_endpoint_containers_do_not_change_rules() {
    let balancers = vec![vip("web", address(1, 2), &three())];
    let with = balanced(vec![range(1)], balancers);
    let mut more = with.clone();
    more.local_addresses.insert(address(1, 77));
    assert_eq!(rules(&with), rules(&more));
}

#[test]
fn declares_all_jump_targets_without_peers() {
    let alone = OverlayPeers {
        marks: Vec::new(),
        container_nodes: OrdMap::new(),
        ..others(address(1, 12))
    };
    let view = FirewallModel { peers: Some(alone), ..view(vec![range(1)]) };
    let text = restore_script::full_rewrite(&chains(), &Listing::default(), &rules(&view));
    let jumps = text.lines().filter_map(|line| line.split(" -j SHOAL-").nth(1));
    for chain in jumps.filter_map(|rest| rest.split_whitespace().next()) {
        assert!(text.contains(&format!(":SHOAL-{chain} ")), "{chain}: {text}");
    }
}

#[test]
fn drops_ipv6_without_ipv6_networks() {
    let six = FirewallModel { family: Family::V6, ..view(Vec::new()) };
    assert_text(&six, "no_ipv6.rules");
    assert!(rules(&view(Vec::new())).is_empty());
}

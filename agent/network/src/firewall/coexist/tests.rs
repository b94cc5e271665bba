//! Tests the diagnosis of other firewalls and the changes to firewalld.

use serde_json::{Value, json};
use shoal_proto::v1::{HostFirewall, PortSpec};

use super::survey::{FilterTable, NftTable, Variant, translates_addresses};
use super::*;
use crate::model::desired::Protocol;
use crate::model::firewall::Family;
use crate::model::traffic::{Listener, Purpose};

const UFW: &str = r#"*filter
:INPUT DROP [0:0]
-A INPUT -j ufw-before-input
-A INPUT -m limit --limit 3/min -j LOG --log-prefix "[UFW BLOCK] "
-A ufw-before-input -i lo -j ACCEPT
-A ufw-before-input -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A ufw-before-input -p icmp -m icmp --icmp-type 8 -j ACCEPT
-A ufw-before-input -j ufw-not-local
-A ufw-before-input -j user
-A ufw-not-local -m addrtype --dst-type LOCAL -j RETURN
-A ufw-not-local -j DROP
"#;

fn traffic() -> Traffic {
    let listeners = [
        Listener::new(Purpose::Http, Protocol::Tcp, 443),
        Listener::new(Purpose::Vxlan, Protocol::Udp, 2377),
    ];
    let (families, peers) = (vec![Family::V4], vec![[192, 0, 2, 2].into()]);
    Traffic { families, peers, listeners: listeners.into_iter().collect(), ..Traffic::default() }
}

fn findings(survey: &Survey, traffic: &Traffic) -> Vec<Finding> {
    let route_to = |_| Some(("eth0".to_owned(), [192, 0, 2, 1].into()));
    let (names, zones) = (&InstanceNames::new(""), &Zones::default());
    Diagnosis { names, traffic, zones, route_to }.findings(survey)
}

fn ufw(rule: &str) -> Survey {
    let listing = format!("{UFW}-A user {rule}\n");
    let variant = Variant { family: Family::V4, is_legacy: false };
    let table = FilterTable { variant, rules: iptables_parser::parse(&listing), listing };
    Survey { iptables: vec![table], ..Survey::default() }
}

fn ufw_findings(rule: &str) -> Vec<Finding> {
    findings(&ufw(rule), &traffic())
}

fn blocked(findings: Vec<Finding>) -> String {
    Vec::from_iter(findings.into_iter().flat_map(|finding| finding.blocked_ports)).join(" ")
}

#[test]
fn iptables_port_is_reported_only_if_certainly_blocked() {
    assert_eq!(ufw_findings("")[1].fix, "run `ufw allow 443/tcp`");
    for (rule, expected) in [
        ("-p tcp -m multiport --dports 80,443 -j ACCEPT", "2377/udp"),
        ("-s 192.0.2.2/32 -p udp -m udp --dport 2377:2378 -j ACCEPT", "443/tcp"),
        ("-s 192.0.2.0/24 -j ACCEPT", ""),
        ("-m set --match-set friends src -j ACCEPT", ""),
        ("! -p udp -j ACCEPT", "2377/udp"),
        ("-m state --state NEW -j ACCEPT", "2377/udp"),
        // A port that is open to some clients is the operator's choice.
        ("-s 198.51.100.0/24 -p tcp -m tcp --dport 443 -j ACCEPT", "2377/udp"),
        ("-s 198.51.100.7/32 -j ACCEPT", "2377/udp"),
        ("-i tailscale+ -j ACCEPT", "2377/udp"),
        ("-i docker0 -j ACCEPT", "2377/udp 443/tcp"),
        ("-s 192.0.2.2/32 -j ACCEPT", "443/tcp"),
        ("-p tcp -j REJECT\n-A user -j ACCEPT", "443/tcp"),
        (r#"-m comment --comment "a \" -j ACCEPT b" -j DROP"#, "2377/udp 443/tcp"),
    ] {
        assert_eq!(blocked(ufw_findings(rule)), expected, "{rule}");
    }
}

#[test]
fn closed_published_port_is_reported_with_a_fix_that_opens_it() {
    let port = Listener::new(Purpose::Published, Protocol::Tcp, 5432);
    let new = Traffic { listeners: [port].into_iter().collect(), ..Traffic::default() };
    let kept = Traffic { kept_ports: vec![port], ..new.clone() };
    let (deny, allow) =
        ("-p tcp --dport 5432 -j DROP", "-s 10.0.0.7 -p tcp --dport 5432 -j ACCEPT");
    let idle = "-j SHOAL-INPUT\n-A user -j ACCEPT\n-A SHOAL-INPUT -p tcp --dport 5432 -j REJECT";
    for (traffic, rule, expected) in [
        (&new, "", Some("to open it, run `ufw allow 5432/tcp`")),
        (&new, "-s 192.0.2.2 -j ACCEPT", Some("to open it, run `ufw allow 5432/tcp`")),
        (&new, "-m set --match-set nodes src -j ACCEPT", Some("to open it, run")),
        (&new, deny, Some("to open it, delete the rule that denies it, and run")),
        (&new, allow, None),
        (&new, idle, None),
        (&kept, "", Some("to keep it open, run `ufw allow 5432/tcp`")),
        (&kept, allow, Some("to keep it open")),
        (&kept, deny, Some("to open it, delete the rule")),
        (&kept, "-p tcp --dport 5432 -j ACCEPT", None),
    ] {
        match (&findings(&ufw(rule), traffic)[..], expected) {
            ([], None) => {}
            ([finding], Some(fix)) if finding.fix.starts_with(fix) => {
                assert_eq!(is_note(finding), fix.starts_with("to open"), "{rule}");
            }
            (found, _) => panic!("{rule}: expected {expected:?}, found {found:?}"),
        }
    }
}

#[test]
fn ports_are_judged_before_they_are_published() {
    let survey = ufw("-p tcp --dport 8000:8010 -j ACCEPT
-A user -p tcp --dport 5432 -j DROP
-A user -s 10.0.0.7 -p tcp --dport 6379 -j ACCEPT
-A user -s 198.51.100.7 -j DROP
-A user -d 100.64.0.1 -j ACCEPT");
    let traffic = Traffic { addresses: vec![[100, 64, 0, 1].into()], ..Traffic::default() };
    let route_to = |address| Some(("eth0".to_owned(), address));
    let (names, zones) = (&InstanceNames::new(""), &Zones::default());
    let mut blocks = Blocks::default();
    blocks.update(&Diagnosis { names, traffic: &traffic, zones, route_to }, &survey);
    let firewall = HostFirewall { blocks: blocks.get().to_vec(), ..HostFirewall::default() };

    let denied = "to open it, delete the rule that denies it, and run `ufw allow 5432/tcp`";
    for (published_port, extra_ports, host_ip, expected) in [
        (65535, 0, "", "to open it, run `ufw allow 65535/tcp`"),
        (8005, 7, "", "to open it, run `ufw allow 8011:8012/tcp`"),
        (8000, 10, "", ""),
        (5432, 0, "", denied),
        (6379, 0, "", ""),
        (9000, 0, "100.64.0.1", ""),
        (5432, 0, "100.64.0.1", denied),
    ] {
        let host_ip = host_ip.to_owned();
        let port = PortSpec { published_port, extra_ports, host_ip, ..PortSpec::default() };
        let fixes: String =
            firewall.blocked("", &port).into_iter().map(|found| found.fix).collect();
        assert_eq!(fixes, expected, "{port:?}");
    }
}

/// Returns the findings for an nftables chain with one rule and then a catch-all reject rule.
fn nft_findings(hook: &str, rule: &Value) -> Vec<Finding> {
    let chains = format!("table inet site {{\nchain main {{\ntype filter hook {hook} priority 0;");
    let listing = json!({"nftables": [
        {"chain": {"name": "main", "policy": "accept"}},
        {"rule": {"chain": "main", "expr": rule}},
        {"rule": {"chain": "main", "expr": [{"counter": null}, {"reject": null}]}},
    ]});
    let rules = nft_parser::parse(&listing.to_string());
    let table = NftTable { chains: nft_parser::base_chains(&chains), rules };
    findings(&Survey { nftables: vec![table], ..Survey::default() }, &traffic())
}

#[test]
fn nftables_rules_are_evaluated() {
    let accept = |left: Value, right: Value| json!([{"match": {"op": "==", "left": left, "right": right}}, {"accept": null}]);
    let header =
        |protocol: &str, field: &str| json!({"payload": {"protocol": protocol, "field": field}});
    let states = json!({"set": [["established", {"accept": null}], ["new", {"accept": null}]]});
    for (rule, expected) in [
        (accept(header("tcp", "dport"), json!({"set": [22, {"range": [400, 3000]}]})), "2377/udp"),
        (accept(header("udp", "dport"), json!("@open")), "443/tcp"),
        (accept(header("ip", "saddr"), json!({"prefix": {"addr": "192.0.2.0", "len": 24}})), ""),
        (accept(header("icmp", "type"), json!("echo-request")), "2377/udp 443/tcp"),
        (json!([{"vmap": {"key": {"ct": {"key": "state"}}, "data": states}}]), "2377/udp"),
    ] {
        assert_eq!(blocked(nft_findings("input", &rule)), expected, "{rule}");
    }
    let from = |devices: Value| {
        nft_findings("forward", &accept(json!({"meta": {"key": "iifname"}}), devices))
    };
    assert!(from(json!("sh00*"))[0].fix.contains(r#"inet site main iifname "shoalvx-00" accept"#));
    assert!(from(json!({"set": ["sh00*", "shoalvx-00"]})).is_empty());
}

#[test]
fn firewalld_changes_touch_only_own_entries() {
    let own = r#"rule priority="32000" port port="443" protocol="tcp" accept"#;
    let changes = |public: &str, trusted: &str, traffic: &Traffic| {
        let zones = Zones::parse(&format!(
            "drop (active)\n  target: DROP\n  sources: 198.51.100.7\n\nhome\n  target: default\n\n\
             public (default, active)\n  target: default\n  interfaces: eth0 shoalvx-00\n  \
             rich rules:\n\trule port port=\"443\" protocol=\"tcp\" accept\n\t{public}\n\n\
             trusted\n  target: ACCEPT\n  interfaces: wg0 {trusted}\n"
        ));
        zones.changes(&InstanceNames::new(""), traffic).concat().join(" ")
    };
    let guards = [132, 17, 6].map(|protocol| {
        format!(
            "rule priority=\"32000\" family=\"ipv4\" destination address=\"169.254.192.0/19\" \
             protocol value=\"{protocol}\" reject"
        )
    });
    let trusted = format!("sh00+\n\t{}", guards.join("\n\t"));
    let guards = guards.map(|rule| format!("--add-rich-rule={rule}")).join(" ");
    let rules = format!("--zone=public --add-rich-rule={own} --zone=trusted {guards}");
    let interface = "--zone=trusted --add-interface=sh00+";
    assert_eq!(changes("", "", &traffic()), format!("{rules} {interface}"));
    assert_eq!(changes(own, &trusted, &traffic()), "");
    let removed = format!("{interface} {rules}").replace("--add", "--remove");
    assert_eq!(changes(own, &trusted, &Traffic::default()), removed);
    assert_eq!(changes("", "", &Traffic::default()), "");
}

#[test]
fn nat_statements_are_told_from_matches() {
    for rule in ["oif eth0 masquerade }", "dnat ip to 10.0.0.1", "-j SNAT --to-source 10.0.0.1"] {
        assert!(translates_addresses(rule), "{rule}");
    }
    for rule in ["ct status dnat ip saddr 10.0.0.1 accept", "--ctstate DNAT -j ACCEPT"] {
        assert!(!translates_addresses(rule), "{rule}");
    }
}

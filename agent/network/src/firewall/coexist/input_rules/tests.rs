//! Tests the copies of the host's input rules. `tests/host/input_rules.rs` loads them.

use super::*;
use crate::firewall::coexist::ruleset::Packet;
use crate::firewall::coexist::{iptables_parser, nft_parser};
use crate::model::desired::Protocol;

const VARIANT: Variant = Variant { family: Family::V4, is_legacy: false };

fn ports(scope: Scope) -> Ports {
    let port = Listener::new(Purpose::Published, Protocol::Tcp, 5432);
    [(scope, Listener { address: Some(Family::V4.unspecified()), ..port })].into()
}

fn nft(policy: &str, rule: &str, scope: Scope) -> TableCopy {
    let listing = format!(
        "table inet site {{ # progname firewalld\n\tflags owner\n\
         \tset unused {{\n\t\ttype ipv4_addr\n\t}}\n\tchain zone {{\n\t}}\n\
         \tchain input {{\n\t\ttype filter hook input priority 10; policy {policy};\n\t\t{rule}\n\t}}\n\
         \tchain forward {{\n\t\ttype filter hook forward priority 0; policy drop;\n\
         \t\tadd @seen {{ ip saddr }}\n\t}}\n}}\n"
    );
    nft_copy::copy(&InstanceNames::new(""), &listing, &ports(scope))
}

fn iptables(policy: &str, rule: &str, scope: Scope) -> TableCopy {
    let listing = format!(
        "*filter\n:INPUT {policy} [0:0]\n:FORWARD DROP [0:0]\n:SHOAL-INPUT - [0:0]\n:user - [0:0]\n\
         :ufw-skip-to-policy-input - [0:0]\n-A INPUT -j SHOAL-INPUT\n-A SHOAL-INPUT -j DROP\n\
         -A INPUT {rule}\nCOMMIT\n"
    );
    iptables_copy::copy(&InstanceNames::new(""), VARIANT, &listing, &ports(scope))
}

#[test]
fn rules_that_drop_no_input_need_no_copy() {
    assert_eq!(nft("accept", "jump zone", Scope::All), TableCopy::default());
    assert_eq!(iptables("ACCEPT", "-j user", Scope::All), TableCopy::default());

    let text = nft("drop", "jump zone", Scope::All).text;
    assert!(text.contains("chain zone {") && text.contains("hook prerouting priority -115;"));
    assert!(["unused", "forward", "owner"].iter().all(|word| !text.contains(word)), "{text}");
}

#[test]
fn kept_ports_obey_only_nftables_rules_that_name_a_port_or_a_source() {
    for (rule, expected) in [
        (
            "tcp dport 5432 ip saddr != 10.0.0.0/8 drop",
            "tcp dport 5432 ip saddr != 10.0.0.0/8 drop",
        ),
        ("tcp dport 5432 jump zone", "tcp dport 5432 jump zone"),
        ("ip saddr 198.51.100.7 reject", "ip saddr 198.51.100.7 reject"),
        ("ip saddr != 10.0.0.0/8 drop", "ip saddr != 10.0.0.0/8 continue"),
        ("ip saddr @banned goto filter_IN_drop", "ip saddr @banned goto filter_IN_drop"),
        ("tcp dport != 22 drop", "tcp dport != 22 continue"),
        ("iif vmap { 2 : goto zone, 3 : drop }", "iif vmap { 2 : goto zone.kept, 3 : continue }"),
        ("iifname vmap @zones", "iifname vmap @zones.kept"),
        ("tcp dport vmap @ports", "tcp dport vmap @ports.kept.port"),
        ("tcp dport vmap { 1 : drop, * : drop }", "tcp dport vmap { 1 : drop, * : continue }"),
        (
            "ip saddr vmap { 0.0.0.0/0 : drop, 192.0.2.7 : drop }",
            "ip saddr vmap { 0.0.0.0/0 : continue, 192.0.2.7 : drop }",
        ),
        ("tcp dport . ip saddr != @open drop", "tcp dport . ip saddr != @open continue"),
        ("tcp dport . ip saddr @closed drop", "tcp dport . ip saddr @closed drop"),
        ("tcp dport 1-65535 drop", "tcp dport 1-65535 continue"),
        ("reject with icmpx admin-prohibited", "}"),
    ] {
        let text = nft("drop", rule, Scope::Kept).text;
        let mut lines =
            text.lines().map(str::trim).skip_while(|line| *line != "chain input.kept {");
        assert_eq!(lines.nth(1), Some(expected), "{text}");
    }
}

#[test]
fn kept_ports_obey_only_iptables_rules_that_name_a_port_or_a_source() {
    for (rule, expected) in [
        (
            "-p tcp --dport 5432 -j REJECT --reject-with tcp-reset",
            Some("-p tcp --dport 5432 -j DROP"),
        ),
        ("-p tcp --dport 5432 -j user", Some("-p tcp --dport 5432 -j SHOAL.1")),
        (
            "-p tcp --dport 445 -j ufw-skip-to-policy-input",
            Some("-p tcp --dport 445 -j SHOAL.1-KEPT"),
        ),
        ("-s 198.51.100.7/32 -j DROP", Some("-s 198.51.100.7/32 -j DROP")),
        (r#"-j LOG --log-prefix "a -j  b""#, Some(r#"-j LOG --log-prefix "a -j  b""#)),
        ("-p tcp --dport 22 -m recent --set", Some("-p tcp --dport 22 -m recent --set")),
        ("! -s 10.0.0.0/8 -j DROP", None),
        ("-m set --match-set banned src -j DROP", Some("-m set --match-set banned src -j DROP")),
        ("-m set ! --match-set friends src -j DROP", None),
        ("-m set --match-set addresses dst -j DROP", None),
        ("-m geoip ! --source-country DE -j DROP", None),
        ("-p tcp ! --dport 22 -j DROP", None),
    ] {
        let text = iptables("DROP", rule, Scope::Kept).text;
        let copied = text.lines().find_map(|line| line.strip_prefix("-A SHOAL.0-KEPT "));
        assert_eq!(copied, expected, "{text}");
    }
}

#[test]
fn default_of_a_firewalld_zone_with_sources_closes_no_kept_port() {
    let listing = |zone: &str, verdict: &str| {
        format!(
            ":INPUT ACCEPT [0:0]\n:INPUT_POLICIES - [0:0]\n:IN_{zone} - [0:0]\n-A INPUT -j INPUT_POLICIES\n\
             -A INPUT_POLICIES -s 10.0.0.0/8 -j IN_{zone}\n-A INPUT_POLICIES -s 10.0.0.0/8 -j {verdict}\n"
        )
    };
    for (listing, is_default) in
        [(listing("home", "REJECT"), true), (listing("drop", "DROP"), false)]
    {
        let packet = Packet { port: Some(5432), ..Packet::ANY };
        assert_eq!(iptables_parser::parse(&listing).drops_by_default("INPUT", &packet), is_default);

        let copy =
            iptables_copy::copy(&InstanceNames::new(""), VARIANT, &listing, &ports(Scope::Kept));
        assert_eq!(copy.text.contains("SHOAL.1-KEPT -s 10.0.0.0/8 -j DROP"), !is_default);
    }
}

#[test]
fn rule_against_all_syn_packets_is_a_default() {
    let packet = Packet { port: Some(5432), ..Packet::ANY };
    for (flags, is_default) in [
        ("--tcp-flags FIN,SYN,RST,ACK SYN", true),
        ("! --tcp-flags FIN,SYN,RST,ACK SYN", false),
        ("--tcp-flags FIN,SYN FIN,SYN", false),
    ] {
        let rules = iptables_parser::parse(&format!("-A INPUT -p tcp -m tcp {flags} -j DROP\n"));
        assert_eq!(rules.drops_by_default("INPUT", &packet), is_default, "{flags}");
    }

    let flags = serde_json::json!({"payload": {"protocol": "tcp", "field": "flags"}});
    let masked = serde_json::json!({"&": [flags, ["fin", "syn", "rst", "ack"]]});
    for (left, operator, is_default) in
        [(&flags, "in", true), (&masked, "==", true), (&masked, "!=", false)]
    {
        let test = serde_json::json!({"match": {"op": operator, "left": left, "right": "syn"}});
        let rule = serde_json::json!({"chain": "input", "expr": [test, {"drop": null}]});
        let listing = serde_json::json!({"nftables": [{"rule": rule}]});
        let rules = nft_parser::parse(&listing.to_string());
        assert_eq!(rules.drops_by_default("input", &packet), is_default, "{left} {operator}");
    }
}

#[test]
fn unreadable_rule_that_may_drop_any_client_is_a_default() {
    let packet = Packet { port: Some(5432), ..Packet::ANY };
    let allow = "-A INPUT -p tcp --dport 5432 -j ACCEPT";
    let geoip = "-m geoip ! --source-country DE";
    for (listing, is_default) in [
        (format!("-A INPUT {geoip} -j DROP\n{allow}"), true),
        (format!("{allow}\n-A INPUT {geoip} -j DROP"), false),
        (format!("-A INPUT -p tcp --dport 5432 {geoip} -j DROP"), false),
        (format!(":INPUT DROP [0:0]\n-A INPUT {geoip} -j RETURN\n{allow}"), true),
        (format!("-A INPUT {geoip} -j foreign\n-A foreign -j REJECT"), true),
        (format!("-A INPUT {geoip} -j LOG"), false),
        ("-A INPUT -m set ! --match-set friends src -j DROP".to_owned(), true),
        ("-A INPUT -m set --match-set addresses dst -j DROP".to_owned(), true),
        ("-A INPUT -m set --match-set banned src -j DROP".to_owned(), false),
        ("-A INPUT -m rt --rt-type 0 -j DROP".to_owned(), false),
        ("-A INPUT -m addrtype --dst-type BROADCAST -j DROP".to_owned(), false),
    ] {
        let rules = iptables_parser::parse(&listing);
        assert_eq!(rules.drops_by_default("INPUT", &packet), is_default, "{listing}");
    }
}

#[test]
fn rules_that_cannot_be_honored_are_named() {
    let mangle = |rule: &str| {
        let listing = format!(":INPUT ACCEPT [0:0]\n{rule}\n-A PREROUTING -j SHOAL.PORTS\n");
        let bypasses = iptables_copy::bypasses(VARIANT, &listing, "SHOAL.");
        [iptables_copy::mangle_drops(VARIANT, &listing), bypasses].concat()
    };
    for (findings, rule) in [
        (nft("drop", "meta skuid 0 drop", Scope::All).findings, "meta skuid 0 drop"),
        (nft("drop", "ip saddr @seen drop", Scope::All).findings, "ip saddr @seen drop"),
        (iptables("DROP", "-m cgroup --path a -j DROP", Scope::All).findings, "--path a -j DROP"),
        (iptables("DROP", "-p tcp -j SYNPROXY", Scope::All).findings, "-j SYNPROXY"),
        (mangle("-A INPUT -p udp -j DROP"), "-A INPUT -p udp -j DROP"),
        (mangle("-A PREROUTING -i eth0 -j ACCEPT"), "-i eth0 -j ACCEPT"),
    ] {
        assert!(
            matches!(&findings[..], [finding] if finding.problem.ends_with(rule)),
            "{findings:?}"
        );
    }
    assert!(nft("drop", "jump socket", Scope::All).findings.is_empty());
}

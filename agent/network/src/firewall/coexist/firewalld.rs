//! Registers the engine with firewalld.
//!
//! The engine's interfaces join the zone `trusted`. A new zone would need a reload, which discards
//! the operator's runtime rules. The ports of the HTTP ingress are opened with rich rules, and
//! so are the proxy's ports that an upgrade has kept open. The priority of these rules identifies
//! them as this instance's, and puts them after the operator's.

use std::collections::BTreeSet;

use shoal_proto::net::NODE_SUBNET;

use crate::error::NetworkError;
use crate::kernel::subprocess::{self, Outcome};
use crate::model::name::InstanceNames;
use crate::model::traffic::{Listener, Purpose, Traffic};

const TRUSTED_ZONE: &str = "trusted";
/// Priority of the default instance's rich rules. The highest valid priority is 32,767.
const BASE_PRIORITY: u16 = 32_000;
/// Priority of the default instance's rules for mirrored volumes, which precede its reject rules.
const MIRROR_PRIORITY: u16 = 31_000;
/// The protocols in which other nodes must not bypass the host's zones through its overlay address:
/// TCP, UDP and SCTP. Numbers need no /etc/protocols.
const OVERLAY_PROTOCOLS: [u8; 3] = [6, 17, 132];

/// The configuration of all zones.
#[derive(Debug, Default)]
pub(super) struct Zones(Vec<Zone>);

#[derive(Debug, Default)]
struct Zone {
    name: String,
    is_default: bool,
    target: String,
    interfaces: Vec<String>,
    has_sources: bool,
    rich_rules: BTreeSet<String>,
}

impl Zone {
    /// Returns whether the zone filters ordinary clients, as opposed to being a blocklist.
    fn filters_clients(&self) -> bool {
        let has_clients = self.has_sources && self.target == "default";
        self.target != "ACCEPT" && (self.is_default || !self.interfaces.is_empty() || has_clients)
    }
}

impl Zones {
    pub(super) async fn list() -> Result<Self, NetworkError> {
        Self::list_with(&["--list-all-zones"]).await
    }

    async fn list_with(args: &[&str]) -> Result<Self, NetworkError> {
        let mut zones = Self::parse(&run(args).await?);
        // Before version 2.0, the listing does not mark the default zone.
        if !zones.0.iter().any(|zone| zone.is_default) {
            let name = run(&["--get-default-zone"]).await?;
            zones.0.iter_mut().for_each(|zone| zone.is_default = zone.name == name.trim());
        }
        Ok(zones)
    }

    pub(super) fn parse(listing: &str) -> Self {
        let mut zones: Vec<Zone> = Vec::new();
        for line in listing.lines() {
            let mut words = line.split_whitespace().map(str::to_owned);
            let Some(first) = words.next() else { continue };

            if !line.starts_with(char::is_whitespace) {
                let is_default = line.contains("(default");
                zones.push(Zone { name: first, is_default, ..Zone::default() });
            } else if let Some(zone) = zones.last_mut() {
                match first.as_str() {
                    "target:" => zone.target = words.collect(),
                    "interfaces:" => zone.interfaces = words.collect(),
                    "sources:" => zone.has_sources = words.next().is_some(),
                    "rule" => zone.rich_rules.extend([line.trim().to_owned()]),
                    _ => {}
                }
            }
        }
        Self(zones)
    }

    /// Returns the zone to which an interface is bound.
    pub(super) fn of_interface(&self, interface: &str) -> Option<&str> {
        let zone = self.0.iter().find(|zone| zone.interfaces.iter().any(|name| name == interface));
        zone.map(|zone| zone.name.as_str())
    }

    /// Returns the arguments of the `firewall-cmd` calls that reconcile the zones with `traffic`.
    /// An interface that the operator has bound to another zone stays there.
    pub(super) fn changes(&self, names: &InstanceNames, traffic: &Traffic) -> Vec<Vec<String>> {
        let mut calls = Vec::new();
        let mut call = |zone: &str, option: &str, values: Vec<&String>| {
            if !values.is_empty() {
                let options = values.iter().map(|value| format!("--{option}={value}"));
                calls.push([format!("--zone={zone}")].into_iter().chain(options).collect());
            }
        };

        let interfaces = interfaces(names);
        let bound_to = |zone: Option<&str>| -> Vec<&String> {
            interfaces.iter().filter(|interface| self.of_interface(interface) == zone).collect()
        };
        // The interfaces are trusted only while the rules of that zone are in place.
        if traffic.families.is_empty() {
            call(TRUSTED_ZONE, "remove-interface", bound_to(Some(TRUSTED_ZONE)));
        }

        let prefix = format!("rule priority=\"{}\" ", BASE_PRIORITY + u16::from(names.number()));
        let overlay_rules = OVERLAY_PROTOCOLS.map(|protocol| {
            format!("{prefix}family=\"ipv4\" destination address=\"{NODE_SUBNET}\" protocol value=\"{protocol}\" reject")
        });
        let mirror_prefix = format!(
            "rule priority=\"{}\" family=\"ipv4\" destination address=\"{NODE_SUBNET}\" ",
            MIRROR_PRIORITY + u16::from(names.number())
        );
        let mirror_rule =
            |port| format!("{mirror_prefix}port port=\"{port}\" protocol=\"tcp\" accept");

        let is_own = |rule: &&String| {
            let is_port_rule = rule.starts_with(&prefix) && rule.ends_with(" accept");
            overlay_rules.contains(rule) || rule.starts_with(&mirror_prefix) || is_port_rule
        };

        for zone in &self.0 {
            let mut wanted = BTreeSet::new();
            if zone.filters_clients() {
                let opened = traffic.listeners.iter().filter(|port| is_opened(traffic, port));
                wanted.extend(opened.map(|listener| rich_rule(&prefix, listener)));
            } else if zone.name == TRUSTED_ZONE && !zone.is_default && !traffic.families.is_empty()
            {
                wanted.extend(overlay_rules.clone());
                wanted.extend(traffic.mirror_ports.iter().map(mirror_rule));
            }

            call(&zone.name, "add-rich-rule", wanted.difference(&zone.rich_rules).collect());
            let obsolete = zone.rich_rules.difference(&wanted).filter(is_own);
            call(&zone.name, "remove-rich-rule", obsolete.collect());
        }

        if !traffic.families.is_empty() {
            call(TRUSTED_ZONE, "add-interface", bound_to(None));
        }
        calls
    }
}

fn is_opened(traffic: &Traffic, listener: &Listener) -> bool {
    listener.purpose == Purpose::Http
        || (listener.purpose == Purpose::Proxied && listener.is_among(&traffic.kept_ports))
}

/// Returns `traffic` without the ports that are left to the operator.
pub(super) fn relevant(traffic: &Traffic) -> Traffic {
    let opened = traffic.listeners.iter().filter(|listener| is_opened(traffic, listener));
    Traffic {
        listeners: opened.copied().collect(),
        published: Vec::new(),
        addresses: Vec::new(),
        ..traffic.clone()
    }
}

/// Reconciles the permanent configuration, so that a reload interrupts no traffic.
pub(super) async fn save(names: &InstanceNames, traffic: &Traffic) -> Result<(), NetworkError> {
    let zones = Zones::list_with(&["--permanent", "--list-all-zones"]).await?;
    for call in zones.changes(names, traffic) {
        let mut args = Vec::from_iter(call.iter().map(String::as_str));
        args.push("--permanent");
        run(&args).await?;
    }
    Ok(())
}

/// Returns the engine's interfaces in firewalld's notation.
pub(super) fn interfaces(names: &InstanceNames) -> [String; 2] {
    [names.veths().replace('*', "+"), names.overlay()]
}

/// Formats a rule exactly as firewalld lists it (firewalld.richlanguage(5)).
fn rich_rule(prefix: &str, Listener { protocol, ports, address, .. }: &Listener) -> String {
    let mut rule = prefix.to_owned();
    if let Some(address) = address {
        rule += if address.is_ipv4() { "family=\"ipv4\" " } else { "family=\"ipv6\" " };
        if !address.is_unspecified() {
            rule += &format!("destination address=\"{address}\" ");
        }
    }
    format!("{rule}port port=\"{ports}\" protocol=\"{protocol}\" accept")
}

/// Runs `firewall-cmd` and returns its output.
pub(super) async fn run(args: &[&str]) -> Result<String, NetworkError> {
    let reason = match subprocess::run("firewall-cmd", args, "").await {
        Ok(Outcome::Success(output)) => return Ok(output),
        Ok(Outcome::Failure(error)) => error.lines().last().unwrap_or("no reason given").to_owned(),
        Err(error) => error.to_string(),
    };
    Err(NetworkError::Firewalld(reason))
}

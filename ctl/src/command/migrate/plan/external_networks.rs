//! Describes the external bridge and overlay networks that Docker has and the cluster lacks.

use serde_json::Value;
use shoal_proto::net::bridge;
use shoal_proto::v1::{NetworkSpec, StackSpec};

use super::{Facts, Plan, specs};
use crate::command::migrate::docker::{entries, items, text};

pub(super) fn select(facts: &Facts, stack: &StackSpec, plan: &mut Plan) {
    for network in stack.networks.iter().filter(|network| network.external) {
        let name = network.spec.as_ref().map_or("", |spec| spec.name.as_str());
        let mut known =
            facts.shoal_networks.iter().map(|existing| existing.spec()).chain(&plan.networks);
        if name == "bridge" || known.any(|spec| spec.name == name) {
            continue;
        }
        let Some(found) = items(&facts.networks).find(|candidate| {
            candidate["Name"] == name && matches!(text(&candidate["Driver"]), "bridge" | "overlay")
        }) else {
            continue;
        };

        let mut spec = translate(name, found, plan);
        // Without static addresses, a new subnet lets other projects stay on Docker's bridge.
        if has_static_address(stack, &network.key) {
            copy_subnets(found, &mut spec);
        }
        plan.networks.push(spec);
    }
}

/// Converts Docker's network `found`, without its subnets. Records unsupported options as risks.
fn translate(name: &str, found: &Value, plan: &mut Plan) -> NetworkSpec {
    let mut spec = NetworkSpec {
        name: name.to_owned(),
        attachable: true,
        internal: found["Internal"] == true,
        encrypted: found["Options"]["encrypted"].as_str().is_some_and(|value| value != "false"),
        enable_ipv6: found["EnableIPv6"] == true,
        mtu: text(&found["Options"]["com.docker.network.driver.mtu"]).parse().unwrap_or_default(),
        ..NetworkSpec::default()
    };

    for (key, value) in entries(&found["Options"]) {
        if let Err(error) = bridge::set_option(&mut spec, key, text(value)) {
            plan.risks.push(format!("network {name} loses its option {key}: {error}"));
        }
    }
    spec
}

fn has_static_address(stack: &StackSpec, network_key: &str) -> bool {
    specs(stack).flat_map(|(_, service)| &service.task().networks).any(|attachment| {
        let is_static = !attachment.address.is_empty() || !attachment.address6.is_empty();
        attachment.network_id == network_key && is_static
    })
}

fn copy_subnets(found: &Value, spec: &mut NetworkSpec) {
    for pool in items(&found["IPAM"]["Config"]) {
        let values = ["Subnet", "Gateway", "IPRange"].map(|key| text(&pool[key]).to_owned());
        match values[0].contains(':') {
            true => [spec.subnet6, spec.gateway6, spec.ip_range6] = values,
            false => [spec.subnet, spec.gateway, spec.ip_range] = values,
        }
    }
}

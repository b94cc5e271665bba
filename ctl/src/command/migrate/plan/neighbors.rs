//! Finds what the project shares with the containers and networks that stay in Docker.

use std::collections::BTreeSet;
use std::path::Path;

use ipnet::IpNet;
use serde_json::Value;
use shoal_proto::spec::label::SHARED_SUBNET_LABEL;
use shoal_proto::spec::pinning::is_system_path;
use shoal_proto::v1::{PortProtocol, StackSpec};

use super::{Facts, Plan, abridge, specs};
use crate::command::migrate::container::{Container, DockerMount};
use crate::command::migrate::docker::{items, text};

pub(super) fn check(facts: &Facts, stack: &mut StackSpec, plan: &mut Plan) {
    plan_networks(facts, stack, plan);
    for other in &facts.others {
        check_data(facts, other, plan);
        if !other.is_active() {
            continue;
        }

        let name = describe(other);
        for key in ["NetworkMode", "PidMode", "IpcMode"] {
            let joined = text(&other.0["HostConfig"][key]).strip_prefix("container:");
            if let Some(member) = facts
                .own
                .iter()
                .find(|member| [Some(member.id()), Some(member.name())].contains(&joined))
            {
                plan.risks
                    .push(format!("{name} shares a namespace of {}, and loses it", member.name()));
            }
        }

        check_ingress_ports(facts, other, stack, plan);
        for port in other.ports() {
            if specs(stack).flat_map(|(_, spec)| &spec.ports).any(|planned| planned.overlaps(&port))
            {
                plan.errors.push(format!(
                    "{name} also publishes port {}; change one of the ports",
                    port.published_port
                ));
            }
        }
    }
}

/// Reports a reverse proxy in Docker that would keep receiving the requests for the stack's routes.
fn check_ingress_ports(facts: &Facts, other: &Container, stack: &StackSpec, plan: &mut Plan) {
    if specs(stack).all(|(_, spec)| spec.routes.is_empty()) {
        return;
    }
    let needed = facts.ingress_ports.map(u32::from);
    let mut tcp = other.ports().into_iter().filter(|port| port.protocol() == PortProtocol::Tcp);
    if let Some(port) = tcp.find(|port| needed.contains(&port.published_port)) {
        plan.risks.push(format!(
            "the project's routes are unreachable while {0} publishes port {1}; run \"docker update \
             --restart no {0}\" and \"docker stop {0}\", or change Shoal's ports with \"ctl ingress \
             update\"",
            other.name(),
            port.published_port
        ));
    }
}

fn describe(container: &Container) -> String {
    match container.project() {
        Some(project) => format!("{} (project {project})", container.name()),
        None => container.name().to_owned(),
    }
}

/// Returns the host path of a mount, or the name of a volume that has none.
pub(super) fn location<'a>(facts: &'a Facts, mount: &DockerMount<'a>) -> &'a str {
    let Some(volume) = items(&facts.volumes).find(|volume| volume["Name"] == mount.source) else {
        return mount.source;
    };
    match text(&volume["Options"]["device"]) {
        "" => text(&volume["Mountpoint"]),
        device if device.starts_with('/') => device,
        _ => mount.source,
    }
}

/// Reports the volumes and host paths that `other`, which stays in Docker, shares with the project.
fn check_data(facts: &Facts, other: &Container, plan: &mut Plan) {
    let name = describe(other);
    for theirs in other.mounts() {
        let path = Path::new(location(facts, &theirs));
        if let Some((volume, _)) =
            plan.copies.iter().find(|(_, copy)| path.starts_with(&copy.source))
        {
            let stale = format!(
                "{name} keeps Docker's volume {volume}, which no longer gets the project's writes"
            );
            match (other.is_active(), theirs.is_writable) {
                (true, true) => plan.errors.push(format!(
                    "{name} also writes to volume {volume}; run \"docker update --restart no {0}\" \
                     and \"docker stop {0}\"",
                    other.name()
                )),
                (true, false) => plan.risks.push(stale),
                (false, _) => plan.warnings.push(stale),
            }
            continue;
        }

        if !other.is_active() || !theirs.is_writable || is_system_path(theirs.source) {
            continue;
        }
        let project_mounts = facts.own.iter().flat_map(|container| container.mounts());
        for mount in
            project_mounts.filter(|mount| mount.is_writable && !is_system_path(mount.source))
        {
            let project_path = Path::new(location(facts, &mount));
            let message =
                format!("{name} stays in Docker and can also write to {}", project_path.display());
            if path.starts_with(project_path) {
                plan.risks.push(message);
            } else if project_path.starts_with(path) {
                // File managers and backup tools mount a parent of every project.
                plan.warnings.push(message);
            }
        }
    }
}

/// Reports shared networks, records whether clients can reach the closed stack, and lets the stack
/// keep its fixed subnets.
fn plan_networks(facts: &Facts, stack: &mut StackSpec, plan: &mut Plan) {
    let joined: BTreeSet<&str> =
        facts.own.iter().flat_map(|container| container.networks()).collect();
    let hosted = specs(stack).filter(|(_, spec)| spec.task().container().network_mode == "host");
    let mut exposed: Vec<String> =
        hosted.map(|(name, _)| format!("{name} (network_mode: host)")).collect();

    for network in items(&facts.networks) {
        let name = text(&network["Name"]);
        if matches!(text(&network["Driver"]), "macvlan" | "ipvlan") {
            exposed.extend(joined.contains(name).then(|| format!("network {name}")));
        }

        let members =
            facts.others.iter().filter(|other| other.networks().any(|attached| attached == name));
        let remaining = members.clone().find(|other| other.is_active()).map(describe);
        let members: Vec<String> = members.map(describe).collect();
        if joined.contains(name) && !members.is_empty() {
            let is_in_use = remaining.is_some() && name != "bridge";
            let findings = if is_in_use { &mut plan.risks } else { &mut plan.warnings };
            findings.push(format!(
                "network {name} is shared with {}; containers in Docker and in Shoal cannot reach \
                 each other through it until all of them have moved",
                abridge(&members)
            ));
        }

        if network["Driver"] == "bridge" && joined.contains(name) {
            take_subnets(network, remaining.as_deref(), stack, plan);
        }
    }

    plan.is_exposed = !exposed.is_empty();
    plan.warnings.extend(exposed.iter().map(|what| {
        format!(
            "clients reach {what} before the stack is healthy; if the migration then fails, their \
             writes stay in Shoal's volumes"
        )
    }));
}

/// Lets the stack keep the fixed subnets of Docker's bridge, unless a container remains on it.
fn take_subnets(bridge: &Value, remaining: Option<&str>, stack: &mut StackSpec, plan: &mut Plan) {
    let taken: Vec<IpNet> = items(&bridge["IPAM"]["Config"])
        .filter_map(|config| text(&config["Subnet"]).parse().ok())
        .collect();

    for spec in stack
        .networks
        .iter_mut()
        .filter_map(|network| network.spec.as_mut())
        .chain(&mut plan.networks)
    {
        let planned = [&spec.subnet, &spec.subnet6].map(|subnet| subnet.parse::<IpNet>().ok());
        let Some(subnet) = planned.into_iter().flatten().find(|subnet| taken.contains(subnet))
        else {
            continue;
        };

        spec.labels.insert(SHARED_SUBNET_LABEL.to_owned(), "true".to_owned());
        if let Some(remaining) = remaining {
            plan.errors.push(format!(
                "{remaining} still uses {subnet} in Docker's network {}; stop or disconnect it, or \
                 choose another subnet in the files",
                text(&bridge["Name"])
            ));
        }
    }
}

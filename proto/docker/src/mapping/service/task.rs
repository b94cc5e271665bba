//! Maps Docker's `swarm.TaskSpec`.

use serde::Deserialize;
use serde_json::Value as Json;
use shoal_proto::v1::{self, RestartCondition};

use super::{Driver, container};
use crate::inspect_json::resources;
use crate::mapping::{duration, nanoseconds};
use crate::request::{RequestError, Result, choice};
use crate::{Value, object};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct TaskSpec {
    container_spec: Json,
    resources: Option<Requirements>,
    restart_policy: Option<RestartPolicy>,
    placement: Option<Placement>,
    networks: Vec<Attachment>,
    log_driver: Option<Driver>,
    force_update: u64,
    runtime: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Attachment {
    target: String,
    aliases: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Requirements {
    limits: Option<Resources>,
    reservations: Option<Resources>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Resources {
    nano_cpus: i64,
    memory_bytes: i64,
    pids: i64,
    generic_resources: Vec<GenericResource>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct GenericResource {
    discrete_resource_spec: DiscreteResource,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct DiscreteResource {
    kind: String,
    value: u64,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RestartPolicy {
    condition: String,
    delay: u64,
    max_attempts: u32,
    window: u64,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Placement {
    constraints: Vec<String>,
    preferences: Vec<Preference>,
    max_replicas: u64,
    platforms: Vec<Platform>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Preference {
    spread: Spread,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Spread {
    spread_descriptor: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Platform {
    architecture: String,
    os: String,
}

/// Converts a task spec. `fallback_networks` apply if it has no networks.
pub(super) fn read(task: TaskSpec, fallback_networks: Vec<Attachment>) -> Result<v1::TaskSpec> {
    if !matches!(&*task.runtime, "" | "container") {
        return Err(RequestError::unsupported("TaskTemplate.Runtime", "run a container instead"));
    }

    let mut container = container::read(&task.container_spec)?;
    let (limits, reservations) = match task.resources {
        None => (None, None),
        // Empty limits record that the section exists, because its sender expects to get it back.
        Some(Requirements { limits: None, reservations: None }) => {
            (Some(Resources::default()), None)
        }
        Some(Requirements { limits, reservations }) => (limits, reservations),
    };
    container.limits = limits.map(|Resources { nano_cpus, memory_bytes, pids, .. }| {
        v1::ContainerLimits { nano_cpus, memory_bytes, pids, ..Default::default() }
    });
    container.log = task.log_driver.map(|Driver { name, options }| v1::LogDriver { name, options });

    let mut networks = Vec::new();
    let attached = if task.networks.is_empty() { fallback_networks } else { task.networks };
    for Attachment { target, aliases } in attached {
        match network_mode(&target) {
            Some(mode) => mode.clone_into(&mut container.network_mode),
            None => networks.push(v1::NetworkAttachmentSpec {
                network_id: target,
                aliases,
                ..Default::default()
            }),
        }
    }

    let has_reservations = reservations.is_some();
    let Resources { nano_cpus, memory_bytes, generic_resources, .. } =
        reservations.unwrap_or_default();
    let generic = generic_resources.into_iter().map(|resource| resource.discrete_resource_spec);
    let generic = generic
        .map(|resource| v1::GenericReservation { kind: resource.kind, count: resource.value });
    Ok(v1::TaskSpec {
        container: Some(container),
        reservations: has_reservations.then_some(v1::Resources {
            nano_cpus,
            memory_bytes,
            pids: 0,
        }),
        generic_reservations: generic.collect(),
        restart: task.restart_policy.as_ref().map(restart_policy).transpose()?,
        placement: task.placement.map(placement),
        networks,
        force_update: task.force_update,
        ..Default::default()
    })
}

/// Returns the network mode that the name or ID of a predefined network stands for.
fn network_mode(target: &str) -> Option<&'static str> {
    ["host", "none"].into_iter().find(|mode| target == *mode)
}

fn restart_policy(policy: &RestartPolicy) -> Result<v1::RestartPolicy> {
    let conditions = [
        ("any", RestartCondition::Any),
        ("on-failure", RestartCondition::OnFailure),
        ("none", RestartCondition::None),
    ];
    let condition = choice("RestartPolicy.Condition", &policy.condition, &conditions)?;
    Ok(v1::RestartPolicy {
        condition: condition.into(),
        delay: duration(policy.delay),
        // Docker accepts a limit that has no effect.
        max_attempts: if condition == RestartCondition::None { 0 } else { policy.max_attempts },
        window: duration(policy.window),
        require_successful_start: false,
    })
}

fn placement(placement: Placement) -> v1::Placement {
    // The CLI copies the platforms of an image index, including those of its attestations.
    let platforms = placement.platforms.into_iter().filter(|platform| platform.os != "unknown");
    let platforms = platforms.map(|Platform { architecture, os }| v1::Platform {
        architecture,
        os,
        variant: String::new(),
    });
    v1::Placement {
        constraints: placement.constraints,
        spread: placement
            .preferences
            .into_iter()
            .map(|preference| preference.spread.spread_descriptor)
            .collect(),
        max_replicas_per_node: placement.max_replicas,
        platforms: platforms.collect(),
        ..Default::default()
    }
}

/// Shows a task spec, adding `Semantics` and `OnUnhealthy`.
pub(crate) fn show(spec: &v1::TaskSpec) -> Value {
    let container = spec.container();
    let log = container.log.clone();

    object! {
        "ContainerSpec": container::show(container),
        "Resources": show_resources(spec),
        "RestartPolicy": show_restart_policy(&spec.restart.unwrap_or_default()),
        "Placement": show_placement(spec),
        "Networks": show_networks(spec),
        "LogDriver": log.map_or(Value::OMITTED, |log| {
            object! { "Name": log.name, "Options": log.options }
        }),
        "ForceUpdate": spec.force_update,
        "Runtime": "container",
        "Semantics": spec.semantics().to_string(),
        "OnUnhealthy": spec.on_unhealthy().to_string(),
    }
}

fn show_resources(spec: &v1::TaskSpec) -> Value {
    let limits = spec.container().limits();
    let limits = v1::Resources {
        nano_cpus: limits.nano_cpus,
        memory_bytes: limits.memory_bytes,
        pids: limits.pids,
    };
    let reserved = spec.reservations.unwrap_or_default();
    let generic = spec.generic_reservations.iter().map(|reservation| {
        let resource = object! { "Kind": &reservation.kind, "Value": reservation.count };
        object! { "DiscreteResourceSpec": resource }
    });

    object! {
        "Limits": resources(Some(&limits)),
        "Reservations": object! {
            "NanoCPUs": Value::from(reserved.nano_cpus).or_omitted(),
            "MemoryBytes": Value::from(reserved.memory_bytes).or_omitted(),
            "Pids": Value::from(reserved.pids).or_omitted(),
            "GenericResources": Value::List(generic.collect()).or_omitted(),
        },
    }
}

fn show_restart_policy(restart: &v1::RestartPolicy) -> Value {
    object! {
        "Condition": match restart.condition() {
            RestartCondition::Any => "any",
            RestartCondition::OnFailure => "on-failure",
            RestartCondition::None => "none",
        },
        "Delay": nanoseconds(restart.delay.as_ref()),
        "MaxAttempts": restart.max_attempts,
        "Window": nanoseconds(restart.window.as_ref()),
    }
}

fn show_placement(spec: &v1::TaskSpec) -> Value {
    let placement = spec.placement();
    let spread = placement.spread.iter().map(|over| {
        object! { "Spread": object! { "SpreadDescriptor": over } }
    });
    let platforms = placement.platforms.iter().map(|platform| {
        object! { "Architecture": &platform.architecture, "OS": &platform.os }
    });

    object! {
        "Constraints": placement.constraints.clone(),
        "Preferences": Value::list_or_null(spread.collect::<Vec<_>>()),
        "MaxReplicas": placement.max_replicas_per_node,
        "Platforms": Value::List(platforms.collect()).or_omitted(),
    }
}

fn show_networks(spec: &v1::TaskSpec) -> Vec<Value> {
    let network = |network: &v1::NetworkAttachmentSpec| {
        object! { "Target": &network.network_id, "Aliases": network.aliases.clone() }
    };
    match spec.container().network_mode.as_str() {
        mode @ ("host" | "none") => vec![object! { "Target": mode }],
        _ => spec.networks.iter().map(network).collect(),
    }
}

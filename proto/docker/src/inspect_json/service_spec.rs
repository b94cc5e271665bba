//! Converts service specs to Docker's `swarm.ServiceSpec`.
//!
//! Clients edit this document and send it back, so it must show every setting that Docker's API can
//! change.

use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    EndpointMode, PortSpec, PublishMode, Resources, RestartCondition, ServiceSpec, TaskSpec,
    UpdateConfig, UpdateFailureAction, UpdateOrder,
};

use super::cluster::resources;
use super::nanoseconds;
use super::service_container::container_spec;
use crate::{Value, object};

/// The default monitor period of an update, in nanoseconds.
const DEFAULT_MONITOR: i64 = 5_000_000_000;

/// Converts a service spec, adding `Schedule`, `Semantics` and `OnUnhealthy`.
pub fn service_spec(spec: &ServiceSpec) -> Value {
    let mode = match spec.mode.as_ref().and_then(|mode| mode.mode.as_ref()) {
        Some(Mode::Replicated(mode)) => {
            object! { "Replicated": object! { "Replicas": mode.replicas } }
        }
        None => object! { "Replicated": object! { "Replicas": 1 } },
        Some(Mode::Global(_)) => object! { "Global": Value::Struct(Vec::new()) },
        Some(Mode::ReplicatedJob(mode)) => object! {
            "ReplicatedJob": object! {
                "MaxConcurrent": match mode.max_concurrent {
                    0 => mode.total_completions,
                    limit => limit,
                },
                "TotalCompletions": mode.total_completions,
            },
        },
        Some(Mode::GlobalJob(_)) => object! { "GlobalJob": Value::Struct(Vec::new()) },
    };
    let is_job = matches!(
        spec.mode.and_then(|mode| mode.mode),
        Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_))
    );
    let config = |config: Option<UpdateConfig>| {
        if is_job { Value::OMITTED } else { rollout(&config.unwrap_or_default()) }
    };
    object! {
        "Name": &spec.name,
        "Labels": spec.labels.clone(),
        "TaskTemplate": task_spec(&spec.task.clone().unwrap_or_default()),
        "Mode": mode,
        "UpdateConfig": config(spec.update),
        "RollbackConfig": config(spec.rollback),
        "EndpointSpec": endpoint(spec),
        "Schedule": spec.schedule.as_ref().map_or(Value::OMITTED, |schedule| object! {
            "Cron": &schedule.cron,
            "TimeZone": &schedule.time_zone,
            "Suspended": schedule.suspended,
        }),
    }
}

fn rollout(config: &UpdateConfig) -> Value {
    object! {
        "Parallelism": config.parallelism.unwrap_or(1),
        "Delay": nanoseconds(config.delay.as_ref()),
        "FailureAction": match config.failure_action() {
            UpdateFailureAction::Pause => "pause",
            UpdateFailureAction::Continue => "continue",
            UpdateFailureAction::Rollback => "rollback",
        },
        "Monitor": config.monitor.map_or(DEFAULT_MONITOR, |set| nanoseconds(Some(&set))),
        "MaxFailureRatio": config.max_failure_ratio,
        "Order": match config.order() {
            UpdateOrder::StopFirst => "stop-first",
            UpdateOrder::StartFirst => "start-first",
        },
    }
}

pub(super) fn endpoint(spec: &ServiceSpec) -> Value {
    object! {
        "Mode": match spec.endpoint_mode() {
            EndpointMode::Vip => "vip",
            EndpointMode::Dnsrr => "dnsrr",
        },
        "Ports": ports(&spec.ports),
    }
}

pub(super) fn ports(ports: &[PortSpec]) -> Value {
    Value::List(ports.iter().flat_map(PortSpec::individual_ports).map(|one| port(&one)).collect())
}

fn port(port: &PortSpec) -> Value {
    object! {
        "Name": Value::from(&port.name).or_omitted(),
        "Protocol": port.protocol().to_string(),
        "TargetPort": port.target_port,
        "PublishedPort": port.published_port,
        "PublishMode": match port.mode() {
            PublishMode::Ingress => "ingress",
            PublishMode::Host => "host",
        },
    }
}

pub(super) fn task_spec(spec: &TaskSpec) -> Value {
    let container = spec.container.clone().unwrap_or_default();
    let limits = container.limits.clone().unwrap_or_default();
    let limits = Resources {
        nano_cpus: limits.nano_cpus,
        memory_bytes: limits.memory_bytes,
        pids: limits.pids,
    };
    let restart = spec.restart.unwrap_or_default();
    let placement = spec.placement.clone().unwrap_or_default();
    let spread = placement.spread.iter().map(|over| {
        object! { "Spread": object! { "SpreadDescriptor": over } }
    });
    let network = |network: &shoal_proto::v1::NetworkAttachmentSpec| {
        object! { "Target": &network.network_id, "Aliases": network.aliases.clone() }
    };
    let reserved = spec.reservations.unwrap_or_default();
    let generic = spec.generic_reservations.iter().map(|one| {
        object! { "DiscreteResourceSpec": object! { "Kind": &one.kind, "Value": one.count } }
    });
    let platforms = placement.platforms.iter().map(|platform| {
        object! { "Architecture": &platform.architecture, "OS": &platform.os }
    });
    let log = container.log.clone();
    object! {
        "ContainerSpec": container_spec(&container),
        "Resources": object! {
            "Limits": resources(Some(&limits)),
            "Reservations": object! {
                "NanoCPUs": Value::from(reserved.nano_cpus).or_omitted(),
                "MemoryBytes": Value::from(reserved.memory_bytes).or_omitted(),
                "Pids": Value::from(reserved.pids).or_omitted(),
                "GenericResources": Value::List(generic.collect()).or_omitted(),
            },
        },
        "RestartPolicy": object! {
            "Condition": match restart.condition() {
                RestartCondition::Any => "any",
                RestartCondition::OnFailure => "on-failure",
                RestartCondition::None => "none",
            },
            "Delay": nanoseconds(restart.delay.as_ref()),
            "MaxAttempts": restart.max_attempts,
            "Window": nanoseconds(restart.window.as_ref()),
        },
        "Placement": object! {
            "Constraints": placement.constraints.clone(),
            "Preferences": Value::list_or_null(spread.collect::<Vec<_>>()),
            "MaxReplicas": placement.max_replicas_per_node,
            "Platforms": Value::List(platforms.collect()).or_omitted(),
        },
        "Networks": match container.network_mode.as_str() {
            mode @ ("host" | "none") => vec![object! { "Target": mode }],
            _ => spec.networks.iter().map(network).collect::<Vec<_>>(),
        },
        "LogDriver": log.map_or(Value::OMITTED, |log| {
            object! { "Name": log.name, "Options": log.options }
        }),
        "ForceUpdate": spec.force_update,
        "Runtime": "container",
        "Semantics": spec.semantics().to_string(),
        "OnUnhealthy": spec.on_unhealthy().to_string(),
    }
}

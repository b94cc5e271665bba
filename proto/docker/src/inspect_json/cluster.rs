//! Converts nodes, services, tasks, secrets and configs to Docker Swarm's JSON, with some
//! Shoal-specific fields.

use std::collections::BTreeMap;

use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    ContainerSpec, EndpointMode, ManagerState, Meta, Mount, MountType, Node, Payload, PayloadKind,
    PortSpec, PublishMode, Resources, RestartCondition, Service, ServiceSpec, Task, TaskSpec,
    UpdateConfig, UpdateFailureAction, UpdateOrder, UpdateState,
};

use super::{nanoseconds, time};
use crate::{Value, object};

fn version(meta: &Meta) -> Value {
    object! { "Index": meta.version }
}

fn resources(resources: Option<&Resources>) -> Value {
    let Some(resources) = resources else { return Value::Struct(Vec::new()) };
    object! {
        "NanoCPUs": Value::from(resources.nano_cpus).or_omitted(),
        "MemoryBytes": Value::from(resources.memory_bytes).or_omitted(),
        "Pids": Value::from(resources.pids).or_omitted(),
    }
}

/// Converts a node to Docker's `swarm.Node`, adding `Reserved` and `Free`.
pub fn node(node: &Node) -> Value {
    let spec = node.spec.clone().unwrap_or_default();
    let host = node.description.clone().unwrap_or_default();
    let status = node.status.clone().unwrap_or_default();
    let meta = node.meta.unwrap_or_default();
    let platform = host.platform.unwrap_or_default();
    let manager = match node.manager() {
        ManagerState::None => Value::OMITTED,
        state => object! {
            "Leader": state == ManagerState::Leader,
            "Reachability": match state {
                ManagerState::Leader | ManagerState::Reachable => "reachable",
                ManagerState::Unreachable => "unreachable",
                ManagerState::Joining | ManagerState::None => "unknown",
            },
            "Addr": &status.address,
        },
    };
    object! {
        "ID": &node.id,
        "Version": version(&meta),
        "CreatedAt": time(meta.created_at.as_ref()),
        "UpdatedAt": time(meta.updated_at.as_ref()),
        "Spec": object! {
            "Name": &spec.name,
            "Labels": spec.labels.clone(),
            "Role": spec.role().to_string(),
            "Availability": spec.availability().to_string(),
        },
        "Description": object! {
            // Listings and constraints use the node name as its hostname.
            "Hostname": &spec.name,
            "Platform": object! { "Architecture": platform.architecture, "OS": platform.os },
            "Resources": resources(host.resources.as_ref()),
            "Engine": object! { "EngineVersion": host.agent_version, "Labels": host.labels },
        },
        "Status": object! {
            "State": status.state().to_string(),
            "Message": match status.message.as_str() {
                "" => Value::from(status.unschedulable_reason.as_ref().map(ToString::to_string).unwrap_or_default()).or_omitted(),
                message => message.into(),
            },
            "Addr": super::without_port(&status.address),
        },
        "ManagerStatus": manager,
        "Reserved": resources(node.reserved.as_ref()),
        "Free": resources(node.free.as_ref()),
    }
}

/// Converts a payload to Docker's `swarm.Secret` or `swarm.Config`. Only configs include their
/// data.
pub fn payload(payload: &Payload) -> Value {
    let spec = payload.spec.clone().unwrap_or_default();
    let meta = payload.meta.unwrap_or_default();
    let data = match spec.kind() {
        PayloadKind::Config => Value::Bytes(payload.data.clone()),
        _ => Value::from("").or_omitted(),
    };
    object! {
        "ID": &payload.id,
        "Version": version(&meta),
        "CreatedAt": time(meta.created_at.as_ref()),
        "UpdatedAt": time(meta.updated_at.as_ref()),
        "Spec": object! {
            "Name": spec.name,
            "Labels": spec.labels,
            "Data": data,
            "Templating": match spec.is_template {
                true => object! { "Name": "golang" },
                false => Value::OMITTED,
            },
        },
        "Number": payload.number,
    }
}

/// Converts a service to Docker's `swarm.Service`.
pub fn service(service: &Service) -> Value {
    let spec = service.spec.clone().unwrap_or_default();
    let meta = service.meta.unwrap_or_default();
    let vip = |vip: &shoal_proto::v1::Vip| {
        object! { "NetworkID": &vip.network_id, "Addr": &vip.address }
    };
    let update = service.update.clone().unwrap_or_default();
    let before = service.revisions.iter().rev().nth(1).and_then(|revision| revision.spec.as_ref());
    object! {
        "ID": &service.id,
        "Version": version(&meta),
        "CreatedAt": time(meta.created_at.as_ref()),
        "UpdatedAt": time(meta.updated_at.as_ref()),
        "Spec": self::spec(&spec),
        "PreviousSpec": before.map_or(Value::OMITTED, self::spec),
        "Endpoint": object! {
            "Spec": endpoint(&spec),
            "Ports": service.ports.iter().flat_map(PortSpec::individual_ports).map(|one| port(&one)).collect::<Vec<_>>(),
            "VirtualIPs": service.vips.iter().filter(|vip| !vip.stable).map(vip).collect::<Vec<_>>(),
        },
        "UpdateStatus": match update.state() {
            UpdateState::None => Value::OMITTED,
            state => object! {
                "State": match state {
                    UpdateState::RollingBack => "rollback_started".to_owned(),
                    UpdateState::RolledBack => "rollback_completed".to_owned(),
                    UpdateState::RollbackPaused => "rollback_paused".to_owned(),
                    other => other.to_string(),
                },
                "StartedAt": time(update.started_at.as_ref()),
                "CompletedAt": time(update.ended_at.as_ref()),
                "Message": &update.message,
            },
        },
    }
}

fn spec(spec: &ServiceSpec) -> Value {
    let mode = match spec.mode.as_ref().and_then(|mode| mode.mode.as_ref()) {
        Some(Mode::Replicated(mode)) => {
            object! { "Replicated": object! { "Replicas": mode.replicas } }
        }
        None => object! { "Replicated": object! { "Replicas": 1 } },
        Some(Mode::Global(_)) => object! { "Global": Value::Struct(Vec::new()) },
        Some(Mode::ReplicatedJob(mode)) => object! {
            "ReplicatedJob": object! {
                "MaxConcurrent": mode.max_concurrent,
                "TotalCompletions": mode.total_completions,
            },
        },
        Some(Mode::GlobalJob(_)) => object! { "GlobalJob": Value::Struct(Vec::new()) },
    };
    object! {
        "Name": &spec.name,
        "Labels": spec.labels.clone(),
        "TaskTemplate": task_spec(&spec.task.clone().unwrap_or_default()),
        "Mode": mode,
        "UpdateConfig": spec.update.as_ref().map_or(Value::OMITTED, rollout),
        "RollbackConfig": spec.rollback.as_ref().map_or(Value::OMITTED, rollout),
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
        "Monitor": nanoseconds(config.monitor.as_ref()),
        "MaxFailureRatio": config.max_failure_ratio,
        "Order": match config.order() {
            UpdateOrder::StopFirst => "stop-first",
            UpdateOrder::StartFirst => "start-first",
        },
    }
}

fn endpoint(spec: &ServiceSpec) -> Value {
    object! {
        "Mode": match spec.endpoint_mode() {
            EndpointMode::Vip => "vip",
            EndpointMode::Dnsrr => "dnsrr",
        },
        "Ports": spec.ports.iter().flat_map(PortSpec::individual_ports).map(|one| port(&one)).collect::<Vec<_>>(),
    }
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

fn task_spec(spec: &TaskSpec) -> Value {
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
    let log = container.log.clone();
    object! {
        "ContainerSpec": container_spec(&container),
        "Resources": object! {
            "Limits": resources(Some(&limits)),
            "Reservations": resources(spec.reservations.as_ref()),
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
        },
        "Networks": spec.networks.iter().map(network).collect::<Vec<_>>(),
        "LogDriver": log.map_or(Value::OMITTED, |log| {
            object! { "Name": log.name, "Options": log.options }
        }),
        "ForceUpdate": spec.force_update,
        "Semantics": spec.semantics().to_string(),
        "OnUnhealthy": spec.on_unhealthy().to_string(),
    }
}

fn container_spec(spec: &ContainerSpec) -> Value {
    let text = |text: &String| Value::from(text).or_omitted();
    let list = |list: &Vec<String>| Value::list_or_null(list.clone()).or_omitted();
    let payloads = |kind: PayloadKind| {
        let wanted = spec.payloads.iter().filter(|payload| payload.kind() == kind);
        let shown: Vec<Value> = wanted
            .map(|payload| {
                let (id, name) = match kind {
                    PayloadKind::Secret => ("SecretID", "SecretName"),
                    _ => ("ConfigID", "ConfigName"),
                };
                Value::Struct(vec![
                    ("File", object! { "Name": &payload.target, "Mode": payload.mode }),
                    (id, (&payload.payload_id).into()),
                    (name, (&payload.name).into()),
                ])
            })
            .collect();
        Value::list_or_null(shown).or_omitted()
    };
    object! {
        "Image": &spec.image,
        "Labels": spec.labels.clone(),
        "Command": list(&spec.command),
        "Args": list(&spec.args),
        "Hostname": text(&spec.hostname),
        "Env": list(&spec.env),
        "Dir": text(&spec.working_dir),
        "User": text(&spec.user),
        "Groups": list(&spec.group_add),
        "StopSignal": text(&spec.stop_signal),
        "TTY": spec.tty,
        "ReadOnly": spec.read_only,
        "Mounts": spec.mounts.iter().map(mount).collect::<Vec<_>>(),
        "StopGracePeriod": match nanoseconds(spec.stop_grace_period.as_ref()) {
            0 => Value::OMITTED,
            grace => grace.into(),
        },
        "Healthcheck": match &spec.healthcheck {
            Some(check) if !check.test.is_empty() => object! {
                "Test": check.test.clone(),
                "Interval": nanoseconds(check.interval.as_ref()),
                "Timeout": nanoseconds(check.timeout.as_ref()),
                "Retries": check.retries,
            },
            _ => Value::OMITTED,
        },
        "Hosts": list(&spec.extra_hosts),
        "Secrets": payloads(PayloadKind::Secret),
        "Configs": payloads(PayloadKind::Config),
        "Init": spec.init,
        "Sysctls": spec.sysctls.clone(),
        "CapabilityAdd": list(&spec.cap_add),
        "CapabilityDrop": list(&spec.cap_drop),
    }
}

fn mount(mount: &Mount) -> Value {
    object! {
        "Type": match mount.r#type() {
            MountType::Volume => "volume",
            MountType::Bind => "bind",
            MountType::Tmpfs => "tmpfs",
            MountType::Image => "image",
        },
        "Source": &mount.source,
        "Target": &mount.target,
        "ReadOnly": mount.read_only,
    }
}

/// Converts a task to Docker's `swarm.Task`.
pub fn task(task: &Task) -> Value {
    let meta = task.meta.unwrap_or_default();
    let status = task.status.clone().unwrap_or_default();
    let attached = task.networks.iter().map(|network| {
        object! {
            "Network": object! { "ID": &network.network_id },
            "Addresses": vec![network.address.clone()],
        }
    });
    let labels: BTreeMap<String, String> = BTreeMap::new();
    object! {
        "ID": &task.id,
        "Version": version(&meta),
        "CreatedAt": time(meta.created_at.as_ref()),
        "UpdatedAt": time(meta.updated_at.as_ref()),
        "Labels": labels,
        "Spec": task_spec(&task.spec.clone().unwrap_or_default()),
        "ServiceID": &task.service_id,
        "Slot": task.slot,
        "NodeID": &task.node_id,
        "Status": object! {
            "Timestamp": time(status.since.as_ref()),
            "State": status.state().to_string(),
            "Message": &status.message,
            "Err": Value::from(&status.error).or_omitted(),
            "ContainerStatus": object! {
                "ContainerID": &status.container_id,
                "PID": status.pid,
                "ExitCode": status.exit_code.unwrap_or_default(),
            },
        },
        "DesiredState": task.desired_state().to_string(),
        "NetworksAttachments": attached.collect::<Vec<_>>(),
    }
}

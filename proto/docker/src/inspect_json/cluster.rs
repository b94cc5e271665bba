//! Converts nodes, services, tasks, secrets and configs to Docker Swarm's JSON, with some
//! Shoal-specific fields.

use std::collections::BTreeMap;

use shoal_proto::spec::log;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    ManagerState, Meta, Network, Node, Payload, PayloadKind, PublishMode, Resources, Service,
    ServiceSpec, Task, UpdateState,
};

use super::time;
use crate::mapping::service::{self as mapping, show_endpoint, show_ports};
use crate::{Value, object};

fn version(meta: &Meta) -> Value {
    object! { "Index": meta.version }
}

pub(crate) fn resources(resources: Option<&Resources>) -> Value {
    let Some(resources) = resources else { return Value::Struct(Vec::new()) };
    object! {
        "NanoCPUs": Value::from(resources.nano_cpus).or_omitted(),
        "MemoryBytes": Value::from(resources.memory_bytes).or_omitted(),
        "Pids": Value::from(resources.pids).or_omitted(),
    }
}

/// Converts a node to Docker's `swarm.Node`, adding `Reserved` and `Free`.
pub fn node(node: &Node) -> Value {
    let spec = node.spec();
    let host = node.description.clone().unwrap_or_default();
    let meta = node.meta.unwrap_or_default();
    let platform = host.platform.unwrap_or_default();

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
            "Engine": object! {
                "EngineVersion": host.agent_version,
                "Labels": host.labels,
                "Plugins": plugins(),
            },
        },
        "Status": node_status(node),
        "ManagerStatus": manager_status(node),
        "Reserved": resources(node.reserved.as_ref()),
        "Free": resources(node.free.as_ref()),
    }
}

fn node_status(node: &Node) -> Value {
    let status = node.status();
    let message = match status.message.as_str() {
        "" => {
            let reason = status.unschedulable_reason.as_ref().map(ToString::to_string);
            Value::from(reason.unwrap_or_default()).or_omitted()
        }
        message => message.into(),
    };

    object! {
        "State": status.state().to_string(),
        "Message": message,
        "Addr": super::without_port(&status.address),
        "OverlayAddr": Value::from(node.overlay_address.as_str()).or_omitted(),
    }
}

fn manager_status(node: &Node) -> Value {
    let state = node.manager();
    let reachability = match state {
        ManagerState::None => return Value::OMITTED,
        ManagerState::Leader | ManagerState::Reachable => "reachable",
        ManagerState::Unreachable => "unreachable",
        ManagerState::Joining => "unknown",
    };

    object! {
        "Leader": state == ManagerState::Leader,
        "Reachability": reachability,
        "Addr": &node.status().address,
    }
}

/// Lists the built-in drivers, which Docker calls plugins.
fn plugins() -> Value {
    let logs = log::DRIVERS.iter().map(|name| ("Log", *name));
    let all = logs
        .chain(super::NETWORK_DRIVERS.map(|name| ("Network", name)))
        .chain([("Volume", "local")]);
    Value::List(all.map(|(kind, name)| object! { "Type": kind, "Name": name }).collect())
}

/// Converts a network to Docker's `swarm.Network`.
pub(crate) fn swarm_network(network: &Network) -> Value {
    let spec = network.spec();
    let meta = network.meta.unwrap_or_default();
    let driver = object! { "Name": spec.driver() };
    let subnet = object! { "Subnet": &network.subnet, "Gateway": &network.gateway };
    let subnet6 = (!network.subnet6.is_empty()).then(|| object! { "Subnet": &network.subnet6 });

    object! {
        "ID": &network.id,
        "Version": version(&meta),
        "CreatedAt": time(meta.created_at.as_ref()),
        "UpdatedAt": time(meta.updated_at.as_ref()),
        "Spec": object! {
            "Name": &spec.name,
            "Labels": spec.labels.clone(),
            "DriverConfiguration": driver.clone(),
            "IPv6Enabled": Value::from(spec.enable_ipv6).or_omitted(),
            "Internal": Value::from(spec.internal).or_omitted(),
            "Attachable": Value::from(spec.attachable).or_omitted(),
            "Scope": spec.scope(),
        },
        "DriverState": driver,
        "IPAMOptions": object! {
            "Driver": object! { "Name": "default" },
            "Configs": [subnet].into_iter().chain(subnet6).collect::<Vec<_>>(),
        },
    }
}

/// Returns the spec that a rollback would restore.
pub(crate) fn previous_spec(service: &Service) -> Option<&ServiceSpec> {
    service.revisions.iter().rev().nth(1)?.spec.as_ref()
}

/// Converts a payload to Docker's `swarm.Secret` or `swarm.Config`. Only configs include their
/// data.
pub fn payload(payload: &Payload) -> Value {
    let spec = payload.spec();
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
            "Name": &spec.name,
            "Labels": spec.labels.clone(),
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
    let spec = service.spec();
    let meta = service.meta.unwrap_or_default();
    let vip = |vip: &shoal_proto::v1::Vip| {
        object! { "NetworkID": &vip.network_id, "Addr": format!("{}/{}", vip.address, vip.prefix_length) }
    };
    let job = service.job.clone().unwrap_or_default();

    object! {
        "ID": &service.id,
        "Version": version(&meta),
        "CreatedAt": time(meta.created_at.as_ref()),
        "UpdatedAt": time(meta.updated_at.as_ref()),
        "Spec": mapping::show(spec),
        "PreviousSpec": previous_spec(service).map_or(Value::OMITTED, mapping::show),
        "Endpoint": object! {
            "Spec": show_endpoint(spec),
            "Ports": show_ports(&service.ports),
            "VirtualIPs": service.vips.iter().filter(|vip| !vip.stable).map(vip).collect::<Vec<_>>(),
        },
        "JobStatus": match spec.mode.and_then(|mode| mode.mode) {
            Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_)) => object! {
                "JobIteration": object! { "Index": job.iteration },
                "LastExecution": time(job.started_at.as_ref()),
            },
            _ => Value::OMITTED,
        },
        "UpdateStatus": update_status(service),
    }
}

fn update_status(service: &Service) -> Value {
    let update = service.update.clone().unwrap_or_default();
    let state = match update.state() {
        UpdateState::None => return Value::OMITTED,
        UpdateState::RollingBack => "rollback_started".to_owned(),
        UpdateState::RolledBack => "rollback_completed".to_owned(),
        UpdateState::RollbackPaused => "rollback_paused".to_owned(),
        other => other.to_string(),
    };

    object! {
        "State": state,
        "StartedAt": time(update.started_at.as_ref()),
        "CompletedAt": update.ended_at.map_or(Value::OMITTED, |at| time(Some(&at)).into()),
        "Message": &update.message,
    }
}

/// Converts a task to Docker's `swarm.Task`.
pub fn task(task: &Task) -> Value {
    let meta = task.meta.unwrap_or_default();
    let status = task.status();
    let attached = task.networks.iter().map(|network| {
        object! {
            "Network": object! { "ID": &network.network_id },
            "Addresses": vec![network.address.clone()],
        }
    });
    let on_host = task
        .ports
        .iter()
        .filter(|port| port.mode() == PublishMode::Host && port.published_port != 0);
    let on_host: Vec<_> = on_host.chain(&status.ports).cloned().collect();
    let labels: BTreeMap<String, String> = BTreeMap::new();

    object! {
        "ID": &task.id,
        "Version": version(&meta),
        "CreatedAt": time(meta.created_at.as_ref()),
        "UpdatedAt": time(meta.updated_at.as_ref()),
        "Labels": labels,
        "Spec": mapping::task::show(task.spec()),
        "ServiceID": &task.service_id,
        "Slot": task.slot,
        "NodeID": if task.node_id.is_empty() { &task.pinned_node_id } else { &task.node_id },
        "Status": object! {
            "Timestamp": time(status.since.as_ref()),
            "State": status.state().to_string(),
            "Message": &status.message,
            "Err": Value::from(&status.error).or_omitted(),
            "ContainerStatus": object! {
                "ContainerID": shoal_proto::docker_id(&status.container_id),
                "PID": status.pid,
                "ExitCode": status.exit_code.unwrap_or_default(),
            },
            "PortStatus": object! { "Ports": show_ports(&on_host).or_omitted() },
        },
        "DesiredState": crate::status::desired(task).to_string(),
        "JobIteration": match task.job_iteration {
            0 => Value::OMITTED,
            index => object! { "Index": index },
        },
        "NetworksAttachments": attached.collect::<Vec<_>>(),
    }
}

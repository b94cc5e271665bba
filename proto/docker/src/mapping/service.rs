//! Maps Docker's `swarm.ServiceSpec`.

mod container;
pub mod merge;
pub(crate) mod task;

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value as Json;
use shoal_proto::net::port::coalesce;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    self, EndpointMode, PortProtocol, PublishMode, UpdateFailureAction, UpdateOrder,
};

use super::{duration, nanoseconds};
use crate::request::{self, RequestError, Result, choice};
use crate::{Value, object};

type Labels = BTreeMap<String, String>;

/// The default monitor period of an update, in nanoseconds.
const DEFAULT_MONITOR: i64 = 5_000_000_000;

const USE_CTL: &str = "set it in a compose file and use `ctl deploy`";
const UNSUPPORTED: [(&str, &str); 9] = [
    ("TaskTemplate.PluginSpec", "run a container instead"),
    ("TaskTemplate.NetworkAttachmentSpec", "use `docker network connect`"),
    ("TaskTemplate.ContainerSpec.Privileges.CredentialSpec", "it is for Windows; use a secret"),
    ("TaskTemplate.ContainerSpec.Mounts.ClusterOptions", "use a local or NFS volume"),
    ("TaskTemplate.Resources.Reservations.GenericResources.NamedResourceSpec", "reserve a count"),
    ("TaskTemplate.Resources.SwapBytes", USE_CTL),
    ("TaskTemplate.Resources.MemorySwappiness", USE_CTL),
    ("TaskTemplate.Networks.DriverOpts", USE_CTL),
    ("Networks.DriverOpts", USE_CTL),
];

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ServiceSpec {
    name: String,
    labels: Labels,
    task_template: task::TaskSpec,
    mode: ServiceMode,
    update_config: Option<UpdateConfig>,
    rollback_config: Option<UpdateConfig>,
    /// The deprecated location of `TaskTemplate.Networks`.
    networks: Vec<task::Attachment>,
    endpoint_spec: EndpointSpec,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ServiceMode {
    replicated: Option<Counts>,
    global: Option<IgnoredAny>,
    replicated_job: Option<Counts>,
    global_job: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Counts {
    replicas: Option<u64>,
    max_concurrent: Option<u64>,
    total_completions: Option<u64>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct UpdateConfig {
    parallelism: u64,
    delay: u64,
    failure_action: String,
    monitor: u64,
    max_failure_ratio: f64,
    order: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct EndpointSpec {
    mode: String,
    ports: Vec<Port>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Port {
    name: String,
    protocol: String,
    target_port: u32,
    published_port: u32,
    publish_mode: String,
}

/// A log or template driver.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Driver {
    /// The name, or empty for the default driver.
    pub name: String,
    options: Labels,
}

/// Parses a service spec. The managers validate the result.
///
/// # Errors
/// Fails if a field is invalid or unsupported.
pub fn parse(document: &Json) -> Result<v1::ServiceSpec> {
    request::refuse(document, &UNSUPPORTED)?;
    let spec: ServiceSpec = request::decode(document)?;
    let modes = [("vip", EndpointMode::Vip), ("dnsrr", EndpointMode::Dnsrr)];
    let ports: Vec<_> = spec.endpoint_spec.ports.into_iter().map(port).collect::<Result<_>>()?;
    Ok(v1::ServiceSpec {
        name: spec.name,
        labels: spec.labels,
        task: Some(task::read(spec.task_template, spec.networks)?),
        mode: Some(v1::ServiceMode { mode: Some(mode(spec.mode)?) }),
        ports: coalesce(&ports),
        endpoint_mode: choice("EndpointSpec.Mode", &spec.endpoint_spec.mode, &modes)?.into(),
        update: spec.update_config.as_ref().map(update_config).transpose()?,
        rollback: spec.rollback_config.as_ref().map(update_config).transpose()?,
        ..Default::default()
    })
}

fn mode(mode: ServiceMode) -> Result<Mode> {
    match (mode.replicated, mode.global, mode.replicated_job, mode.global_job) {
        (counts, None, None, None) => {
            let replicas = counts.and_then(|counts| counts.replicas).unwrap_or(1);
            Ok(Mode::Replicated(v1::ReplicatedMode { replicas }))
        }
        (None, Some(_), None, None) => Ok(Mode::Global(v1::GlobalMode {})),
        (None, None, Some(counts), None) => {
            let max_concurrent = counts.max_concurrent.unwrap_or(1);
            let total_completions = counts.total_completions.unwrap_or(max_concurrent);
            Ok(Mode::ReplicatedJob(v1::ReplicatedJobMode { max_concurrent, total_completions }))
        }
        (None, None, None, Some(_)) => Ok(Mode::GlobalJob(v1::GlobalJobMode {})),
        _ => Err(RequestError::invalid("invalid Mode: specify only one service mode")),
    }
}

fn update_config(config: &UpdateConfig) -> Result<v1::UpdateConfig> {
    use UpdateFailureAction::{Continue, Pause, Rollback};
    let actions = [("pause", Pause), ("continue", Continue), ("rollback", Rollback)];
    let orders = [("stop-first", UpdateOrder::StopFirst), ("start-first", UpdateOrder::StartFirst)];
    Ok(v1::UpdateConfig {
        parallelism: Some(config.parallelism),
        delay: duration(config.delay),
        failure_action: choice("FailureAction", &config.failure_action, &actions)?.into(),
        monitor: duration(config.monitor),
        max_failure_ratio: config.max_failure_ratio,
        order: choice("Order", &config.order, &orders)?.into(),
        progress_deadline: None,
        canary: None,
    })
}

fn port(port: Port) -> Result<v1::PortSpec> {
    use PortProtocol::{Sctp, Tcp, Udp};
    let protocols = [("tcp", Tcp), ("udp", Udp), ("sctp", Sctp)];
    let modes = [("ingress", PublishMode::Ingress), ("host", PublishMode::Host)];
    Ok(v1::PortSpec {
        name: port.name,
        protocol: choice("Protocol", &port.protocol, &protocols)?.into(),
        target_port: port.target_port,
        published_port: port.published_port,
        mode: choice("PublishMode", &port.publish_mode, &modes)?.into(),
        ..Default::default()
    })
}

/// Shows a service spec, adding `Schedule`.
pub(crate) fn show(spec: &v1::ServiceSpec) -> Value {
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
    let config = |config: Option<v1::UpdateConfig>| {
        if is_job { Value::OMITTED } else { show_rollout(&config.unwrap_or_default()) }
    };

    object! {
        "Name": &spec.name,
        "Labels": spec.labels.clone(),
        "TaskTemplate": task::show(spec.task()),
        "Mode": mode,
        "UpdateConfig": config(spec.update),
        "RollbackConfig": config(spec.rollback),
        "EndpointSpec": show_endpoint(spec),
        "Schedule": spec.schedule.as_ref().map_or(Value::OMITTED, |schedule| object! {
            "Cron": &schedule.cron,
            "TimeZone": &schedule.time_zone,
            "Suspended": schedule.suspended,
        }),
    }
}

fn show_rollout(config: &v1::UpdateConfig) -> Value {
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

pub(crate) fn show_endpoint(spec: &v1::ServiceSpec) -> Value {
    object! {
        "Mode": match spec.endpoint_mode() {
            EndpointMode::Vip => "vip",
            EndpointMode::Dnsrr => "dnsrr",
        },
        "Ports": show_ports(&spec.ports),
    }
}

pub(crate) fn show_ports(ports: &[v1::PortSpec]) -> Value {
    Value::List(
        ports
            .iter()
            .flat_map(v1::PortSpec::individual_ports)
            .map(|port| show_port(&port))
            .collect(),
    )
}

fn show_port(port: &v1::PortSpec) -> Value {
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

//! Implements `POST /containers/create`.
//!
//! Every field of Docker's request is converted, refused, or has no effect on Linux. The reference
//! page of the Docker API lists the last two groups.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::path::PathBuf;
use std::time::Duration;

use axum::extract::State;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_docker::mount;
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{
    ContainerSpec, CreateContainerRequest, HealthCheck, InspectContainerRequest,
    InspectContainerResponse, Mount,
};
use shoal_proto::{StatusExt as _, docker_id};
use tonic::{Code, Status};

use super::host_config::HostConfig;
use super::lifecycle::grace_period;
use super::resources::Resources;
use super::{inspect, ports};
use crate::Api;
use crate::error::{ApiError, Result};
use crate::images::{image_error, parse_platform};
use crate::networks::endpoint::NetworkingConfig;
use crate::request::{Document, Query};
use crate::response::Json;

const UNSUPPORTED: [(&str, &str); 10] = [
    ("HostConfig.Capabilities", "use CapAdd and CapDrop"),
    ("HostConfig.Cgroup", "use CgroupParent"),
    ("HostConfig.CpuCount", "use NanoCpus"),
    ("HostConfig.CpuPercent", "use NanoCpus"),
    ("HostConfig.DeviceRequests.Options", "configure the device in its CDI spec"),
    ("HostConfig.DiskQuota", "use a tmpfs or a volume of limited size"),
    ("HostConfig.IOMaximumBandwidth", "use BlkioDeviceReadBps and BlkioDeviceWriteBps"),
    ("HostConfig.IOMaximumIOps", "use BlkioDeviceReadIOps and BlkioDeviceWriteIOps"),
    ("HostConfig.LxcConf", "remove the field"),
    ("HostConfig.StorageOpt", "use a tmpfs or a volume of limited size"),
];

/// The fields of Docker's `container.Config` that describe the process.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Process {
    image: String,
    entrypoint: Option<Vec<String>>,
    cmd: Vec<String>,
    env: Vec<String>,
    working_dir: String,
    user: String,
    hostname: String,
    domainname: String,
    labels: BTreeMap<String, String>,
    healthcheck: Option<Healthcheck>,
    stop_signal: String,
    stop_timeout: Option<i32>,
    tty: bool,
    open_stdin: bool,
    stdin_once: bool,
    host_config: Resources,
}

/// The remaining fields of the request.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct CreateRequest {
    attach_stdout: bool,
    attach_stderr: bool,
    exposed_ports: BTreeMap<String, Value>,
    volumes: BTreeMap<String, Value>,
    network_disabled: bool,
    mac_address: String,
    host_config: HostConfig,
    networking_config: NetworkingConfig,
}

/// Durations are in nanoseconds, and 0 selects the default.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Healthcheck {
    test: Vec<String>,
    interval: u64,
    timeout: u64,
    start_period: u64,
    start_interval: u64,
    retries: u32,
}

pub(super) async fn create(
    State(mut api): State<Api>,
    query: Query,
    body: Document,
) -> Result<(StatusCode, Json<Value>)> {
    body.refuse(&UNSUPPORTED)?;
    let (process, mut request): (Process, CreateRequest) = (body.decode()?, body.decode()?);
    let (image, mut warnings) = (process.image.clone(), process.host_config.warnings());
    let host = &mut request.host_config;
    let (mode, links, volumes_from) =
        (take(&mut host.network_mode), take(&mut host.links), take(&mut host.volumes_from));
    let mut config = request.host_config.into_config(process.into_spec(&api).await?)?;
    config.name = query.string("name");
    config.exposed = ports::exposed(request.exposed_ports.keys())?;
    config.unattached_stdout = !request.attach_stdout;
    config.unattached_stderr = !request.attach_stderr;
    config.docker_settings = inspect::settings_to_repeat(&body.0).to_string();

    let spec = config.spec.get_or_insert_default();
    add_references(&mut api, spec, &links, &volumes_from).await?;
    add_anonymous_volumes(spec, request.volumes.into_keys());
    if request.network_disabled {
        spec.network_mode = "none".to_owned();
    } else {
        let known = api.client.node_networks().await?;
        config.networks = request.networking_config.apply(spec, &mode, &known)?;
    }
    if let Some(first) = config.networks.first_mut().filter(|first| first.mac_address.is_empty()) {
        first.mac_address = request.mac_address;
    }

    let request = CreateContainerRequest {
        config: Some(config),
        pull: "never".to_owned(),
        platform: parse_platform(&query)?,
        registry_auth: None,
    };
    let created = api.client.containers.create_container(request).await;
    let created = created.map_err(|status| create_error(status, &image))?.into_inner();
    warnings.extend(created.warnings);
    Ok((StatusCode::CREATED, Json(json!({ "Id": docker_id(&created.id), "Warnings": warnings }))))
}

/// Reserves status 404 for a missing image, because clients react to it with a pull.
fn create_error(status: Status, image: &str) -> ApiError {
    match status.error_info() {
        Some(info) if info.kind == "image" => image_error(status, image),
        _ if status.code() == Code::NotFound => ApiError::bad_request(ApiError::from(status)),
        _ => status.into(),
    }
}

impl Process {
    async fn into_spec(mut self, api: &Api) -> Result<ContainerSpec> {
        if self.image.is_empty() {
            return Err(ApiError::bad_request("no image specified"));
        }
        if self.env.iter().any(|entry| entry.is_empty() || entry.starts_with('=')) {
            return Err(ApiError::bad_request("invalid environment variable: the name is empty"));
        }
        // An empty list clears the image's entrypoint, but unlike `[""]` it keeps the command.
        if self.entrypoint.as_ref().is_some_and(Vec::is_empty) && self.cmd.is_empty() {
            let config = api.client.image_config(self.image.clone()).await.unwrap_or_default();
            let config: Value = serde_json::from_str(&config).unwrap_or_default();
            self.cmd = serde_json::from_value(config["config"]["Cmd"].clone()).unwrap_or_default();
        }
        let mut limits = self.host_config.limits()?;
        limits.pids = limits.pids.max(0);
        Ok(ContainerSpec {
            image: self.image,
            set_command: self.entrypoint.is_some(),
            command: self.entrypoint.filter(|words| *words != [""]).unwrap_or_default(),
            args: self.cmd,
            env: self.env,
            working_dir: self.working_dir,
            user: self.user,
            hostname: self.hostname,
            domainname: self.domainname,
            labels: self.labels,
            healthcheck: self.healthcheck.map(Healthcheck::into_proto).transpose()?,
            stop_signal: self.stop_signal,
            stop_grace_period: self.stop_timeout.map(grace_period),
            tty: self.tty,
            open_stdin: self.open_stdin,
            stdin_once: self.stdin_once,
            limits: Some(limits),
            ..ContainerSpec::default()
        })
    }
}

impl Healthcheck {
    fn into_proto(self) -> Result<HealthCheck> {
        let duration = |nanos: u64| match nanos {
            0 => Ok(None),
            1..1_000_000 => {
                Err(ApiError::bad_request("durations in Healthcheck cannot be less than 1ms"))
            }
            _ => Ok(Some(proto_duration(Duration::from_nanos(nanos)))),
        };
        Ok(HealthCheck {
            test: self.test,
            interval: duration(self.interval)?,
            timeout: duration(self.timeout)?,
            start_period: duration(self.start_period)?,
            start_interval: duration(self.start_interval)?,
            retries: self.retries,
        })
    }
}

/// Adds the links to other containers and the mounts inherited from them.
async fn add_references(
    api: &mut Api,
    spec: &mut ContainerSpec,
    links: &[String],
    volumes_from: &[String],
) -> Result<()> {
    for text in volumes_from {
        let (name, read_only) = mount::volumes_from(text).map_err(ApiError::bad_request)?;
        mount::inherit(&mut spec.mounts, referenced(api, name).await?.mounts, read_only);
    }
    for text in links {
        // Inspect responses have the form `/OTHER:/OWN/ALIAS`.
        let (name, alias) = text.split_once(':').unwrap_or((text, text));
        let other = referenced(api, name).await?.summary.unwrap_or_default().name;
        spec.links.push(format!("{}={other}", alias.rsplit('/').next().unwrap_or(alias)));
    }
    Ok(())
}

async fn referenced(api: &mut Api, name: &str) -> Result<InspectContainerResponse> {
    let request = InspectContainerRequest { container: name.to_owned(), sizes: false };
    let found = api.client.containers.inspect_container(request).await;
    Ok(found.map_err(|status| create_error(status, ""))?.into_inner())
}

/// Adds an anonymous volume at each target that has no mount yet.
fn add_anonymous_volumes(spec: &mut ContainerSpec, targets: impl Iterator<Item = String>) {
    let mut taken: BTreeSet<PathBuf> =
        spec.mounts.iter().map(|one| PathBuf::from(&one.target)).collect();
    let free = targets.filter(|target| taken.insert(PathBuf::from(target)));
    spec.mounts.extend(free.map(|target| Mount { target, ..Mount::default() }));
}

//! Lists and inspects containers.

use std::time::SystemTime;

use axum::extract::{Path, State};
use serde_json::{Map, Value, json};
use shoal_docker::filter::{ancestor, container as filter};
use shoal_docker::status::is_up;
use shoal_docker::{inspect_json, mount};
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    ContainerConfig, ContainerSpec, ContainerSummary, InspectContainerRequest,
    ListContainersRequest, Mount,
};
use shoal_proto::{TaskId, docker_id};

use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Query;
use crate::response::Json;

/// Fields of `Config` that the native configuration cannot reproduce.
const REPEATED_CONFIG: &str = "ArgsEscaped AttachStdin MacAddress NetworkDisabled OnBuild Shell";
/// Likewise for `HostConfig`.
const REPEATED_HOST_CONFIG: &str = "Annotations Binds BlkioDeviceReadBps BlkioDeviceReadIOps \
    BlkioDeviceWriteBps BlkioDeviceWriteIOps BlkioWeightDevice ContainerIDFile DeviceRequests \
    Isolation Links MaskedPaths Mounts ReadonlyPaths Runtime SecurityOpt Tmpfs VolumeDriver VolumesFrom";

/// Selects the fields of a create request that inspect responses repeat as they were sent.
pub(super) fn settings_to_repeat(request: &Value) -> Value {
    fn field<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
        let mut fields = object.as_object()?.iter();
        fields.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }
    let select = |object: Option<&Value>, names: &str| -> Map<String, Value> {
        let value = |name: &str| object.and_then(|object| field(object, name)).cloned();
        names.split(' ').map(|name| (name.to_owned(), value(name).unwrap_or_default())).collect()
    };
    let mut config = select(Some(request), REPEATED_CONFIG);
    config.retain(|_, value| !value.is_null());
    json!({ "Config": config, "HostConfig": select(field(request, "HostConfig"), REPEATED_HOST_CONFIG) })
}

pub(super) async fn list(State(mut api): State<Api>, query: Query) -> Result<Json<Vec<Value>>> {
    let mut filters = query.filters_with(filter::parse)?;
    for key in ["before", "since"] {
        filters.extend(
            query.get(key).map(|name| filter::parse(&format!("{key}={name}"))).transpose()?,
        );
    }
    let limit = query.parse::<i64>("limit")?.and_then(|limit| usize::try_from(limit).ok());
    let limit = limit.filter(|limit| *limit > 0);
    let all = query.flag("all") || limit.is_some() || filter::implies_all(&filters);
    // `before` and `since` may name a stopped container.
    let needs_all = all || filters.iter().any(|filter| matches!(filter.key, "before" | "since"));
    let request =
        ListContainersRequest { all: needs_all, sizes: query.flag("size"), node: String::new() };
    let mut containers =
        api.client.containers.list_containers(request).await?.into_inner().containers;
    let built =
        ancestor::find_descendants(&filters, &containers, |image| api.client.image_config(image))
            .await;
    filter::retain_matching(&filters, &built, &mut containers)?;
    let now = timestamp(SystemTime::now());
    let shown = containers.iter().filter(|one| all || is_up(one)).take(limit.unwrap_or(usize::MAX));
    Ok(Json(shown.map(|one| inspect_json::container_summary(one, &now).to_json()).collect()))
}

pub(super) async fn inspect(
    State(mut api): State<Api>,
    Path(name): Path<String>,
    query: Query,
) -> Result<Json<Value>> {
    let request = InspectContainerRequest { container: name.clone(), sizes: query.flag("size") };
    let found = api.client.containers.inspect_container(request).await?.into_inner();
    let (Some(summary), Some(config)) = (&found.summary, &found.config) else {
        return Err(ApiError::not_found("container", &name));
    };
    let mut shown = inspect_json::container(&found).to_json();
    shown["Id"] = docker_id(&summary.id).into();
    let sent: Value = serde_json::from_str(&config.docker_settings).unwrap_or_default();
    if let Some(spec) = config.spec.as_ref().filter(|_| sent.is_null()) {
        add_native_settings(&mut shown["HostConfig"], spec);
    }
    for section in ["Config", "HostConfig"] {
        for (key, value) in sent[section].as_object().into_iter().flatten() {
            shown[section][key] = value.clone();
        }
    }
    for key in ["NetworkMode", "PidMode", "IpcMode"] {
        let mode = &mut shown["HostConfig"][key];
        let other = mode.as_str().and_then(|mode| mode.strip_prefix("container:"));
        if let Some(id) = other.filter(|other| other.parse::<TaskId>().is_ok()) {
            *mode = format!("container:{}", docker_id(id)).into();
        }
    }
    add_endpoint_settings(&mut shown["NetworkSettings"]["Networks"], summary, config);
    Ok(Json(shown))
}

/// Adds the mount options and devices of a container that no Docker client created, so that
/// recreating it does not lose them.
fn add_native_settings(host: &mut Value, spec: &ContainerSpec) {
    let (mut binds, mut mounts) = (Vec::new(), Vec::new());
    let view = |one: &Mount| inspect_json::mount_spec(one).to_json();
    for one in &spec.mounts {
        let mode = if one.read_only { ":ro" } else { "" };
        let short = format!("{}:{}{mode}", one.source, one.target);
        let is_exact = mount::volume(&short).is_ok_and(|parsed| view(&parsed) == view(one));
        if !is_exact {
            mounts.push(view(one));
        } else if !one.source.is_empty() {
            // Anonymous volumes are in `Config.Volumes`.
            binds.push(short);
        }
    }
    host["Binds"] = json!(binds);
    host["Mounts"] = json!(mounts);
    if !spec.cdi_devices.is_empty() {
        host["DeviceRequests"] = json!([{ "Driver": "cdi", "DeviceIDs": spec.cdi_devices }]);
    }
}

/// Adds the requested settings of each interface, which clients copy when they recreate a container.
fn add_endpoint_settings(
    networks: &mut Value,
    summary: &ContainerSummary,
    config: &ContainerConfig,
) {
    for (endpoint, wanted) in summary.endpoints.iter().zip(&config.networks) {
        let (shown, interface) =
            (&mut networks[&endpoint.name], wanted.interface.clone().unwrap_or_default());
        let is_dynamic = wanted.address.is_empty()
            && wanted.address6.is_empty()
            && interface.link_local.is_empty();
        shown["IPAMConfig"] = match is_dynamic {
            true => Value::Null,
            false => json!({
                "IPv4Address": wanted.address,
                "IPv6Address": wanted.address6,
                "LinkLocalIPs": interface.link_local,
            }),
        };
        shown["GwPriority"] = interface.gateway_priority.into();
        shown["DriverOpts"] = json!(shoal_proto::net::interface::options(&interface));
        let aliases = wanted.aliases.iter().filter(|alias| **alias != summary.name);
        let names = [&summary.name].into_iter().chain(aliases).map(String::as_str);
        shown["DNSNames"] = names.chain(summary.id.get(..12)).collect();
    }
}

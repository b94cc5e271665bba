//! Creates, updates, rolls back and removes services.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use axum::Extension;
use axum::extract::{Path, State};
use http::{HeaderMap, StatusCode};
use serde_json::{Value, json};
use shoal_deploy::pin_images::{DeployedImage, PinTarget, ResolvePolicy, pin};
use shoal_docker::api_json::null_if_empty;
use shoal_docker::mapping::service::{self, merge};
use shoal_lock::Mutex;
use shoal_proto::spec::image_name::with_default_tag;
use shoal_proto::v1::{
    CreateServiceRequest, GetNetworkRequest, ImageOrigin, ListClosedPortsRequest, RegistryAuth,
    RemoveServiceRequest, RollbackServiceRequest, Service, ServiceSpec, UpdateServiceRequest,
};

use super::services::{find, find_any};
use super::{choice, current_version, update_error};
use crate::Api;
use crate::error::Result;
use crate::images::registry_auth;
use crate::request::{Document, Query};
use crate::response::Json;
use crate::version::ApiVersion;

/// How long a new service waits for a removed service to release its name.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn create(
    State(mut api): State<Api>,
    headers: HeaderMap,
    document: Document,
) -> Result<(StatusCode, Json<Value>)> {
    let mut spec = parse(&mut api, &document).await?;
    if spec.name.is_empty() {
        spec.name = format!("service-{:08x}", RandomState::new().hash_one(0) as u32);
    }
    // After a timeout, the native call explains that the name is still in use.
    let _ = tokio::time::timeout(REMOVAL_TIMEOUT, await_removal(&mut api, &spec.name)).await;
    let registry_auth = registry_auth(&headers, image(&spec))?;
    let mut warnings = pin_image(&api, &mut spec, None, registry_auth.as_ref()).await;

    let request = CreateServiceRequest { spec: Some(spec), registry_auth };
    let created = api.client.control.create_service(request).await?.into_inner();
    warnings.extend(created.warnings);
    warnings.extend(closed_ports(&mut api, created.service.as_ref()).await);
    let id = created.service.unwrap_or_default().id;
    Ok((StatusCode::CREATED, Json(json!({ "ID": id, "Warnings": null_if_empty(warnings) }))))
}

/// Describes the service's ports that a firewall closes. Errors are ignored, because the change has
/// been made.
async fn closed_ports(api: &mut Api, service: Option<&Service>) -> Vec<String> {
    let Some(service) = service.filter(|service| !service.spec().ports.is_empty()) else {
        return Vec::new();
    };
    let request = ListClosedPortsRequest { service: service.id.clone(), ..Default::default() };
    let listed = api.client.stacks.list_closed_ports(request).await;
    let ports = listed.map(|response| response.into_inner().ports).unwrap_or_default();
    ports.into_iter().map(|port| port.description).collect()
}

async fn await_removal(api: &mut Api, name: &str) {
    while find_any(api, name).await.is_ok_and(|service| service.removing) {
        tokio::time::sleep(REMOVAL_POLL_INTERVAL).await;
    }
}

pub(super) async fn update(
    State(mut api): State<Api>,
    Path(id): Path<String>,
    Extension(ApiVersion(major, minor)): Extension<ApiVersion>,
    query: Query,
    headers: HeaderMap,
    document: Document,
) -> Result<Json<Value>> {
    let service = find(&mut api, &id).await?;
    // The leader judges it. `docker stack deploy` reads all versions before its first update waits.
    let version = super::given_version(&query)?;
    let is_rollback =
        choice("rollback", &query.string("rollback"), &[("none", false), ("previous", true)])?;
    if is_rollback {
        current_version(&query, service.meta)?;
        let request = RollbackServiceRequest { service: service.id, ..Default::default() };
        let restored = api.client.control.rollback_service(request).await?.into_inner();
        let closed = closed_ports(&mut api, restored.service.as_ref()).await;
        let warnings = [restored.warnings, closed].concat();
        return Ok(Json(json!({ "Warnings": (!warnings.is_empty()).then_some(warnings) })));
    }

    let current = service.spec.unwrap_or_default();
    let new = parse(&mut api, &document).await?;
    let mut spec = merge::apply(&current, new, (major, minor), merge::is_sent_back(&document.0))?;
    let registry_auth = registry_auth(&headers, image(&spec))?;
    let mut warnings = pin_image(&api, &mut spec, Some(&current), registry_auth.as_ref()).await;
    let request =
        UpdateServiceRequest { service: service.id, version, spec: Some(spec), registry_auth };
    let updated = api.client.control.update_service(request).await.map_err(update_error)?;
    let updated = updated.into_inner();
    warnings.extend(updated.warnings);
    warnings.extend(closed_ports(&mut api, updated.service.as_ref()).await);
    Ok(Json(json!({ "Warnings": null_if_empty(warnings) })))
}

pub(super) async fn remove(State(mut api): State<Api>, Path(id): Path<String>) -> Result<()> {
    let service = find(&mut api, &id).await?.id;
    api.client.control.remove_service(RemoveServiceRequest { service }).await?;
    Ok(())
}

/// Parses a spec and resolves its networks to IDs, so that it is comparable with a stored spec.
async fn parse(api: &mut Api, document: &Document) -> Result<ServiceSpec> {
    let mut spec = service::parse(&document.0)?;
    for attached in &mut spec.task.get_or_insert_default().networks {
        let request = GetNetworkRequest { network: attached.network_id.clone() };
        let found = api.client.control.get_network(request).await?.into_inner();
        attached.network_id = found.network.unwrap_or_default().id;
    }
    Ok(spec)
}

fn image(spec: &ServiceSpec) -> &str {
    let container = spec.task.as_ref().and_then(|task| task.container.as_ref());
    container.map_or("", |container| &container.image)
}

/// Pins a new image as `ctl` does, so that other nodes can get an image that was built on this node.
/// Returns warnings.
async fn pin_image(
    api: &Api,
    spec: &mut ServiceSpec,
    current: Option<&ServiceSpec>,
    login: Option<&RegistryAuth>,
) -> Vec<String> {
    if current.map_or("", image) == image(spec) {
        return Vec::new();
    }
    spec.task.get_or_insert_default().set_image_origin(ImageOrigin::Registry);
    let warnings = Mutex::new(Vec::new());

    // Pinning adds the default tag, but Ansible compares the name with the one that it sent.
    let sent = image(spec).to_owned();
    let tagged = with_default_tag(image(spec));
    let mut current = current.cloned();
    if let Some(current) = &mut current {
        rename_pinned(current, &sent, &tagged);
    }

    let target = PinTarget { spec, current: current.as_ref().and_then(DeployedImage::of) };
    let warn = |event: shoal_deploy::Event| warnings.lock().push(event.to_string());
    let credentials = |_: &str| login.cloned();
    pin(&api.client, vec![target], ResolvePolicy::Always, true, &credentials, &warn).await;
    rename_pinned(spec, &tagged, &sent);
    warnings.into_inner()
}

/// Changes the image `FROM@DIGEST` to `TO@DIGEST`.
fn rename_pinned(spec: &mut ServiceSpec, from: &str, to: &str) {
    let container = spec.task.get_or_insert_default().container.get_or_insert_default();
    if let Some((_, digest)) = container.image.split_once('@').filter(|(name, _)| *name == from) {
        container.image = format!("{to}@{digest}");
    }
}

//! Reports the disk space that images, containers, volumes and the build cache use.

use std::time::SystemTime;

use axum::extract::State;
use serde_json::{Value, json};
use shoal_docker::api_json;
use shoal_docker::text::rfc3339;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1;

use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Query;
use crate::response::Json;

/// The values of the `type` parameter, and the fields that they select.
const TYPES: [(&str, &str); 4] = [
    ("image", "Images"),
    ("container", "Containers"),
    ("volume", "Volumes"),
    ("build-cache", "BuildCache"),
];

pub(super) async fn disk_usage(State(mut api): State<Api>, query: Query) -> Result<Json<Value>> {
    let types = query.all("type");
    if let Some(unknown) = types.iter().find(|name| TYPES.iter().all(|(known, _)| known != name)) {
        return Err(ApiError::bad_request(format!("unknown object type: {unknown}")));
    }

    let usage = api.client.containers.disk_usage(v1::DiskUsageRequest {}).await?.into_inner();
    let now = timestamp(SystemTime::now());
    let images = usage
        .images
        .iter()
        .filter_map(|usage| Some(api_json::image_summary(usage.image.as_ref()?, Some(usage))));
    let containers =
        usage.containers.iter().map(|container| api_json::container_summary(container, &now));
    let mut document = json!({
        "LayersSize": usage.image_total.unwrap_or_default().size_bytes,
        "Images": images.collect::<Value>(),
        "Containers": containers.collect::<Value>(),
        "Volumes": usage.volumes.iter().map(volume).collect::<Value>(),
        "BuildCache": usage.build_cache.iter().map(cache_entry).collect::<Value>(),
    });

    for (name, field) in TYPES {
        if !types.is_empty() && types.iter().all(|wanted| wanted != name) {
            document[field] = Value::Null;
        }
    }
    Ok(Json(document))
}

fn volume(volume: &v1::Volume) -> Value {
    let mut document = api_json::volume(volume);
    document["UsageData"] = json!({ "Size": volume.size, "RefCount": volume.used_by.len() });
    document
}

fn cache_entry(entry: &v1::BuildCacheEntry) -> Value {
    let kind = match entry.kind.as_str() {
        "mount" => "exec.cachemount",
        "source" => "source.local",
        _ => "regular",
    };
    json!({
        "ID": entry.id,
        "Type": kind,
        "Description": entry.description,
        "InUse": entry.in_use,
        // Clients leave shared entries out of the total, because they count toward images.
        "Shared": entry.in_use,
        "Size": entry.size_bytes,
        "CreatedAt": rfc3339(&entry.created_at.unwrap_or_default()),
        "LastUsedAt": entry.used_at.as_ref().map(rfc3339),
        "UsageCount": entry.uses,
    })
}

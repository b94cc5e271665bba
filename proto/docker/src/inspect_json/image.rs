//! Converts an image to Docker's inspect JSON.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use shoal_proto::v1::InspectImageResponse;

use super::container::healthcheck;
use crate::{Value, object};

/// Converts an image to Docker's `types.ImageInspect`, adding `ManifestDigest`.
pub fn image(found: &InspectImageResponse) -> Value {
    let image = found.image.clone().unwrap_or_default();
    let whole: Json = serde_json::from_str(&found.config).unwrap_or_default();
    let text = |name: &str| whole[name].as_str().unwrap_or_default().to_owned();
    let last = whole["history"].as_array().and_then(|history| history.last());
    let comment = last.and_then(|step| step["comment"].as_str()).unwrap_or_default();
    let layers: Vec<String> = found.layers.iter().map(|layer| layer.diff_id.clone()).collect();
    object! {
        "Id": &image.id,
        "RepoTags": image.tags,
        "RepoDigests": image.digests,
        "ManifestDigest": &found.manifest_digest,
        "Comment": comment,
        "Created": text("created"),
        "Author": text("author"),
        "Config": config(&whole["config"]),
        "Architecture": text("architecture"),
        "Variant": Value::from(text("variant")).or_omitted(),
        "Os": text("os"),
        "Size": image.size,
        "RootFS": object! { "Type": "layers", "Layers": layers },
    }
}

/// Builds the image's default container configuration. Docker includes fields that the OCI config
/// omits when unset.
fn config(own: &Json) -> Value {
    let text = |name: &str| own[name].as_str().unwrap_or_default().to_owned();
    let list = |name: &str| -> Value {
        let values = own[name].as_array().into_iter().flatten();
        Value::list_or_null(values.filter_map(Json::as_str).collect::<Vec<_>>())
    };
    let keys = |name: &str| -> BTreeMap<String, Value> {
        let keys = own[name].as_object().into_iter().flat_map(|map| map.keys().cloned());
        keys.map(|key| (key, Value::Struct(Vec::new()))).collect()
    };
    let labels: BTreeMap<String, Value> = own["Labels"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, value)| (name.clone(), value.as_str().unwrap_or_default().into()))
        .collect();
    object! {
        "User": text("User"),
        "ExposedPorts": Value::map_or_null(keys("ExposedPorts")).or_omitted(),
        "Env": list("Env"),
        "Cmd": list("Cmd"),
        "Healthcheck": healthcheck(None, &own["Healthcheck"]),
        "Volumes": Value::map_or_null(keys("Volumes")),
        "WorkingDir": text("WorkingDir"),
        "Entrypoint": list("Entrypoint"),
        "OnBuild": list("OnBuild"),
        "Labels": Value::map_or_null(labels),
        "StopSignal": Value::from(text("StopSignal")).or_omitted(),
    }
}

//! Converts an image to Docker's inspect JSON.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use shoal_proto::v1::{ImageSummary, ImageUsage, InspectImageResponse};

use crate::mapping::healthcheck;
use crate::{Value, object};

/// Converts an image to Docker's `types.ImageInspect`, adding `ManifestDigest`.
pub fn image(found: &InspectImageResponse) -> Value {
    let image = found.image.clone().unwrap_or_default();
    let whole: Json = serde_json::from_str(&found.config).unwrap_or_default();
    let text_or = |name: &str, default: &str| whole[name].as_str().unwrap_or(default).to_owned();
    let text = |name: &str| text_or(name, "");
    // The config is redacted for viewers.
    let platform = image.platform.unwrap_or_default();
    let last = whole["history"].as_array().and_then(|history| history.last());
    let comment = last.and_then(|step| step["comment"].as_str()).unwrap_or_default();
    let layers: Vec<String> = found.layers.iter().map(|layer| layer.diff_id.clone()).collect();
    object! {
        "Id": &image.id,
        "RepoTags": image.tags,
        "RepoDigests": image.digests,
        "ManifestDigest": &found.manifest_digest,
        "Parent": "",
        "Comment": comment,
        "Created": text("created"),
        "DockerVersion": "",
        "Author": text("author"),
        "Config": config(&whole["config"]),
        "Architecture": text_or("architecture", &platform.architecture),
        "Variant": Value::from(text("variant")).or_omitted(),
        "Os": text_or("os", &platform.os),
        "Size": image.size,
        "VirtualSize": image.size,
        "GraphDriver": object! { "Name": "overlay2", "Data": Value::NIL },
        "RootFS": object! { "Type": "layers", "Layers": layers },
        "Metadata": object! { "LastTagTime": super::time(None) },
    }
}

/// Converts an image to an entry of Docker's image list. Without `usage`, the shared size is -1.
pub fn image_summary(image: &ImageSummary, usage: Option<&ImageUsage>) -> Value {
    object! {
        "Id": &image.id,
        "ParentId": "",
        "RepoTags": image.tags.clone(),
        "RepoDigests": image.digests.clone(),
        "Created": image.created.map_or(0, |at| at.seconds),
        "Size": image.size,
        "VirtualSize": image.size,
        "SharedSize": usage.map_or(Value::Int(-1), |usage| usage.shared_bytes.into()),
        "Labels": image.labels.clone(),
        "Containers": usage.map_or(image.containers, |usage| usage.containers),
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
        "Healthcheck": healthcheck::show_with_image(None, &own["Healthcheck"]),
        "Volumes": Value::map_or_null(keys("Volumes")),
        "WorkingDir": text("WorkingDir"),
        "Entrypoint": list("Entrypoint"),
        "OnBuild": list("OnBuild"),
        "Labels": Value::map_or_null(labels),
        "StopSignal": Value::from(text("StopSignal")).or_omitted(),
        "Shell": list("Shell").or_omitted(),
    }
}

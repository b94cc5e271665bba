//! Implements `--filter ancestor=IMAGE`, which matches containers of an image or its descendants.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;
use shoal_proto::v1::ContainerSummary;

use super::Filter;
use super::container::Built;

/// Determines which of the containers' images derive from each `ancestor` filter's image.
/// `image_config` returns the configuration of an image as JSON, if the node has the image.
pub async fn find_descendants<F: Future<Output = Option<String>>>(
    filters: &[Filter],
    containers: &[ContainerSummary],
    image_config: impl Fn(String) -> F,
) -> Built {
    let parse = |config: String| serde_json::from_str::<Json>(&config).ok();
    let bases: BTreeSet<&String> = filters
        .iter()
        .filter(|filter| filter.key == "ancestor")
        .map(|filter| &filter.value)
        .collect();
    let mut built = Built::new();
    if bases.is_empty() {
        return built;
    }

    let ids: BTreeSet<&String> = containers.iter().map(|container| &container.image_id).collect();
    let mut images = BTreeMap::new();
    for id in ids {
        images.insert(id.clone(), image_config(id.clone()).await.and_then(parse));
    }

    for name in bases {
        // An image that is not on the node can still match a container by name.
        let Some(base) = image_config(name.clone()).await.and_then(parse) else { continue };
        let derived = images
            .iter()
            .filter(|(_, image)| image.as_ref().is_some_and(|image| is_built_on(image, &base)));
        built.insert(name.clone(), derived.map(|(id, _)| id.clone()).collect());
    }
    built
}

/// Returns whether the layers and history of `base` are a prefix of those of `image`. History
/// matters because metadata-only steps add no layer.
fn is_built_on(image: &Json, base: &Json) -> bool {
    let list = |value: &Json| value.as_array().cloned().unwrap_or_default();
    let (layers, history) = (list(&base["rootfs"]["diff_ids"]), list(&base["history"]));
    !layers.is_empty()
        && list(&image["rootfs"]["diff_ids"]).starts_with(&layers)
        && list(&image["history"]).starts_with(&history)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn descendant_starts_with_base_layers_and_history() {
        let image = |layers: &[&str], steps: &[&str]| json!({"rootfs": {"diff_ids": layers}, "history": steps});
        let base = image(&["a"], &["ADD"]);
        let settings = image(&["a"], &["ADD", "ENV"]);
        let app = image(&["a", "b"], &["ADD", "ENV", "COPY"]);
        assert!(is_built_on(&app, &base) && is_built_on(&app, &settings));
        assert!(is_built_on(&settings, &base) && is_built_on(&base, &base));
        assert!(!is_built_on(&base, &settings) && !is_built_on(&base, &app));
        assert!(!is_built_on(&app, &image(&[], &[])), "an empty image has no descendants");
    }
}

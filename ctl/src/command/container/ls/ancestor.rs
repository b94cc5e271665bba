//! `--filter ancestor=IMAGE`: containers of that image, and of those that are built on it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;
use shoal_docker::filter::Filter;
use shoal_docker::filter::container::Built;
use shoal_proto::v1::{ContainerSummary, InspectImageRequest};

use crate::client::Client;

/// Looks at the images of the containers, where a filter asks for it.
pub(super) async fn built_on(
    client: &mut Client,
    filters: &[Filter],
    containers: &[ContainerSummary],
) -> Built {
    let bases: BTreeSet<&String> =
        filters.iter().filter(|one| one.key == "ancestor").map(|one| &one.value).collect();
    let mut built = Built::new();
    if bases.is_empty() {
        return built;
    }
    let ids: BTreeSet<&String> = containers.iter().map(|one| &one.image_id).collect();
    let mut images = BTreeMap::new();
    for id in ids {
        images.insert(id.clone(), made_of(client, id).await);
    }
    for name in bases {
        // What is not here may still be a container's image, by its name.
        let Some(base) = made_of(client, name).await else { continue };
        let on_it = images
            .iter()
            .filter(|(_, image)| image.as_ref().is_some_and(|image| is_built_on(image, &base)));
        built.insert(name.clone(), on_it.map(|(id, _)| id.clone()).collect());
    }
    built
}

/// None when the node does not have it.
async fn made_of(client: &mut Client, image: &str) -> Option<Json> {
    let request = InspectImageRequest { image: image.to_owned() };
    let found = client.images.inspect_image(request).await.ok()?.into_inner();
    serde_json::from_str(&found.config).ok()
}

/// Whether its layers and its history begin with those of the other. Steps that change settings alone have no
/// layer.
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
    fn an_image_begins_as_the_one_that_it_is_built_on() {
        let image = |layers: &[&str], steps: &[&str]| json!({"rootfs": {"diff_ids": layers}, "history": steps});
        let base = image(&["a"], &["ADD"]);
        let settings = image(&["a"], &["ADD", "ENV"]);
        let app = image(&["a", "b"], &["ADD", "ENV", "COPY"]);
        assert!(is_built_on(&app, &base) && is_built_on(&app, &settings));
        assert!(is_built_on(&settings, &base) && is_built_on(&base, &base));
        assert!(!is_built_on(&base, &settings) && !is_built_on(&base, &app));
        assert!(!is_built_on(&app, &image(&[], &[])), "nothing is built on what is empty");
    }
}

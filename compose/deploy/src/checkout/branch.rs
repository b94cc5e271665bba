//! Adapts the builds of a commit to the preview of its branch.

use std::collections::BTreeMap;

use shoal_compose::Stack;
use shoal_proto::spec::image_name;

use super::context;
use super::tree::Tree;
use crate::build::referenced_images;

/// Names the images that `stack` builds after the stack. The names in its files are those of production,
/// which a preview may not assign, and so are the external caches.
pub(super) fn rename_builds(tree: &Tree, stack: &mut Stack) {
    keep_base_images(tree, stack);

    let mut renamed = BTreeMap::<String, String>::new();
    for build in &mut stack.builds {
        let Some(old) = build.spec.tags.first() else { continue };
        let own = || format!("{}-{}:latest", stack.spec.name, build.name.to_ascii_lowercase());
        build.spec.tags = vec![renamed.entry(old.clone()).or_insert_with(own).clone()];
        build.spec.cache_from.clear();
        build.spec.cache_to.clear();
        build.only_missing = false;
    }

    for spec in stack.spec.services.iter_mut().flat_map(|service| &mut service.spec) {
        let container = spec.task.get_or_insert_default().container.get_or_insert_default();
        if let Some(own) = renamed.get(&image_name::with_default_tag(&container.image)) {
            container.image.clone_from(own);
        }
    }
}

/// Makes the builds that refer to another service's image by name refer to that service. After the
/// renaming, the name would stand for production's image, or for another one in a registry.
fn keep_base_images(tree: &Tree, stack: &mut Stack) {
    let mut producers = BTreeMap::new();
    for build in &stack.builds {
        producers.extend(build.spec.tags.iter().map(|tag| (tag.clone(), build.name.clone())));
    }

    for build in &mut stack.builds {
        // The build reports why it cannot be opened.
        let job = context::open_job(tree, build);
        let mut images: BTreeMap<String, String> =
            job.iter().flat_map(referenced_images).map(|name| (name.clone(), name)).collect();
        for (name, context) in &build.additional_contexts {
            match context.strip_prefix("docker-image://") {
                Some(image) => images.insert(name.clone(), image.to_owned()),
                None => images.remove(name),
            };
        }

        for (name, image) in images {
            let tag = image_name::with_default_tag(&image);
            if let Some(service) = producers.get(&tag).filter(|_| !build.spec.tags.contains(&tag)) {
                build.additional_contexts.insert(name, format!("service:{service}"));
            }
        }
    }
    tree.reset_limits();
}

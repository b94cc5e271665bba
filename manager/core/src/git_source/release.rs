//! Records what a source has deployed successfully, for the sources that follow it.
//!
//! Only a finished sync counts. `status.deployed` would not do, because a rollback rewrites it.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::{GitRelease, ImageOrigin, ServiceVerdict, StackSpec};

use crate::ingress;
use crate::store::{GitSource, Stack, Store};

/// Records the result of the latest sync, whose rollout of `stack` has succeeded.
pub(super) fn record(store: &Store, stack: &Stack, source: &mut GitSource) {
    // Nothing that a preview builds is offered to another stack.
    if let Some(preview) = &mut source.status.preview {
        let routes = store.stack_services(stack.id).flat_map(|service| service.routes());
        let main = routes.filter(|route| route.host == preview.host);
        let main = main.min_by_key(|route| route.path.len());
        preview.url = main.map(|route| route.url(&ingress::settings(store))).unwrap_or_default();
        return;
    }

    let Some(sync) = &source.status.sync else { return };
    let found = store.stack_revisions(stack.id).find(|kept| kept.id.number == sync.revision);
    source.environment.tested = found.map(|revision| GitRelease {
        stack: source.status.stack.clone(),
        builds: revision.source.iter().flat_map(|stored| stored.builds.clone()).collect(),
        pulled: pulled_digests(&revision.snapshot),
        warnings: sync.verdicts.iter().filter_map(describe_verdict).collect(),
        revision: sync.revision,
        already_failing: sync.already_failing.clone(),
        ..GitRelease::default()
    });
    keep(source);
}

/// Assigns the recorded images to the commit of the latest sync, which has the same inputs.
pub(super) fn keep(source: &mut GitSource) {
    // A follower's commit comes from the branch of the stack that it follows.
    let reference = match &source.environment.promoted {
        Some(promoted) => promoted.reference.clone(),
        None => source.spec.reference.clone(),
    };
    if let Some(tested) = &mut source.environment.tested {
        tested.commit.clone_from(&source.status.deployed);
        tested.url.clone_from(&source.spec.url);
        tested.reference = reference;
    }
}

/// Returns the digests of the images from registries. A tag that an update policy follows is left out,
/// because each stack updates it by itself.
fn pulled_digests(stack: &StackSpec) -> BTreeMap<String, String> {
    let mut digests = BTreeMap::new();
    let mut followed = BTreeSet::new();
    for spec in stack.services.iter().flat_map(|service| &service.spec) {
        let Some((name, digest)) = spec.task().container().image.split_once('@') else { continue };
        if spec.image_update.is_some() {
            followed.insert(name);
        } else if spec.task().image_origin() == ImageOrigin::Registry {
            digests.insert(name.to_owned(), digest.to_owned());
        }
    }

    digests.retain(|name, _| !followed.contains(name.as_str()));
    digests
}

fn describe_verdict(found: &ServiceVerdict) -> Option<String> {
    let rates = found.verdict?.rates();
    Some(format!("service {} answered with errors during its rollout ({rates})", found.service))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{declared, stack_spec};

    #[test]
    fn only_registry_tags_without_an_update_policy_are_promoted() {
        let mut stack = stack_spec("staging", &["db", "web", "job", "built"]);
        for (name, image, origin) in [
            ("db", "pg:15@db", ImageOrigin::Registry),
            ("web", "app:1@new", ImageOrigin::Registry),
            ("job", "app:1@old", ImageOrigin::Registry),
            ("built", "own:1@own", ImageOrigin::Local),
        ] {
            let task = declared(&mut stack, name).task.get_or_insert_default();
            task.set_image_origin(origin);
            image.clone_into(&mut task.container.get_or_insert_default().image);
        }
        declared(&mut stack, "web").image_update = Some(Default::default());

        assert_eq!(pulled_digests(&stack), [("pg:15".to_owned(), "db".to_owned())].into());
    }
}

//! Records what a source has deployed successfully, for the sources that follow it.
//!
//! Only a finished sync counts. `status.deployed` would not do, because a rollback rewrites it.

use shoal_proto::v1::{GitRelease, ImageOrigin, ServiceVerdict};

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
    source.environment.tested = found.map(|revision| {
        let specs = revision.snapshot.services.iter().flat_map(|service| &service.spec);
        // A service with an update policy follows its tag in each stack by itself.
        let pulled = specs
            .filter(|spec| spec.image_update.is_none())
            .filter(|spec| spec.task().image_origin() == ImageOrigin::Registry)
            .filter_map(|spec| spec.task().container().image.split_once('@'))
            .map(|(name, digest)| (name.to_owned(), digest.to_owned()));

        GitRelease {
            stack: source.status.stack.clone(),
            builds: revision.source.iter().flat_map(|stored| stored.builds.clone()).collect(),
            pulled: pulled.collect(),
            warnings: sync.verdicts.iter().filter_map(describe_verdict).collect(),
            revision: sync.revision,
            already_failing: sync.already_failing.clone(),
            ..GitRelease::default()
        }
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

fn describe_verdict(found: &ServiceVerdict) -> Option<String> {
    let rates = found.verdict?.rates();
    Some(format!("service {} answered with errors during its rollout ({rates})", found.service))
}

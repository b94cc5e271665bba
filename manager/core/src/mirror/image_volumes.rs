//! Keeps a failover from discarding the anonymous volumes that an image creates.
//!
//! If a mirror is not mounted at exactly the path of the image's `VOLUME`, the database is outside
//! the mirror, and would start empty on the standby. An anonymous volume that the spec lists is
//! the operator's choice.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::v1::MountType;

use crate::store::{Store, Task, Volume};
use crate::volume::{group, mounts};

/// Returns why the users of `volumes` must not leave their node without a command.
pub(super) fn refusal(store: &Store, volumes: &[Arc<Volume>]) -> Option<String> {
    let mut users = group::services(store, volumes).filter(|service| !service.is_job());
    let service = users.find(|service| {
        let mut started = Vec::from_iter(group::tasks(store, service, volumes));
        // A task gets its lineage together with its storage.
        started.retain(|task| task.status.lineage != 0);
        started.sort_by_key(|task| task.order());
        let newest: BTreeMap<_, _> = started.into_iter().map(|task| (task.slot, task)).collect();
        newest.into_values().any(|task| has_unlisted_volume(task))
    })?;
    Some(format!(
        "the image of service {} has a VOLUME that is not mirrored, and would be empty after a \
         failover; find its path with \"ctl image inspect\", save its data and mount a mirrored \
         volume there, or list only the path under the service's volumes if its data may be lost",
        service.spec.name
    ))
}

fn has_unlisted_volume(task: &Task) -> bool {
    let listed = mounts::of_task(&task.spec)
        .filter(|mount| mount.r#type() == MountType::Volume && mount.source.is_empty());
    task.status.anonymous_volumes.len() > listed.count()
}

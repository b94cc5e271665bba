//! Warns about deploys that leave data with less protection than the user may expect.

use shoal_proto::v1::{BackupPolicy, StackSpec, StackVolume};
use shoal_proto::volume::describe;

use super::cluster_policy;
use crate::store::Store;

pub(super) const NO_LOAD: &str = "a restore of the stack or the cluster cannot load \
    its dumps; add \"load\" beside \"dump\"";

/// Returns a warning for each backup policy that `new` removes, weakens or cannot put into effect.
pub(crate) fn deploy_warnings(store: &Store, new: &StackSpec) -> Vec<String> {
    if new.clone_origin.is_some() {
        return Vec::new();
    }

    let has_default = cluster_policy(store).is_some();
    let old = store.stack_by_name(&new.name).map_or(&[][..], |old| &old.spec.volumes);
    let mut warnings: Vec<_> =
        old.iter().filter_map(|old| removal(old, new, has_default)).collect();

    let needs_default = |policy: &BackupPolicy| !policy.disabled && policy.repository.is_none();
    for volume in
        new.volumes.iter().filter(|volume| !has_default && volume.backup.iter().any(needs_default))
    {
        warnings.push(format!(
            "{} is not backed up: its x-shoal-backup has no repository, and the cluster has no \
             policy; run \"ctl backup policy set\"",
            describe(&volume.name)
        ));
    }

    let unloadable = new.volumes.iter().filter(|volume| volume.backup.iter().any(lacks_load));
    warnings.extend(unloadable.map(|volume| format!("{}: {NO_LOAD}", describe(&volume.name))));
    warnings
}

pub(super) fn lacks_load(policy: &BackupPolicy) -> bool {
    !policy.disabled && policy.dump.is_some() && policy.load.is_none()
}

fn removal(old: &StackVolume, new: &StackSpec, has_default: bool) -> Option<String> {
    let subject = describe(&old.name);
    let same = new.volumes.iter().filter(|volume| volume.name == old.name);
    let now = same.clone().find_map(|volume| volume.backup.as_ref());
    let is_plain = |volume: &StackVolume| volume.options.iter().all(|own| own.options.is_empty());
    let (part, has_fallback) = match (&old.backup, now) {
        (Some(before), _) if before.disabled => return None,
        (before, Some(now)) if now.disabled && (has_default || before.is_some()) => {
            return Some(format!("this deploy stops the backups of {subject}"));
        }
        (Some(_), None) => ("policy", has_default && same.clone().any(is_plain)),
        (Some(before), Some(now)) if now.schedule.is_empty() && !before.schedule.is_empty() => {
            ("schedule", has_default)
        }
        _ => return None,
    };

    let effect = match has_fallback {
        true => ", so the cluster's applies",
        false if has_default && old.is_path() => {
            ", so its backups stop unless it is a project path"
        }
        false => ", so its backups stop; restore x-shoal-backup to resume them",
    };
    Some(format!("this deploy removes the backup {part} of {subject}{effect}"))
}

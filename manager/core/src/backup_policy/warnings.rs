//! Warns about deploys that leave data with less protection than the user may expect.

use shoal_proto::v1::{BackupPolicy, RemedyKind, StackSpec};
use shoal_proto::volume::describe;
use shoal_proto::{Advice, advice};

use super::cluster_policy;
use crate::store::Store;

pub(super) const NO_LOAD: &str = "a restore of the stack or the cluster cannot load \
    its dumps; add \"load\" beside \"dump\"";

/// Returns a warning for each backup policy that `new` cannot put into full effect.
pub(crate) fn deploy_warnings(store: &Store, new: &StackSpec) -> Vec<Advice> {
    if new.clone_origin.is_some() {
        return Vec::new();
    }

    let has_default = cluster_policy(store).is_some();
    let mut warnings = Vec::new();

    let needs_default = |policy: &BackupPolicy| !policy.disabled && policy.repository.is_none();
    for volume in
        new.volumes.iter().filter(|volume| !has_default && volume.backup.iter().any(needs_default))
    {
        let volume = describe(&volume.name);
        warnings.push(advice!(
            "{volume} is not backed up: its x-shoal-backup has no repository, and the cluster has no \
             policy; run \"{set}\"",
            set = RemedyKind::SetBackupPolicy.of("")
        ));
    }

    let unloadable = new.volumes.iter().filter(|volume| volume.backup.iter().any(lacks_load));
    let unloadable = unloadable.map(|volume| format!("{}: {NO_LOAD}", describe(&volume.name)));
    warnings.extend(unloadable.map(Advice::from));
    warnings
}

pub(super) fn lacks_load(policy: &BackupPolicy) -> bool {
    !policy.disabled && policy.dump.is_some() && policy.load.is_none()
}

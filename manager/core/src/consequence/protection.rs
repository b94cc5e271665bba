//! Finds the volumes that lose their mirror or their backup policy.

#[cfg(test)]
mod tests;

use shoal_proto::v1::VolumeOperationKind;

use super::{Kind, Review};
use crate::backup_policy;
use crate::store::{Key, Stack, Volume};
use crate::volume::{describe, mounts};

pub(super) fn detect(review: &mut Review<'_>) {
    let Review { before, after, written, .. } = *review;
    for key in written {
        if let Key::Volume(id) = key
            && let Some((old, new)) = before.volume(*id).zip(after.volume(*id))
            && loses_mirror(old, new)
        {
            let name = &new.name;
            review.add(Kind::MirrorRemoval, name, &format!("removes the mirror of volume {name}"));
        }
    }

    if review.wants(Kind::BackupRemoval) {
        for (old, new) in review.stacks() {
            review.backups(old, new);
        }
    }
}

fn loses_mirror(old: &Volume, new: &Volume) -> bool {
    let is_converting = |volume: &Volume| {
        let operation = volume.running_operation();
        operation.is_some_and(|operation| operation.kind() == VolumeOperationKind::Convert)
    };
    let has_unwanted_mirror = new.mirror.is_some() && new.mirror_bytes == 0;
    let loses_declaration = old.mirror_bytes > 0 && !old.is_unwritten();
    let starts_conversion = is_converting(new) && !is_converting(old);
    has_unwanted_mirror && (loses_declaration || starts_conversion)
}

impl Review<'_> {
    fn backups(&mut self, old: &Stack, new: &Stack) {
        let before = self.before;
        let after = self.after;

        let mut ended = Vec::new();
        for volume in &old.spec.volumes {
            let Some(was) = volume.backup.as_ref().filter(|policy| !policy.disabled) else {
                continue;
            };
            let kept = new.spec.volumes.iter().find(|other| other.name == volume.name);
            let is_kept = kept.and_then(|kept| kept.backup.as_ref()).is_some_and(|now| {
                !now.disabled && (was.schedule.is_empty() || !now.schedule.is_empty())
            });
            ended.extend((!is_kept).then_some(&volume.name));
        }

        // A mount or a volume can also opt out of the cluster's policy.
        for service in after.stack_services(new.id).filter(|service| !service.removing) {
            let name = before.service(service.id).map_or(&service.spec.name, |old| &old.spec.name);
            for volume in before
                .service_volumes(name)
                .filter(|volume| backup_policy::has_policy(before, volume))
            {
                let mut used = mounts::of_service(service)
                    .filter(|mount| backup_policy::is_data_of(volume, mount));
                if used.any(|mount| {
                    mount.disposable || backup_policy::effective(after, volume, None).is_err()
                }) {
                    ended.push(&volume.source);
                }
            }
        }

        for name in ended {
            let description = format!("removes the backup policy of {}", describe(name));
            self.add(Kind::BackupRemoval, name, &description);
        }
    }
}

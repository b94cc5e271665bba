//! Decides whether the backups protect a piece of data. The coverage, the runs and the restores all
//! use these rules, so that `complete` means the same everywhere.

use std::collections::BTreeMap;

use shoal_proto::spec::pinning::{is_system_path, is_system_storage};
use shoal_proto::spec::volume::Kind;
use shoal_proto::v1::{BackupOmission, Mount, MountType};
use shoal_proto::volume::{describe, is_project_version};

use super::warnings::{NO_LOAD, lacks_load};
use super::{Exclusion, PolicyError, declared, effective, is_in_use, storage};
use crate::store::{Service, Store, Task, Volume};
use crate::volume::mounts;

pub(super) const UNUSED: &str = "no service mounts it";

/// The effect of the scheduled backups on a piece of data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Protection {
    /// The data has a schedule and a snapshot.
    Covered,
    /// The data has a schedule, but no snapshot yet.
    Pending,
    /// There is nothing to protect.
    Ignored,
    /// The user has chosen to leave the data unprotected.
    Waived(String),
    /// The data is not protected, for another reason that leaves a backup complete.
    Gap(String),
    /// A service's data is left out, although the user has not asked for that.
    Omitted(String),
}

impl Protection {
    /// Returns why the data is not protected.
    pub(super) fn into_reason(self) -> Option<String> {
        match self {
            Self::Waived(reason) | Self::Gap(reason) | Self::Omitted(reason) => Some(reason),
            Self::Covered | Self::Pending | Self::Ignored => None,
        }
    }
}

/// Returns the data that makes a backup of `stack`, or of the cluster if it is empty, incomplete
/// even if every volume's backup succeeds.
pub(crate) fn omissions(store: &Store, stack: &str) -> Vec<BackupOmission> {
    let mut found = BTreeMap::new();
    for service in services(store, stack) {
        let name = &service.spec.name;
        let owner = service.stack.and_then(|id| store.stack(id));
        let owner = owner.map_or("", |owner| owner.spec.name.as_str());

        let records = store.service_volumes(name).filter(|volume| {
            storage::has_copy(store, volume) && volume.services().any(|user| user == name)
        });
        let of_records = records.map(|volume| (volume.to_string(), of_record(store, volume)));
        for (subject, protection) in of_records.chain(of_mounts(store, service)) {
            if let Protection::Omitted(reason) = protection {
                found.insert((owner, subject), reason);
            }
        }
    }

    // A backup of the cluster is not expected to have a clone's data, but one of the clone is.
    if let Some(clone) = store.stack_by_name(stack).filter(|own| own.spec.clone_origin.is_some()) {
        let reason = format!("{}; run \"ctl stack promote {stack}\"", Exclusion::InClone);
        for service in store.stack_services(clone.id) {
            let records = store.service_volumes(&service.spec.name);
            for volume in records.filter(|volume| volume.holds_data() && is_in_use(store, volume)) {
                found.insert((stack, volume.to_string()), reason.clone());
            }
        }
    }

    let omission = |((stack, subject), reason): ((&str, String), String)| BackupOmission {
        stack: stack.to_owned(),
        subject,
        reason,
    };
    found.into_iter().map(omission).collect()
}

/// Returns the data that the services of `stack`, or of all stacks but clones if it is empty, keep
/// outside every backup and without a volume record. Maps each subject to its reason.
pub(crate) fn unrecorded_data(store: &Store, stack: &str) -> BTreeMap<String, String> {
    let all = services(store, stack).into_iter().flat_map(|service| of_mounts(store, service));
    all.filter_map(|(subject, protection)| Some((subject, protection.into_reason()?))).collect()
}

/// Returns the services of `stack`, or those outside clones if it is empty.
pub(super) fn services<'a>(store: &'a Store, stack: &str) -> Vec<&'a Service> {
    let services: Vec<_> = match store.stack_by_name(stack) {
        Some(stack) => store.stack_services(stack.id).collect(),
        None if stack.is_empty() => {
            store.services().filter(|service| !storage::is_in_clone(store, service)).collect()
        }
        None => Vec::new(),
    };
    services.into_iter().map(|service| &**service).filter(|service| !service.removing).collect()
}

/// Classifies a volume that has a copy.
pub(super) fn of_record(store: &Store, volume: &Volume) -> Protection {
    // An unwritten named volume is still listed, because its service is about to write to it.
    let is_empty_anonymous = volume.is_anonymous() && !volume.holds_data();
    if is_empty_anonymous || volume.only_remembers_images() {
        return Protection::Ignored;
    }
    if !is_in_use(store, volume) {
        let is_upload =
            store.stacks().any(|stack| is_project_version(&stack.spec.name, &volume.name));
        return if volume.is_path() || is_upload {
            Protection::Ignored
        } else if volume.backup.restored && volume.users.is_empty() {
            Protection::Waived("it is a copy of a snapshot, and no service mounts it".to_owned())
        } else {
            Protection::Gap(UNUSED.to_owned())
        };
    }

    match effective(store, volume, None) {
        Err(PolicyError::Excluded { reason, .. }) => match reason {
            Exclusion::InClone => of_clone_record(store, volume),
            Exclusion::OptedOut => Protection::Waived(reason.to_string()),
            _ if !storage::is_writable(store, volume) => Protection::Ignored,
            _ => Protection::Omitted(reason.to_string()),
        },
        Err(PolicyError::Missing(_)) => Protection::Gap("it has no backup policy".to_owned()),
        Err(error) => Protection::Omitted(error.to_string()),
        Ok(_) if storage::is_too_large(store, volume) => {
            Protection::Omitted(Exclusion::TooLarge.to_string())
        }
        Ok(policy) if policy.schedule.is_empty() => {
            Protection::Gap("its x-shoal-backup has no schedule".to_owned())
        }
        Ok(policy) if lacks_load(&policy) => Protection::Gap(NO_LOAD.to_owned()),
        Ok(_) if volume.backup.succeeded_at.is_none() => Protection::Pending,
        Ok(_) => Protection::Covered,
    }
}

/// Reports the data of a clone that has outlived its original, because it is the only copy.
fn of_clone_record(store: &Store, volume: &Volume) -> Protection {
    let stacks = storage::users(store, volume).filter_map(|service| store.stack(service.stack?));
    for stack in stacks {
        let origin = stack.spec.clone_origin.as_ref().filter(|origin| origin.preview.is_none());
        let Some(origin) = origin else { continue };
        if store.stack_by_name(&origin.stack).is_none_or(|original| original.removing) {
            return Protection::Gap(format!(
                "it belongs to a clone of the removed stack {}; run \"ctl stack promote {}\"",
                origin.stack, stack.spec.name
            ));
        }
    }
    Protection::Ignored
}

/// Classifies the data of `service` that has no record and is not disposable, by subject.
fn of_mounts(store: &Store, service: &Service) -> Vec<(String, Protection)> {
    let kept = mounts::of_service(service).filter(|mount| !mount.disposable);
    let named = kept.map(|mount| (describe(&mount.source), of_mount(store, service, mount)));
    named.chain(unrecorded_anonymous_volumes(store, service)).collect()
}

/// Classifies a mount, unless its data has a record.
pub(super) fn of_mount(store: &Store, service: &Service, mount: &Mount) -> Protection {
    let is_path = mount.r#type() == MountType::Bind;
    let is_system = is_path && is_system_path(&mount.source);
    let can_hold_data = match mount.r#type() {
        MountType::Bind => !is_system || is_system_storage(&mount.source),
        MountType::Volume => !mount.source.is_empty() && storage::kind(mount) != Kind::Memory,
        MountType::Tmpfs | MountType::Image => false,
    };
    let has_record = || {
        store.service_volumes(&service.spec.name).any(|volume| {
            storage::is_mount_of(mount, volume)
                && volume.services().any(|name| name == service.spec.name)
        })
    };
    if !can_hold_data || mount.read_only || has_record() {
        return Protection::Ignored;
    }

    let own = declared(store, &mount.source).map(|(_, own)| own);
    if mount.disposable {
        return Protection::Waived("it has x-shoal-disposable".to_owned());
    }
    if own.is_some_and(|own| own.disabled) {
        return Protection::Waived(Exclusion::OptedOut.to_string());
    }
    if mounts::source(service, mount, mounts::FIRST_SLOT).is_none() {
        let reason = "its name depends on the node or the task; give it a fixed name, or add \
                      \"x-shoal-backup: false\"";
        return Protection::Omitted(reason.to_owned());
    }

    let has_network_copy =
        || store.copies(&mount.source).any(|(_, copy)| copy.portable && copy.external_storage);
    let exclusion = if is_system {
        Exclusion::SystemPath
    } else if !mount.is_node_local() || has_network_copy() {
        Exclusion::NetworkStorage
    } else if is_path && service.is_global() && !storage::is_project_path(store, service, mount) {
        Exclusion::GlobalPath
    } else {
        // A local mount gets its record when a task is scheduled, and has no data until then.
        return Protection::Ignored;
    };
    match own {
        Some(_) => Protection::Gap("no task has mounted it since x-shoal-backup was added".into()),
        None => Protection::Omitted(exclusion.to_string()),
    }
}

/// Reports the anonymous volumes that the service's tasks have and the cluster has not recorded.
pub(super) fn unrecorded_anonymous_volumes(
    store: &Store,
    service: &Service,
) -> Option<(String, Protection)> {
    let has_unrecorded = |task: &Task| {
        task.status.anonymous_volumes.iter().any(|name| {
            store.volumes_named(name).next().is_none()
                && task.volume_claims.iter().all(|claim| claim.name != *name)
        })
    };
    let mut tasks = store.service_tasks(service.id).filter(|task| task.is_live());
    (!service.is_job() && tasks.any(|task| has_unrecorded(task))).then(|| {
        let reason = "the cluster records them only once its upgrade is complete";
        let subject = format!("anonymous volumes of service {}", service.spec.name);
        (subject, Protection::Omitted(reason.to_owned()))
    })
}

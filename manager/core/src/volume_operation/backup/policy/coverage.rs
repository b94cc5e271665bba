//! Lists the data that the scheduled backups do not protect.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::spec::pinning::is_system_path;
use shoal_proto::spec::volume::Kind;
use shoal_proto::v1::{BackupCoverage, BackupGap, Mount, MountType};
use shoal_proto::volume::{describe, is_project_version, s3_credentials};

use super::warnings::{NO_LOAD, lacks_load};
use super::{
    Exclusion, PolicyError, cluster_policy, config, declared, effective, is_in_use, storage,
};
use crate::store::{Service, Store, Volume};
use crate::volume::mounts;
use crate::volume_operation::backup::run;

/// Maximum number of gaps in a response.
const MAX_GAPS: usize = 1000;
const UNUSED: &str = "no service mounts it";

/// Returns the cluster's policy and what it does not cover. The data of a clone is ignored while
/// its original exists.
#[must_use]
pub fn coverage(store: &Store) -> BackupCoverage {
    let mut gaps = BTreeMap::new();
    let mut covered = 0;
    for volume in store.volumes().filter(|volume| storage::has_data(volume)) {
        match check_record(store, volume) {
            Protection::Covered => covered += 1,
            Protection::Ignored => {}
            Protection::Gap(reason) if volume.is_path() || volume.per_node => {
                gaps.insert(format!("{volume} on node {}", volume.node_name), reason);
            }
            Protection::Gap(reason) => {
                gaps.insert(volume.to_string(), reason);
            }
        }
    }
    add_service_gaps(store, &mut gaps);
    add_unmounted_copies(store, &mut gaps);

    let mut gaps = local_directory(store).into_iter().chain(gaps);
    let listed =
        gaps.by_ref().take(MAX_GAPS).map(|(subject, reason)| BackupGap { subject, reason });
    BackupCoverage {
        policy: cluster_policy(store).cloned(),
        backed_up_at: run::last_intact_backup(store).or_else(|| {
            // A restored cluster has the backup that it came from, until its policy changes.
            let changed = config(store)?.updated_at.unwrap_or_default();
            store.recovery()?.backup_at.filter(|at| at.seconds >= changed.seconds)
        }),
        covered,
        gaps: listed.collect(),
        omitted_gaps: u32::try_from(gaps.count()).unwrap_or(u32::MAX),
        access_key_id: access_key_id(store).unwrap_or_default(),
        bucket: None,
    }
}

fn access_key_id(store: &Store) -> Option<String> {
    cluster_policy(store)?;
    s3_credentials::key_id(&config(store)?.repositories.last()?.credentials)
}

/// Adds the data of services that has no record. `gaps` maps each subject to its reason.
fn add_service_gaps(store: &Store, gaps: &mut BTreeMap<String, String>) {
    for service in store.services() {
        if service.removing || storage::is_in_clone(store, service) {
            continue;
        }

        gaps.extend(anonymous_volumes(store, service));
        for mount in mounts::of_service(service) {
            if let Some(reason) = check_mount(store, service, mount) {
                gaps.insert(describe(&mount.source), reason);
            }
        }
    }
}

/// Returns the data that the services of `stack`, or of all stacks but clones if it is empty, keep
/// outside every backup and without a volume record. Maps each subject to its reason.
pub(crate) fn unrecorded_data(store: &Store, stack: &str) -> BTreeMap<String, String> {
    let services: Vec<_> = match store.stack_by_name(stack) {
        Some(stack) => store.stack_services(stack.id).collect(),
        None if stack.is_empty() => {
            store.services().filter(|service| !storage::is_in_clone(store, service)).collect()
        }
        None => Vec::new(),
    };

    let mut gaps = BTreeMap::new();
    for service in services.into_iter().filter(|service| !service.removing) {
        gaps.extend(anonymous_volumes(store, service));
        for mount in mounts::of_service(service).filter(|mount| !mount.disposable) {
            if let Some(reason) = check_mount(store, service, mount) {
                gaps.insert(describe(&mount.source), reason);
            }
        }
    }
    gaps
}

/// Adds the volumes that no service mounts, which are mostly those of standalone containers.
fn add_unmounted_copies(store: &Store, gaps: &mut BTreeMap<String, String>) {
    let mut mounted = BTreeSet::new();
    for service in store.services() {
        mounted.extend(mounts::of_service(service).map(|mount| mount.source.as_str()));
    }

    for node in store.nodes() {
        for (name, copy) in &node.description.volumes {
            let is_stored = !copy.portable || copy.external_storage;
            let is_data = !copy.removed && !copy.stale && is_stored;
            if is_data
                && !name.starts_with('/')
                && !mounted.contains(name.as_str())
                && store.volumes_named(name).next().is_none()
            {
                gaps.insert(format!("volume {name} on node {}", node.spec.name), UNUSED.to_owned());
            }
        }
    }
}

enum Protection {
    Covered,
    Ignored,
    Gap(String),
}

fn check_record(store: &Store, volume: &Volume) -> Protection {
    if !is_in_use(store, volume) {
        let is_upload =
            store.stacks().any(|stack| is_project_version(&stack.spec.name, &volume.name));
        return if volume.is_path() || is_upload {
            Protection::Ignored
        } else {
            Protection::Gap(UNUSED.to_owned())
        };
    }

    Protection::Gap(match effective(store, volume, None) {
        Err(PolicyError::Excluded { reason: Exclusion::InClone, .. }) => {
            return check_clone_record(store, volume);
        }
        Err(PolicyError::Excluded { reason, .. }) => reason.to_string(),
        Err(PolicyError::Missing(_)) => "it has no backup policy".to_owned(),
        Err(error) => error.to_string(),
        Ok(policy) if policy.schedule.is_empty() => "its x-shoal-backup has no schedule".to_owned(),
        Ok(policy) if lacks_load(&policy) => NO_LOAD.to_owned(),
        Ok(_) => return Protection::Covered,
    })
}

/// Reports the data of a clone that has outlived its original, because it is the only copy.
fn check_clone_record(store: &Store, volume: &Volume) -> Protection {
    let stacks = storage::users(store, volume).filter_map(|service| store.stack(service.stack?));
    for stack in stacks {
        let Some(origin) = &stack.spec.clone_origin else { continue };
        if store.stack_by_name(&origin.stack).is_none_or(|original| original.removing) {
            return Protection::Gap(format!(
                "it belongs to a clone of the removed stack {}; run \"ctl stack promote {}\"",
                origin.stack, stack.spec.name
            ));
        }
    }
    Protection::Ignored
}

/// Returns why a writable mount has no record, and therefore no backups.
fn check_mount(store: &Store, service: &Service, mount: &Mount) -> Option<String> {
    let is_path = mount.r#type() == MountType::Bind;
    let holds_data = match mount.r#type() {
        MountType::Bind => !is_system_path(&mount.source),
        MountType::Volume => !mount.source.is_empty() && storage::kind(mount) != Kind::Memory,
        MountType::Tmpfs | MountType::Image => false,
    };
    let mut records = store.service_volumes(&service.spec.name);
    if !holds_data
        || mount.read_only
        || records.any(|volume| {
            storage::is_mount_of(mount, volume)
                && volume.services().any(|name| name == service.spec.name)
        })
    {
        return None;
    }

    if mount.disposable {
        return Some("it has x-shoal-disposable".to_owned());
    }
    if mounts::source(service, mount, mounts::FIRST_SLOT).is_none() {
        return Some("its name depends on the node or the task".to_owned());
    }

    let is_shared = !mount.is_node_local()
        || store.copies(&mount.source).any(|(_, copy)| copy.portable && copy.external_storage);
    // A local mount gets its record when a task is scheduled, and has no data until then.
    is_shared.then(|| match declared(store, &mount.source) {
        Some((_, own)) if own.disabled => Exclusion::OptedOut.to_string(),
        Some(_) => "no task has mounted it since x-shoal-backup was added".to_owned(),
        None if is_path => Exclusion::HostPath.to_string(),
        None => Exclusion::ExternalStorage.to_string(),
    })
}

/// Reports a service's anonymous volumes, including those that its image declares.
pub(crate) fn anonymous_volumes(store: &Store, service: &Service) -> Option<(String, String)> {
    let mut tasks = store
        .service_tasks(service.id)
        .filter(|task| task.holds_resources() || service.is_stopped());
    (!service.is_job() && tasks.any(|task| !task.status.anonymous_volumes.is_empty())).then(|| {
        let reason = "only named volumes are backed up; mount a named volume instead";
        (format!("anonymous volumes of service {}", service.spec.name), reason.to_owned())
    })
}

/// Reports a repository that shares the fate of the data in it.
fn local_directory(store: &Store) -> Option<(String, String)> {
    cluster_policy(store)?;
    let current = config(store)?.repositories.last()?;
    (current.location.starts_with('/') && !current.network_directory).then(|| {
        let reason = format!(
            "{} is not a network mount, so a node keeps its backups on its own disk; use S3, or \
             a mount that all nodes share",
            current.location
        );
        ("loss of a node".to_owned(), reason)
    })
}

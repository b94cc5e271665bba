//! Lists the data that the scheduled backups do not protect.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::Timestamp;
use shoal_proto::v1::{BackupCoverage, BackupGap, BackupPolicy, VolumeCoverage};
use shoal_proto::volume::{anonymous_creator, describe, s3_credentials};

use super::gaps::{self, Protection, UNUSED};
use super::{cluster_policy, config, declared_for, effective, storage};
use crate::store::{Store, Volume};
use crate::volume::mounts;

/// Maximum number of gaps in a response.
const MAX_GAPS: usize = 1000;

/// The gaps by subject.
type Gaps = BTreeMap<String, BackupGap>;

/// Returns the cluster's policy and what it does not cover. The data of a clone is ignored while
/// its original exists.
#[must_use]
pub(crate) fn coverage(store: &Store, last_intact_backup: Option<Timestamp>) -> BackupCoverage {
    let mut gaps = BTreeMap::new();
    let (mut covered, mut pending) = (0, 0);
    for volume in store.volumes().filter(|volume| storage::has_copy(store, volume)) {
        match gaps::of_record(store, volume) {
            Protection::Covered => covered += 1,
            Protection::Pending => pending += 1,
            protection => {
                let node = (volume.is_path() || volume.per_node).then_some(&*volume.node_name);
                if let Some(gap) = volume_gap(&volume.name, node, protection) {
                    add(&mut gaps, BackupGap { volume_id: volume.id.to_string(), ..gap });
                }
            }
        }
    }
    add_service_gaps(store, &mut gaps);
    add_unmounted_copies(store, &mut gaps);

    // A restored cluster has the backup that it came from, until its policy changes.
    let restored_at = config(store).and_then(|config| {
        let changed = config.updated_at.unwrap_or_default();
        store.recovery()?.backup_at.filter(|at| at.seconds >= changed.seconds)
    });
    let current = config(store).and_then(|config| config.repositories.last());

    let mut gaps = local_directory(store).map(other_gap).into_iter().chain(gaps.into_values());
    let listed = gaps.by_ref().take(MAX_GAPS);
    BackupCoverage {
        policy: cluster_policy(store).cloned(),
        backed_up_at: restored_at.into_iter().chain(last_intact_backup).max_by_key(|at| at.seconds),
        location: current.map(|current| current.location.clone()).unwrap_or_default(),
        covered,
        pending,
        gaps: listed.collect(),
        omitted_gaps: u32::try_from(gaps.count()).unwrap_or(u32::MAX),
        access_key_id: access_key_id(store).unwrap_or_default(),
        ..BackupCoverage::default()
    }
}

/// Returns how `volume` is backed up. The result has no command and no secret.
#[must_use]
pub fn volume_coverage(store: &Store, volume: &Volume) -> VolumeCoverage {
    let policy = effective(store, volume, None).ok().map(|policy| BackupPolicy {
        schedule: policy.schedule,
        time_zone: policy.time_zone,
        keep: policy.keep,
        stop: policy.stop,
        ..BackupPolicy::default()
    });

    let own = declared_for(store, volume).and_then(|(_, own)| own.repository.as_ref());
    let shared = config(store).and_then(|config| config.repositories.last());
    let shared = shared.filter(|_| policy.is_some() || volume.backup.succeeded_at.is_some());
    let manual = volume.backup.manual_repositories.first();
    let location = own
        .map(|own| &own.location)
        .or(shared.map(|shared| &shared.location))
        .or(manual.map(|manual| &manual.location));

    let gap = storage::has_copy(store, volume).then(|| gaps::of_record(store, volume));
    VolumeCoverage {
        policy,
        location: location.cloned().unwrap_or_default(),
        gap: gap.and_then(Protection::into_reason).unwrap_or_default(),
    }
}

fn access_key_id(store: &Store) -> Option<String> {
    cluster_policy(store)?;
    s3_credentials::key_id(&config(store)?.repositories.last()?.credentials)
}

fn add(gaps: &mut Gaps, gap: BackupGap) {
    gaps.insert(gap.subject.clone(), gap);
}

/// Returns the gap of a volume or host path, or only of its copy on `node`, if it has one.
fn volume_gap(name: &str, node: Option<&str>, protection: Protection) -> Option<BackupGap> {
    let deliberate = matches!(protection, Protection::Waived(_));
    let reason = protection.into_reason()?;
    let subject = match node {
        Some(node) => format!("{} on node {node}", describe(name)),
        None => describe(name),
    };
    let node = node.unwrap_or_default().to_owned();
    Some(BackupGap { volume: name.to_owned(), node, deliberate, ..other_gap((subject, reason)) })
}

fn other_gap((subject, reason): (String, String)) -> BackupGap {
    BackupGap { subject, reason, ..BackupGap::default() }
}

/// Adds the data of services that has no record.
fn add_service_gaps(store: &Store, gaps: &mut Gaps) {
    for service in gaps::services(store, "") {
        for mount in mounts::of_service(service) {
            let protection = gaps::of_mount(store, service, mount);
            if let Some(gap) = volume_gap(&mount.source, None, protection) {
                add(gaps, BackupGap { service: service.spec.name.clone(), ..gap });
            }
        }
        if let Some((subject, protection)) = gaps::unrecorded_anonymous_volumes(store, service)
            && let Some(reason) = protection.into_reason()
        {
            add(gaps, other_gap((subject, reason)));
        }
    }
}

/// Adds the volumes that no service mounts, which are mostly those of standalone containers.
fn add_unmounted_copies(store: &Store, gaps: &mut Gaps) {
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
                && anonymous_creator(name).is_none()
                && !mounted.contains(name.as_str())
                && store.volumes_named(name).next().is_none()
                && let Some(gap) =
                    volume_gap(name, Some(&node.spec.name), Protection::Gap(UNUSED.to_owned()))
            {
                add(gaps, gap);
            }
        }
    }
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

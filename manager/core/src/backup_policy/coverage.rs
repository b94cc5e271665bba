//! Lists the data that the scheduled backups do not protect.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::Timestamp;
use shoal_proto::v1::{BackupCoverage, BackupGap};
use shoal_proto::volume::{anonymous_creator, describe, s3_credentials};

use super::gaps::{self, Protection, UNUSED};
use super::{cluster_policy, config, storage};
use crate::store::Store;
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
            Protection::Ignored => {}
            Protection::Gap(reason) | Protection::Omitted(reason) => {
                let node = (volume.is_path() || volume.per_node).then_some(&*volume.node_name);
                add_volume_gap(&mut gaps, &volume.name, node, reason);
            }
        }
    }
    add_service_gaps(store, &mut gaps);
    add_unmounted_copies(store, &mut gaps);

    let mut gaps = local_directory(store).map(other_gap).into_iter().chain(gaps.into_values());
    let listed = gaps.by_ref().take(MAX_GAPS);
    BackupCoverage {
        policy: cluster_policy(store).cloned(),
        backed_up_at: last_intact_backup.or_else(|| {
            // A restored cluster has the backup that it came from, until its policy changes.
            let changed = config(store)?.updated_at.unwrap_or_default();
            store.recovery()?.backup_at.filter(|at| at.seconds >= changed.seconds)
        }),
        covered,
        pending,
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

/// Adds the gap of a volume or host path, or only of its copy on `node`.
fn add_volume_gap(gaps: &mut Gaps, name: &str, node: Option<&str>, reason: String) {
    let subject = match node {
        Some(node) => format!("{} on node {node}", describe(name)),
        None => describe(name),
    };
    let node = node.unwrap_or_default().to_owned();
    gaps.insert(subject.clone(), BackupGap { subject, reason, volume: name.to_owned(), node });
}

fn other_gap((subject, reason): (String, String)) -> BackupGap {
    BackupGap { subject, reason, ..BackupGap::default() }
}

/// Adds the data of services that has no record.
fn add_service_gaps(store: &Store, gaps: &mut Gaps) {
    for service in gaps::services(store, "") {
        for mount in mounts::of_service(service) {
            if let Some(reason) = gaps::of_mount(store, service, mount).into_reason() {
                add_volume_gap(gaps, &mount.source, None, reason);
            }
        }
        if let Some((subject, protection)) = gaps::unrecorded_anonymous_volumes(store, service)
            && let Some(reason) = protection.into_reason()
        {
            gaps.insert(subject.clone(), other_gap((subject, reason)));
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
            {
                add_volume_gap(gaps, name, Some(&node.spec.name), UNUSED.to_owned());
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

//! Determines what the snapshot at the end of a run contains, besides the store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::NodeId;
use shoal_proto::spec::image_name::{CLUSTER, split_registry};
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::{
    BackupRun, BackupRunVolume, BackupSummary, ClusterRepositoryRequest, ImageLimit, ImageOrigin,
    ImageToSave, MountType, PayloadKind, PullPolicy, ReplicateImageRequest, SaveStateJob,
    ServiceSpec, TaskSpec,
};

use super::RunError;
use crate::backup_policy;
use crate::store::{Change, Conflict, Stack, StackRevision, Store};

/// The contents of a run's snapshot.
#[derive(Debug)]
pub struct Contents {
    /// The request for the leader's node.
    pub job: SaveStateJob,
    /// Images of unknown origin, each with a node that has used it and knows its origin.
    pub unresolved: Vec<(ImageToSave, Option<NodeId>)>,
}

/// Returns the location and the secrets of the cluster state's repository, also after the policy
/// was removed.
#[must_use]
pub fn repository(store: &Store) -> Option<ClusterRepositoryRequest> {
    let repository = backup_policy::cluster_repository(store)?;
    let secrets = Some(backup_policy::secrets(store, &repository));
    Some(ClusterRepositoryRequest { location: repository.location, secrets, ..Default::default() })
}

/// Describes the snapshot that ends `run`.
///
/// # Errors
///
/// Fails if the policy or the run's stack has been removed.
pub fn of(store: &Store, run: &BackupRun) -> Result<Contents, RunError> {
    let policy = Some(backup_policy::cluster_policy(store).ok_or(RunError::NoPolicy)?.clone());
    let is_cluster = run.stack.is_empty();
    let mut stacks: Vec<&Stack> = store.stacks().map(|stack| &**stack).collect();
    stacks.retain(|stack| !stack.removing && (is_cluster || stack.spec.name == run.stack));
    if stacks.is_empty() && !is_cluster {
        return Err(RunError::StackRemoved(run.stack.clone()));
    }

    let manifests =
        store.payloads().filter(|payload| is_cluster && payload.kind() == PayloadKind::Manifest);
    let (known, unresolved): (Vec<_>, Vec<_>) =
        images(store, run, &stacks).into_iter().partition(|(image, _)| {
            image.source.as_ref().is_some_and(|source| !source.reference.is_empty())
        });
    let job = SaveStateJob {
        repository: repository(store),
        backup: Some(summary(store, run, &stacks)),
        policy,
        images: known.into_iter().map(|(image, _)| image).collect(),
        manifests: manifests
            .map(|manifest| (manifest.spec.name.clone(), manifest.data.to_vec()))
            .collect(),
    };
    Ok(Contents { job, unresolved })
}

fn summary(store: &Store, run: &BackupRun, stacks: &[&Stack]) -> BackupSummary {
    let snapshots = || run.volumes.iter().filter_map(BackupRunVolume::snapshot);
    let mut summary = BackupSummary {
        id: run.id.clone(),
        stack: run.stack.clone(),
        instance: run.instance.clone(),
        stacks: stacks.iter().map(|stack| stack.spec.name.clone()).collect(),
        size_bytes: snapshots().map(|result| result.size_bytes).fold(0, u64::saturating_add),
        volumes: snapshots().count().try_into().unwrap_or(u32::MAX),
        ..BackupSummary::default()
    };

    let mut late = super::volumes::unlisted(store, run);
    late.retain(|entry| super::volumes::record(store, entry).is_some_and(|new| new.holds_data()));
    let all = run.volumes.iter().chain(&late);
    for entry in all.filter(|entry| entry.result.is_none() && !entry.skipped) {
        // Viewers can read the reason, and a volume's error may quote a command's output.
        let reason = format!("cannot back up {}", entry.name);
        let mut owners: Vec<&str> = entry.revisions.keys().map(String::as_str).collect();
        owners.retain(|owner| stacks.iter().any(|stack| stack.spec.name == *owner));
        for owner in if owners.is_empty() { vec![""] } else { owners } {
            summary.add_failure(owner, &reason);
        }
    }
    for omitted in &run.omissions {
        summary.add_omission(&omitted.stack, &super::describe_omitted(omitted));
    }
    summary
}

/// Returns the revision that wrote the backed-up data, if a deploy replaced it during the run.
pub(crate) fn replaced_revision<'a>(
    store: &'a Store,
    run: &BackupRun,
    stack: &Stack,
) -> Option<&'a StackRevision> {
    let saved = run.volumes.iter().filter(|entry| entry.snapshot().is_some());
    let number = *saved.filter_map(|entry| entry.revisions.get(&stack.spec.name)).min()?;
    let mut revisions = store.stack_revisions(stack.id).map(|revision| &**revision);
    revisions.find(|revision| revision.id.number == number && number != stack.revision)
}

/// Returns the images of a service that may be in no external registry. The origin is `None` if
/// the spec does not record it.
pub(crate) fn images_of(task: &TaskSpec) -> Vec<(&str, Option<ImageOrigin>)> {
    let Some(container) = &task.container else { return Vec::new() };
    let mounts = container.mounts.iter().filter(|mount| mount.r#type() == MountType::Image);
    let mut images: Vec<_> = mounts.map(|mount| (mount.source.as_str(), None)).collect();
    images.extend(container.file_images().map(|image| (image, Some(ImageOrigin::Local))));

    let name = container.image.as_str();
    let origin = task.image_origin();
    let is_pinned = name.contains('@');
    let may_be_local = origin != ImageOrigin::Registry || split_registry(name).0 == CLUSTER;
    if is_pinned && may_be_local {
        images.push((name, Some(origin)));
    } else if !is_pinned || task.pull() == PullPolicy::Never {
        images.push((name, None));
    }
    images
}

/// Lists the images of a run. Those of unknown origin have no reference yet.
fn images(store: &Store, run: &BackupRun, stacks: &[&Stack]) -> Vec<(ImageToSave, Option<NodeId>)> {
    let mut specs: Vec<(Option<&String>, &ServiceSpec)> = Vec::new();
    for stack in stacks {
        let current = store.stack_services(stack.id).filter(|service| !service.removing);
        let replaced = replaced_revision(store, run, stack).into_iter();
        let replaced = replaced
            .flat_map(|revision| &revision.snapshot.services)
            .flat_map(|service| &service.spec);
        let all = current.map(|service| &*service.spec).chain(replaced);
        specs.extend(all.map(|spec| (Some(&stack.spec.name), spec)));
    }
    let others = store.services().filter(|service| service.stack.is_none() && !service.removing);
    specs.extend(others.filter(|_| run.stack.is_empty()).map(|service| (None, &*service.spec)));

    let platforms = store.nodes().filter_map(|node| node.description.platform.as_ref());
    let platforms: BTreeSet<Platform> = platforms.map(Platform::from).collect();
    let mut images: BTreeMap<(&str, Option<NodeId>), ImageToSave> = BTreeMap::new();
    for (stack, spec) in specs {
        let Some(task) = &spec.task else { continue };
        for (name, origin) in images_of(task) {
            let node =
                if origin.is_none() { node_with_image(store, &spec.name, name) } else { None };
            let image = images.entry((name, node)).or_default();
            name.clone_into(&mut image.name);
            image.stacks.extend(stack.cloned());
            let source: &mut ReplicateImageRequest = image.source.get_or_insert_default();
            source.platforms.extend(task.image_platforms(&platforms).into_iter().map(Into::into));
            if let Some(origin) = origin {
                source.reference = name.into();
                source.origin = origin.into();
            }
        }
    }
    images.into_iter().map(|((_, node), image)| (image, node)).collect()
}

/// Replaces the image `name` with `pinned` in the services that run on `worker`, in a copy of the
/// store that is about to be saved. A restored tag would let the worker choose what others run.
///
/// # Errors
///
/// Fails if the store rejects a changed service.
pub fn pin(store: &mut Store, worker: NodeId, name: &str, pinned: &str) -> Result<(), Conflict> {
    let mut changes = Vec::new();
    for old in store.services() {
        let is_user = old.spec.task.iter().any(|task| uses_unresolved(task, name));
        if !is_user || node_with_image(store, &old.spec.name, name) != Some(worker) {
            continue;
        }

        let mut service = (**old).clone();
        let task = Arc::make_mut(&mut service.spec).task.get_or_insert_default();
        if old.image() == name {
            task.set_image_origin(ImageOrigin::Local);
            task.set_pull(PullPolicy::default());
        }

        let container = task.container.get_or_insert_default();
        let mounts = container.mounts.iter_mut().filter(|mount| mount.r#type() == MountType::Image);
        let names = mounts.map(|mount| &mut mount.source).chain([&mut container.image]);
        names.filter(|image| image.as_str() == name).for_each(|image| pinned.clone_into(image));

        let limits = old.image_limits.iter().filter(|limit| limit.image == name).cloned();
        let limits = limits.map(|limit| ImageLimit { image: pinned.to_owned(), ..limit });
        service.image_limits = old.image_limits.iter().cloned().chain(limits).collect();
        changes.push(Change::Put { expected: old.meta.version, object: service.into() });
    }
    store.apply(store.version() + 1, changes).map(drop)
}

fn uses_unresolved(task: &TaskSpec, image: &str) -> bool {
    images_of(task).contains(&(image, None))
}

/// Returns the node that most likely has a service's `image`: that of a task that has had a container
/// with it, or else of any task. Live tasks are preferred, then recent ones.
fn node_with_image(store: &Store, service: &str, image: &str) -> Option<NodeId> {
    let tasks = store.service_tasks(store.service_by_name(service)?.id);
    let placed = tasks.filter(|task| task.node.is_some());
    let best = placed.max_by_key(|task| {
        let had_image = task.had_container() && uses_unresolved(&task.spec, image);
        (had_image, task.is_live(), task.meta.created_version)
    });
    best?.node
}

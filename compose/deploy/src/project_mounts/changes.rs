//! Queries the nodes for changes to the mounts of a stack's current tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_compose::{Errors, ProjectPath, Stack};
use shoal_proto::v1::{
    ContainerSpec, FileChoices, ListMountChangesRequest, MountChange, MountType, ServiceSpec,
    SourceMount, StackSpec,
};
use shoal_rpc::client::Client;
use tokio::task::JoinSet;

use super::{Cluster, container_of, mount_of, runs_to_completion, service_of};
use crate::{DeployError, DeployState, Event, EventSink, MountNotice};

/// How long a deploy waits for a node, which may be blocked on a network file system.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The changes that the nodes have reported.
#[derive(Default)]
pub(crate) struct MountChanges {
    replaced_sources: Vec<MountChange>,
    /// Modified copies, each with the name of its node.
    modified_copies: Vec<(String, MountChange)>,
}

/// A project file of which tasks have written to their copies.
pub(super) struct WrittenFile {
    path: ProjectPath,
    service: String,
    /// The digest of the version that was copied.
    digest: String,
    /// Where the written copies are.
    copies: Vec<String>,
}

/// Fails if tasks would lose their writes, because they get another version of a `written` file or the
/// file itself. Tasks that get the same version continue with their copies.
pub(super) fn check_written(
    written: &[WrittenFile],
    delivered: &[SourceMount],
    choices: &FileChoices,
) -> Result<(), DeployError> {
    let mut errors = Errors::default();
    for WrittenFile { path, service, digest, copies } in written {
        let mut mounts = delivered.iter();
        let Some(new) = mounts.find(|new| new.service == *service && new.target == path.target)
        else {
            continue;
        };
        let is_same_copy =
            new.digest == *digest && new.host_path.is_empty() && new.volume.is_empty();
        let is_overwritten =
            [&new.path, &path.path].iter().any(|path| choices.overwrites(path) == Some(true));
        if !is_same_copy && !is_overwritten {
            errors.push(path.diagnostic(format!(
                "a task has modified its copy of {}, which this deploy replaces; save what you \
                 need from {}, then overwrite it (--overwrite-file {}), or set \"x-shoal-live: \
                 true\" on the mount to use the real file, or \"x-shoal-disposable: true\" to \
                 discard such changes",
                path.path,
                copies.join(", "),
                new.path
            )));
        }
    }
    errors.into_result(()).map_err(|errors| DeployError::InvalidProject { errors })
}

fn can_change(container: &ContainerSpec) -> bool {
    container.mounts.iter().any(|mount| mount.r#type() == MountType::Bind)
        || container.payloads.iter().any(|used| used.writable)
}

/// Queries the ready nodes that have tasks of the stack.
pub(crate) async fn list_changes(
    client: &Client,
    state: &DeployState,
    events: EventSink<'_>,
) -> MountChanges {
    let mut changes = MountChanges::default();
    let mut queries = JoinSet::new();
    for node in &state.stack.nodes {
        let mut services = node.services.clone();
        services
            .retain(|name| state.services.get(name).and_then(container_of).is_some_and(can_change));
        if services.is_empty() {
            continue;
        }

        let request = ListMountChangesRequest { services: services.clone() };
        let mut client = client.for_node(&node.id);
        let name = node.name.clone();
        let query = tokio::time::timeout(QUERY_TIMEOUT, async move {
            Some(client.volumes.list_mount_changes(request).await.ok()?.into_inner())
        });
        queries.spawn(async move { (name, services, query.await.ok().flatten()) });
    }

    for (node, services, response) in queries.join_all().await {
        let Some(response) = response else {
            events(Event::MountsUnchecked { node });
            continue;
        };

        // A node must not affect services that it does not run.
        let is_own = |change: &MountChange| services.contains(&change.service);
        changes.replaced_sources.extend(response.replaced_sources.into_iter().filter(is_own));
        let modified = response.modified_copies.into_iter().filter(is_own);
        changes.modified_copies.extend(modified.map(|change| (node.clone(), change)));
    }
    changes
}

impl MountChanges {
    /// Returns whether a task still mounts another file or directory than is now at the host path.
    pub(super) fn is_replaced(&self, mount: &SourceMount) -> bool {
        let mut replaced = self.replaced_sources.iter();
        replaced.any(|change| change.service == mount.service && change.path == mount.host_path)
    }

    /// Returns the files of which a task has written to its copy, unless the compose file now states
    /// how to treat those writes.
    pub(super) fn written_files(&self, stack: &Stack, cluster: &Cluster<'_>) -> Vec<WrittenFile> {
        let mut written = Vec::new();
        for path in stack.paths.iter().filter(|path| !path.live) {
            let mounted = service_of(&stack.spec, path).zip(mount_of(&stack.spec, path));
            let Some((service, mount)) = mounted else { continue };
            let is_decided = mount.read_only || mount.disposable || mount.shared_storage;
            let deployed = cluster.writable_copy(&service.name, &path.target);
            let Some(digest) = deployed.filter(|_| !is_decided) else { continue };

            let copies: Vec<String> = self
                .modified_copies
                .iter()
                .filter(|(_, copy)| copy.service == service.name && copy.target == path.target)
                .map(|(node, copy)| format!("{} on {node}", copy.path))
                .collect();
            if !copies.is_empty() {
                let (service, digest) = (service.name.clone(), digest.to_owned());
                written.push(WrittenFile { path: path.clone(), service, digest, copies });
            }
        }
        written
    }

    /// Forces an update of each service whose tasks still mount a replaced source. Jobs are left to
    /// finish, because an update would run them again.
    pub(super) fn force_updates(
        &self,
        spec: &mut StackSpec,
        deployed: &BTreeMap<String, ServiceSpec>,
    ) -> Option<Event> {
        let mut sources: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for change in &self.replaced_sources {
            let old = deployed.get(&change.service).filter(|old| !runs_to_completion(spec, old));
            let mut services = spec.services.iter_mut().filter_map(|service| service.spec.as_mut());
            let new = services.find(|service| service.name == change.service);
            let Some((old, new)) = old.zip(new) else { continue };
            let forced = old.task.as_ref().map_or(0, |task| task.force_update);
            new.task.get_or_insert_default().force_update = forced.saturating_add(1);
            sources.entry(change.path.clone()).or_default().insert(change.service.clone());
        }
        (!sources.is_empty()).then_some(Event::Mounts { notice: MountNotice::Replaced, sources })
    }
}

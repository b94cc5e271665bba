//! The volume API, including which containers use each volume.

mod host_paths;
mod prune;
mod stack_data;
mod sync;

use std::collections::BTreeSet;

use shoal_proto::api::time::timestamp;
use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::spec::volume::without_secrets;
use shoal_proto::text::wildcard;
use shoal_proto::v1;
use shoal_proto::v1::{ContainerSpec, MountType, Task};
use tokio::sync::Semaphore;

use super::OpError;
use crate::backup;
use crate::node::Node;
use crate::standalone::StandaloneContainers;
use crate::volume::{Volume, VolumeError};
use crate::{Caller, task};

/// Limits concurrent comparisons of project files. Each holds its permit until its thread finishes,
/// even if the client has disconnected.
static COMPARISONS: Semaphore = Semaphore::const_new(2);

/// Operations on this node's volumes.
#[derive(Clone)]
pub(crate) struct VolumeOps {
    standalone: StandaloneContainers,
}

impl VolumeOps {
    pub(crate) fn new(standalone: StandaloneContainers) -> Self {
        Self { standalone }
    }

    /// Runs a filesystem operation on a blocking thread.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&StandaloneContainers) -> Result<T, VolumeError> + Send + 'static,
    ) -> Result<T, OpError> {
        let standalone = self.standalone.clone();
        Ok(shoal_spawn::blocking(move || work(&standalone)).await??)
    }
}

/// Each method implements the `Volumes` RPC of the same name, which documents its behavior.
impl VolumeOps {
    pub(crate) async fn create_volume(
        &self,
        request: v1::CreateVolumeRequest,
    ) -> Result<v1::Volume, OpError> {
        let v1::CreateVolumeRequest { mut name, labels, options } = request;
        if name.is_empty() {
            // Docker generates names of 64 hexadecimal digits.
            let bits =
                || crate::host::random_bits().map_err(|error| OpError::Failed(error.to_string()));
            name = format!("{:032x}{:032x}", bits()?, bits()?);
        }

        self.blocking(move |standalone| {
            let node = standalone.node();
            let is_new = node.volumes.find(&name).is_err();
            let created = node.volumes.create(&name, &labels, &options)?;
            node.volumes.sync(&name)?;
            if is_new {
                record_event(standalone, "create", &created.name);
            }
            Ok(to_proto(node, created, &users(standalone)?))
        })
        .await
    }

    pub(crate) async fn list_volumes(
        &self,
        request: v1::ListVolumesRequest,
        caller: Caller,
    ) -> Result<v1::ListVolumesResponse, OpError> {
        let sizes = request.sizes;
        self.blocking(move |standalone| {
            let node = standalone.node();
            let users = users(standalone)?;
            let all = node.volumes.all()?.into_iter();
            let mut volumes: Vec<v1::Volume> =
                all.map(|volume| to_proto(node, volume, &users)).collect();
            for volume in volumes.iter_mut().filter(|volume| sizes && volume.options.is_empty()) {
                volume.size = node.volumes.size(&volume.name, || !caller.is_disconnected());
            }
            Ok(v1::ListVolumesResponse { volumes, ..Default::default() })
        })
        .await
    }

    pub(crate) async fn compare_volume_files(
        &self,
        request: v1::CompareVolumeFilesRequest,
    ) -> Result<v1::CompareVolumeFilesResponse, OpError> {
        let permit = COMPARISONS.acquire().await;
        self.blocking(move |standalone| {
            let _permit = permit;
            let volumes = &standalone.node().volumes;
            let mut response = v1::CompareVolumeFilesResponse::default();
            if request.group_checksums.is_empty() {
                let actions = volumes.compare_files(&request)?.into_iter();
                response.actions = actions.map(|(path, action)| (path, action.into())).collect();
            } else {
                response.changed_groups = volumes.changed_groups(&request)?;
            }
            Ok(response)
        })
        .await
    }

    pub(crate) async fn read_project_path(
        &self,
        request: v1::ReadProjectPathRequest,
    ) -> Result<v1::ReadProjectPathResponse, OpError> {
        let path = request.path.clone();
        let read = self.blocking(move |_| Ok(task::file_copies::origin::read(&request))).await?;
        read.map_err(|error| OpError::Invalid(format!("cannot copy {path}: {error}")))
    }

    pub(crate) async fn list_mount_changes(
        &self,
        request: v1::ListMountChangesRequest,
    ) -> Result<v1::ListMountChangesResponse, OpError> {
        let services = request.services.into_iter().collect();
        self.blocking(move |standalone| Ok(task::mount_changes::list(standalone.node(), &services)))
            .await
    }

    pub(crate) async fn delete_snapshots(
        &self,
        request: v1::DeleteSnapshotsRequest,
    ) -> Result<v1::DeleteSnapshotsResponse, OpError> {
        let repository = request.repository.unwrap_or_default();
        let node = self.standalone.node();
        let secrets = repository.secrets.unwrap_or_default();
        match backup::delete(node, &repository.location, &secrets, &request.ids).await {
            Ok(()) => Ok(v1::DeleteSnapshotsResponse {}),
            Err(error) => Err(OpError::Conflict(error.to_string())),
        }
    }

    pub(crate) async fn check_repository(
        &self,
        request: v1::CheckRepositoryRequest,
    ) -> Result<v1::CheckRepositoryResponse, OpError> {
        let repository = request.repository.unwrap_or_default();
        let node = self.standalone.node();
        let secrets = repository.secrets.unwrap_or_default();
        let mut checked =
            backup::check(node, &repository.location, &secrets, request.read_all).await;
        if request.with_wal && matches!(checked, Ok(None)) {
            checked =
                backup::check_wal(node, &repository.location, &secrets, request.read_all).await;
        }
        match checked {
            Ok(damage) => Ok(v1::CheckRepositoryResponse { damage: damage.unwrap_or_default() }),
            Err(error) => Err(OpError::Conflict(error.to_string())),
        }
    }

    pub(crate) async fn inspect_volume(
        &self,
        request: v1::VolumeRequest,
    ) -> Result<v1::Volume, OpError> {
        let name = request.name;
        self.blocking(move |standalone| {
            let node = standalone.node();
            Ok(to_proto(node, node.volumes.find(&name)?, &users(standalone)?))
        })
        .await
    }

    pub(crate) async fn remove_volume(
        &self,
        request: v1::VolumeRequest,
    ) -> Result<v1::RemoveVolumeResponse, OpError> {
        let name = request.name.clone();
        let stacks = request.stacks;
        let device = self.standalone.node().volumes.device(&name);
        self.blocking(move |standalone| {
            let list_users = || {
                let users = users(standalone)?;
                if !is_in_stacks(standalone.node(), &name, &users, &stacks) {
                    return Err(VolumeError::Missing(name.clone()));
                }
                Ok(users_of(&name, &users))
            };
            standalone.node().volumes.remove(&name, list_users)?;
            record_event(standalone, "destroy", &name);
            standalone.node().volumes.sync(&name)
        })
        .await?;
        self.standalone.node().volumes.await_removal_recorded(&request.name).await;
        if let Some(id) = device {
            self.standalone.node().volumes.await_device_deleted(&id).await;
        }
        Ok(v1::RemoveVolumeResponse {})
    }
}

/// Returns whether the volume's stack matches one of `patterns`, or there are none.
fn is_in_stacks(node: &Node, volume: &str, users: &[VolumeUser], patterns: &[String]) -> bool {
    if patterns.is_empty() {
        return true;
    }

    // An anonymous volume gets its label only when its last task is unassigned.
    let users = users.iter().filter(|user| user.volumes.contains(volume));
    let of_users = users.filter_map(|user| user.stack.clone());
    let mut stacks = node.volumes.stack_of(volume).into_iter().chain(of_users);
    stacks.any(|stack| patterns.iter().any(|pattern| wildcard::matches(pattern, &stack)))
}

fn record_event(standalone: &StandaloneContainers, action: &str, name: &str) {
    standalone.history().add_volume(action, name, &[]);
}

fn to_proto(node: &Node, mut volume: Volume, users: &[VolumeUser]) -> v1::Volume {
    if let Some(options) = volume.options.get_mut("o") {
        *options = without_secrets(options);
    }

    let records = node.volumes.records();
    let backup = records
        .borrow()
        .values()
        .find(|record| record.copy_id == volume.copy_id && !volume.is_stale)
        .and_then(|record| record.backup.clone());

    v1::Volume {
        backup,
        driver: "local".to_owned(),
        mountpoint: node.volumes.mountpoint(&volume.name).display().to_string(),
        labels: volume.labels,
        options: volume.options,
        created_at: volume.created.map(timestamp),
        anonymous: volume.is_anonymous,
        service_data: node.volumes.has_service_data(&volume.name),
        used_by: users_of(&volume.name, users),
        name: volume.name,
        copy_id: volume.copy_id,
        stale: volume.is_stale,
        services: volume.services,
        ..v1::Volume::default()
    }
}

/// A container or task that references volumes.
struct VolumeUser {
    name: String,
    /// The stack that its labels name.
    stack: Option<String>,
    /// Names of its named and anonymous volumes.
    volumes: BTreeSet<String>,
}

impl VolumeUser {
    fn new(name: String, anonymous: Vec<String>, spec: &ContainerSpec) -> Self {
        let mounts = spec.mounts.iter().filter(|mount| mount.r#type() == MountType::Volume);
        let volumes = mounts.map(|mount| mount.source.clone()).chain(anonymous).collect();
        Self { name, stack: spec.labels.get(STACK_LABEL).cloned(), volumes }
    }
}

fn users_of(volume: &str, users: &[VolumeUser]) -> Vec<String> {
    let users = users.iter().filter(|user| user.volumes.contains(volume));
    let names: BTreeSet<&String> = users.map(|user| &user.name).collect();
    names.into_iter().cloned().collect()
}

/// Returns all containers and tasks on the node that may reference volumes.
fn users(standalone: &StandaloneContainers) -> Result<Vec<VolumeUser>, VolumeError> {
    let node = standalone.node();
    let mut anonymous_by_user = node.volumes.by_user()?;
    let mut take_anonymous =
        |container: &str| anonymous_by_user.remove(container).unwrap_or_default();
    let mut users = Vec::new();

    for entry in standalone.all() {
        let spec = entry.record().config.unwrap_or_default().spec.unwrap_or_default();
        users.push(VolumeUser::new(entry.name(), take_anonymous(&entry.id), &spec));
    }

    let leaving: Vec<Task> = node.leaving().values().cloned().collect();
    for mut task in task::all(node).into_iter().chain(leaving) {
        let name = format!("{}.{}", task.service_name, task.slot);
        let is_terminal =
            node.statuses.status(&task.id).is_some_and(|status| status.state().is_terminal());
        if is_terminal && !node.images.has_snapshot(&task.id) {
            // An update or rollback reuses anonymous volumes even if the writable layer is gone.
            if !task.storage_superseded {
                let labels = task.spec().container().labels.clone();
                let unmounted = ContainerSpec { labels, ..ContainerSpec::default() };
                users.push(VolumeUser::new(name, take_anonymous(&task.id), &unmounted));
            }
            continue;
        }
        // A task with an invalid template never gets a container.
        let _ = task::expand_templates(node, &mut task);
        let spec = task.spec.unwrap_or_default().container.unwrap_or_default();
        users.push(VolumeUser::new(name, take_anonymous(&task.id), &spec));
    }
    Ok(users)
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::Mount;

    use super::*;

    #[test]
    fn finds_users_of_named_and_anonymous_volumes() {
        let mount = |kind: MountType, source: &str| {
            let mut mount = Mount { source: source.to_owned(), ..Mount::default() };
            mount.set_type(kind);
            mount
        };
        let mounts = vec![
            mount(MountType::Volume, "data"),
            mount(MountType::Volume, ""),
            mount(MountType::Bind, "/srv"),
        ];
        let spec = ContainerSpec { mounts, ..ContainerSpec::default() };
        let users = [VolumeUser::new("web".to_owned(), vec!["id7-1".to_owned()], &spec)];
        for (volume, expected) in
            [("data", true), ("id7-1", true), ("id77-1", false), ("/srv", false), ("data2", false)]
        {
            assert_eq!(!users_of(volume, &users).is_empty(), expected, "{volume}");
        }
    }
}

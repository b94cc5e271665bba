//! The volume API, including which containers use each volume.

mod prune;

use std::collections::BTreeSet;
use std::path::Path;

use shoal_proto::api::time::timestamp;
use shoal_proto::spec::volume::without_secrets;
use shoal_proto::v1;
use shoal_proto::v1::{ContainerSpec, MountType, Task};

use super::{OpError, directory_size};
use crate::engine::node::{Node, Volume, VolumeError};
use crate::engine::standalone::Singles;
use crate::engine::{Caller, task};

/// Operations on this node's volumes.
#[derive(Clone)]
pub(crate) struct VolumeOps {
    singles: Singles,
}

impl VolumeOps {
    pub(crate) fn new(singles: Singles) -> Self {
        Self { singles }
    }

    /// Runs a filesystem operation on a blocking thread.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Singles) -> Result<T, VolumeError> + Send + 'static,
    ) -> Result<T, OpError> {
        let singles = self.singles.clone();
        Ok(tokio::task::spawn_blocking(move || work(&singles)).await??)
    }
}

/// Each method implements the `Volumes` RPC of the same name, which documents its behavior.
impl VolumeOps {
    pub(crate) async fn create_volume(
        &self,
        request: v1::CreateVolumeRequest,
    ) -> Result<v1::Volume, OpError> {
        let v1::CreateVolumeRequest { name, labels, options } = request;
        self.blocking(move |singles| {
            let node = singles.node();
            let is_new = node.volumes.find(&name).is_err();
            let made = node.volumes.create(&name, &labels, &options)?;
            node.volumes.sync(&name)?;
            if is_new {
                note(singles, "create", &made.name);
            }
            Ok(wire(node, made, &users(singles)?))
        })
        .await
    }

    pub(crate) async fn list_volumes(
        &self,
        request: v1::ListVolumesRequest,
        caller: Caller,
    ) -> Result<v1::ListVolumesResponse, OpError> {
        let sizes = request.sizes;
        self.blocking(move |singles| {
            let (node, users) = (singles.node(), users(singles)?);
            let all = node.volumes.all()?.into_iter();
            let mut volumes: Vec<v1::Volume> =
                all.map(|volume| wire(node, volume, &users)).collect();
            for volume in volumes.iter_mut().filter(|volume| sizes && volume.options.is_empty()) {
                volume.size =
                    directory_size::bytes(Path::new(&volume.mountpoint), || !caller.is_gone());
            }
            Ok(v1::ListVolumesResponse { volumes })
        })
        .await
    }

    pub(crate) async fn inspect_volume(
        &self,
        request: v1::VolumeRequest,
    ) -> Result<v1::Volume, OpError> {
        let name = request.name;
        self.blocking(move |singles| {
            let node = singles.node();
            Ok(wire(node, node.volumes.find(&name)?, &users(singles)?))
        })
        .await
    }

    pub(crate) async fn remove_volume(
        &self,
        request: v1::VolumeRequest,
    ) -> Result<v1::RemoveVolumeResponse, OpError> {
        let name = request.name;
        self.blocking(move |singles| {
            let of = || Ok(users_of(&name, &users(singles)?));
            singles.node().volumes.remove(&name, of)?;
            note(singles, "destroy", &name);
            singles.node().volumes.sync(&name)?;
            Ok(v1::RemoveVolumeResponse {})
        })
        .await
    }
}

fn note(singles: &Singles, action: &str, name: &str) {
    let driver = ("driver".to_owned(), "local".to_owned());
    singles.history().add("volume", action, (name, ""), [driver]);
}

fn wire(node: &Node, mut volume: Volume, users: &[User]) -> v1::Volume {
    if let Some(options) = volume.options.get_mut("o") {
        *options = without_secrets(options);
    }
    v1::Volume {
        driver: "local".to_owned(),
        mountpoint: node.volumes.mountpoint(&volume.name).display().to_string(),
        labels: volume.labels,
        options: volume.options,
        created_at: volume.created.map(timestamp),
        anonymous: volume.is_anonymous,
        used_by: users_of(&volume.name, users),
        name: volume.name,
        size: 0,
    }
}

/// A container or task that references volumes.
struct User {
    name: String,
    /// Names of its named and anonymous volumes.
    volumes: BTreeSet<String>,
}

impl User {
    fn new(name: String, own: Vec<String>, spec: &ContainerSpec) -> Self {
        let mounts = spec.mounts.iter().filter(|mount| mount.r#type() == MountType::Volume);
        let volumes = mounts.map(|mount| mount.source.clone()).chain(own).collect();
        Self { name, volumes }
    }
}

fn users_of(volume: &str, users: &[User]) -> Vec<String> {
    let users = users.iter().filter(|user| user.volumes.contains(volume));
    let names: BTreeSet<&String> = users.map(|user| &user.name).collect();
    names.into_iter().cloned().collect()
}

/// Returns all containers and tasks on the node that may reference volumes.
fn users(singles: &Singles) -> Result<Vec<User>, VolumeError> {
    let node = singles.node();
    let mut owned = node.volumes.by_user()?;
    let mut own = |container: &str| owned.remove(container).unwrap_or_default();
    let mut users = Vec::new();
    for single in singles.all() {
        let spec = single.record().config.unwrap_or_default().spec.unwrap_or_default();
        users.push(User::new(single.name(), own(&single.id), &spec));
    }
    let leaving: Vec<Task> = node.leaving().values().cloned().collect();
    for mut task in task::all(node).into_iter().chain(leaving) {
        let name = format!("{}.{}", task.service_name, task.slot);
        let is_over =
            node.statuses.status(&task.id).is_some_and(|status| status.state().is_terminal());
        if is_over && !node.images.has_snapshot(&task.id) {
            // An update or rollback reuses anonymous volumes even if the writable layer is gone.
            if !task.spent {
                users.push(User::new(name, own(&task.id), &ContainerSpec::default()));
            }
            continue;
        }
        // A task with an invalid template never gets a container.
        let _ = task::fill_in(node, &mut task);
        let spec = task.spec.unwrap_or_default().container.unwrap_or_default();
        users.push(User::new(name, own(&task.id), &spec));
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
        let users = [User::new("web".to_owned(), vec!["id7-1".to_owned()], &spec)];
        for (volume, expected) in
            [("data", true), ("id7-1", true), ("id77-1", false), ("/srv", false), ("data2", false)]
        {
            assert_eq!(!users_of(volume, &users).is_empty(), expected, "{volume}");
        }
    }
}

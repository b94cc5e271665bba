//! Describes to the standby of a mirror what a failover would start there.
//!
//! The standby receives the images and their credentials. It receives no environment and no other
//! secret until it runs a task.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::v1::{self, ContainerSpec, Mount, MountType, TaskSpec};
use shoal_proto::{NodeId, ServiceId};

use crate::access::service_image_limits;
use crate::store::{Service, Store, Volume};

/// Returns the services that `node` must be ready to run.
pub(super) fn services(store: &Store, node: NodeId) -> BTreeMap<ServiceId, &Service> {
    let volumes = store.node_volumes(node).filter(|volume| volume.standby() == Some(node));
    let users = volumes.flat_map(|volume| volume.services());
    let users = users.filter_map(|name| store.service_by_name(name));
    let all = users.flat_map(|service| with_sidecars(store, service));
    all.map(|service| (service.id, service)).collect()
}

/// Returns the nodes that may have a template of `service`.
pub(super) fn nodes(store: &Store, service: &Service) -> Vec<NodeId> {
    let volumes =
        with_sidecars(store, service).flat_map(|member| store.service_volumes(&member.spec.name));
    volumes.map(Arc::as_ref).filter_map(Volume::standby).collect()
}

/// Returns `service` and, if its stack has a mirror, the services that must run on the same node.
fn with_sidecars<'a>(store: &'a Store, service: &'a Service) -> impl Iterator<Item = &'a Service> {
    let joins = |sidecar: &Service, other: &Service| {
        sidecar.spec.task().colocated_services().contains(&other.spec.name.as_str())
    };
    let stack = service.stack.and_then(|id| store.stack(id));
    let stack =
        stack.filter(|stack| stack.spec.volumes.iter().any(|volume| volume.mirror_bytes > 0));
    let others =
        stack.into_iter().flat_map(move |stack| store.stack_services(stack.id)).map(Arc::as_ref);
    others.filter(move |other| joins(service, other) || joins(other, service)).chain([service])
}

/// Returns a task of `service` with only its images and the host paths that it reads.
pub(super) fn template(store: &Store, service: &Service) -> v1::Task {
    let spec = service.spec.task();
    let is_needed = |mount: &&Mount| match mount.r#type() {
        MountType::Image => true,
        MountType::Bind => {
            (mount.read_only || mount.shared_storage) && mount.docker_socket_role().is_none()
        }
        MountType::Volume | MountType::Tmpfs => false,
    };
    let container = ContainerSpec {
        image: spec.container().image.clone(),
        mounts: spec.container().mounts.iter().filter(is_needed).cloned().collect(),
        ..ContainerSpec::default()
    };

    v1::Task {
        service_id: service.id.to_string(),
        service_name: service.spec.name.clone(),
        spec: Some(TaskSpec {
            container: Some(container),
            placement: spec.placement.clone(),
            pull: spec.pull,
            pull_after: spec.pull_after,
            image_origin: spec.image_origin,
            ..TaskSpec::default()
        }),
        untrusted_tag: service.untrusted_tag,
        image_limits: service_image_limits(store, service),
        ..v1::Task::default()
    }
}

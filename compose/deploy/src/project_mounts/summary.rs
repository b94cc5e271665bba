//! Summarizes which services are pinned and which paths are copied, with one event per kind.

use std::collections::{BTreeMap, BTreeSet};

use shoal_compose::ProjectPath;
use shoal_proto::v1::{Mount, MountType, StackSpec};

use super::plan::{Delivery, Location};
use super::{Cluster, container_of, is_global, is_mount_of, mount_of, service_of};
use crate::{Event, MountNotice};

/// Describes `plan` and the other mounts of `spec`, to which the plan has not been applied yet.
pub(super) fn summarize(
    spec: &StackSpec,
    plan: &[(ProjectPath, Delivery)],
    cluster: &Cluster<'_>,
) -> Vec<Event> {
    let mut notices: BTreeMap<MountNotice, BTreeMap<String, BTreeSet<String>>> = BTreeMap::new();
    let mut add = |notice, source: String, service: &str| {
        notices.entry(notice).or_default().entry(source).or_default().insert(service.to_owned());
    };

    for (path, delivery) in plan {
        let Some((service, mount)) = service_of(spec, path).zip(mount_of(spec, path)) else {
            continue;
        };
        if let Some((notice, source)) = describe_delivery(path, mount, delivery, cluster) {
            add(notice, source, &service.name);
        }
    }

    if !cluster.is_single_node {
        for (service, mount) in pinning_mounts(spec, plan) {
            add(MountNotice::PinnedToData, mount.source.clone(), service);
        }
    }

    notices.into_iter().map(|(notice, sources)| Event::Mounts { notice, sources }).collect()
}

/// Returns the notice that applies to a delivery, if any, and the text that lists `path` in it.
fn describe_delivery(
    path: &ProjectPath,
    mount: &Mount,
    delivery: &Delivery,
    cluster: &Cluster<'_>,
) -> Option<(MountNotice, String)> {
    let source = path.path.clone();
    Some(match (delivery, &cluster.project_node) {
        (Delivery::Copy(_), Some(_)) => (MountNotice::Followed, source),
        (Delivery::Copy(_) | Delivery::ImageCopy, _) => (MountNotice::Copied, source),
        (Delivery::Direct { copy_obstacle: Some(reason) }, Some(project_node)) => (
            MountNotice::PinnedToNode { node: project_node.name.clone() },
            format!("{source} {reason}"),
        ),
        (Delivery::EachNode, _) if !mount.shared_storage && !cluster.is_single_node => {
            (MountNotice::PerNode, source)
        }
        (Delivery::Stored(Location::Volume { name, .. }), _) => {
            (MountNotice::InVolume, format!("{source} is volume {name}"))
        }
        (Delivery::Stored(Location::Snapshot { name, .. }), _) => {
            (MountNotice::CopiedToVolume, format!("{source} is volume {name}"))
        }
        (Delivery::Stored(Location::Host { path, .. }), _) => {
            (MountNotice::KeptOnNode, format!("{source} is {path}"))
        }
        (Delivery::Direct { .. } | Delivery::EachNode | Delivery::Inherited(_), _) => return None,
    })
}

/// Returns the mounts outside `plan` whose data pins a service to a node, with the service's name.
fn pinning_mounts<'a>(
    spec: &'a StackSpec,
    plan: &[(ProjectPath, Delivery)],
) -> Vec<(&'a str, &'a Mount)> {
    let mut pinning = Vec::new();
    for (index, service) in spec.services.iter().enumerate() {
        let Some(service) = service.spec.as_ref().filter(|service| !is_global(service)) else {
            continue;
        };
        let Some(container) = container_of(service) else { continue };

        for mount in &container.mounts {
            let is_data = mount.r#type() == MountType::Volume || !mount.read_only;
            let is_planned =
                plan.iter().any(|(path, _)| path.service == index && is_mount_of(mount, path));
            let is_mirrored = spec
                .volumes
                .iter()
                .any(|volume| volume.name == mount.source && volume.mirror_bytes > 0);
            if is_data && mount.is_node_local() && !is_planned && !is_mirrored {
                pinning.push((service.name.as_str(), mount));
            }
        }
    }
    pinning
}

//! Summarizes which services are pinned and which paths are copied, with one event per kind.

use std::collections::{BTreeMap, BTreeSet};

use shoal_compose::ProjectPath;
use shoal_proto::v1::{MountType, StackSpec};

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
        let source = path.path.clone();
        match (delivery, &cluster.home) {
            (Delivery::Copy(_), _) if mount.read_only || mount.disposable => {
                add(MountNotice::Copied, source, &service.name);
            }
            (Delivery::Copy(_), _) => add(MountNotice::WritableCopy, source, &service.name),
            (Delivery::Direct(Some(reason)), Some(home)) => {
                let notice = MountNotice::PinnedToNode { node: home.name.clone() };
                add(notice, format!("{source} {reason}"), &service.name);
            }
            (Delivery::EachNode, _) if !mount.shared_storage && !cluster.is_single_node => {
                add(MountNotice::PerNode, source, &service.name);
            }
            (Delivery::Stored(location), _) => {
                let (notice, place) = match location {
                    Location::Volume { name, .. } => {
                        (MountNotice::InVolume, format!("volume {name}"))
                    }
                    Location::Snapshot { name, .. } => {
                        (MountNotice::CopiedToVolume, format!("volume {name}"))
                    }
                    Location::Host { path, .. } => (MountNotice::KeptOnNode, path.clone()),
                };
                add(notice, format!("{source} is {place}"), &service.name);
            }
            (Delivery::Direct(_) | Delivery::EachNode | Delivery::Inherited(_), _) => {}
        }
    }
    for (index, service) in spec.services.iter().enumerate().filter(|_| !cluster.is_single_node) {
        let Some(service) = service.spec.as_ref().filter(|one| !is_global(one)) else { continue };
        for mount in container_of(service).iter().flat_map(|container| &container.mounts) {
            let is_data = mount.r#type() == MountType::Volume || !mount.read_only;
            let is_planned =
                plan.iter().any(|(path, _)| path.service == index && is_mount_of(mount, path));
            let is_mirrored =
                spec.volumes.iter().any(|one| one.name == mount.source && one.mirror_bytes > 0);
            if is_data && mount.is_node_local() && !is_planned && !is_mirrored {
                add(MountNotice::PinnedToData, mount.source.clone(), &service.name);
            }
        }
    }
    notices.into_iter().map(|(notice, sources)| Event::Mounts { notice, sources }).collect()
}

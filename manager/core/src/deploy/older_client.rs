//! Keeps a client of an older protocol version from erasing the fields of a spec that it does not
//! know.

use shoal_proto::RELEASE_0_1_PROTOCOL;
use shoal_proto::spec::selinux;
use shoal_proto::v1::{ContainerSpec, ServiceSpec};

/// Restores the fields that a client of `protocol` lost when it read `old` and sent it as `new`.
///
/// Each protocol version that adds fields gets its own block, which applies to all older clients.
pub fn restore_unknown_fields(protocol: u32, old: &ServiceSpec, new: &mut ServiceSpec) {
    // Fields of protocol version 10.
    if protocol <= RELEASE_0_1_PROTOCOL {
        restore_route_options(old, new);
        new.image_update.clone_from(&old.image_update);
        if let Some(container) = new.task.as_mut().and_then(|task| task.container.as_mut()) {
            restore_mount_options(old.task().container(), container);
        }
    }
}

fn restore_route_options(old: &ServiceSpec, new: &mut ServiceSpec) {
    for route in &mut new.routes {
        let before =
            old.routes.iter().find(|other| other.host == route.host && other.path == route.path);
        if let Some(before) = before {
            *route = route.clone().with_new_options_of(before.clone());
        }
    }
}

/// Restores the delivery of project files and the SELinux relabeling of mounts.
fn restore_mount_options(old: &ContainerSpec, new: &mut ContainerSpec) {
    for used in &mut new.payloads {
        let mut merged = old.payloads.iter().filter(|other| other.merge);
        used.merge = merged.any(|other| other.name == used.name && other.target == used.target);
    }

    if selinux::is_confined(new) {
        for mount in &mut new.mounts {
            let before = old
                .mounts
                .iter()
                .find(|other| other.source == mount.source && other.target == mount.target);
            mount.relabel = before.map(|before| before.relabel.clone()).unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{Mount, PayloadReference, TaskSpec};

    use super::*;

    fn spec(merge: bool, relabel: &str) -> ServiceSpec {
        let container = Some(ContainerSpec {
            security: vec!["label=type:container_t".to_owned()],
            payloads: vec![PayloadReference { merge, ..Default::default() }],
            mounts: vec![Mount { relabel: relabel.to_owned(), ..Default::default() }],
            ..Default::default()
        });
        ServiceSpec {
            task: Some(TaskSpec { container, ..Default::default() }),
            ..Default::default()
        }
    }

    #[test]
    fn only_a_current_client_removes_file_delivery_and_relabeling() {
        for (protocol, expected) in [(9, spec(true, "Z")), (10, spec(false, ""))] {
            let mut sent = spec(false, "");
            restore_unknown_fields(protocol, &spec(true, "Z"), &mut sent);
            assert_eq!(sent, expected);
        }
    }
}

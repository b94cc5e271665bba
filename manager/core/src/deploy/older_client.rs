//! Keeps a client of protocol version 9 from erasing the fields of a spec that it does not know.

use shoal_proto::Feature;
use shoal_proto::spec::selinux;
use shoal_proto::v1::ServiceSpec;

/// Restores the fields that a client of `protocol` lost when it read `old` and sent it as `new`.
pub fn restore_unknown_fields(protocol: u32, old: &ServiceSpec, new: &mut ServiceSpec) {
    if !Feature::RouteOptions.is_in(protocol) {
        crate::rules::ingress::compatibility::restore_options(old, new);
    }
    if !Feature::ImageUpdates.is_in(protocol) {
        new.image_update.clone_from(&old.image_update);
    }
    let old = old.task().container();
    let Some(new) = new.task.as_mut().and_then(|task| task.container.as_mut()) else { return };
    if !Feature::ProjectFiles.is_in(protocol) {
        for used in &mut new.payloads {
            let mut merged = old.payloads.iter().filter(|one| one.merge);
            used.merge = merged.any(|one| one.name == used.name && one.target == used.target);
        }
    }
    if !Feature::SelinuxLabels.is_in(protocol) && selinux::is_confined(new) {
        for mount in &mut new.mounts {
            let before = old
                .mounts
                .iter()
                .find(|one| one.source == mount.source && one.target == mount.target);
            mount.relabel = before.map(|one| one.relabel.clone()).unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{ContainerSpec, Mount, PayloadReference, TaskSpec};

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

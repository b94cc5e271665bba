//! Keeps a client of an older protocol version from erasing the fields of a spec that it does not
//! know.

use shoal_proto::spec::selinux;
use shoal_proto::v1::{ContainerSpec, ServiceSpec};
use shoal_proto::{Feature, RELEASE_0_1_PROTOCOL};

/// Restores the fields that a client of `protocol` lost when it read `old` and sent it as `new`.
///
/// Each protocol version that adds fields gets its own block, which applies to all older clients.
pub fn restore_unknown_fields(protocol: u32, old: &ServiceSpec, new: &mut ServiceSpec) {
    // Fields of protocol version 11.
    if !Feature::HttpHealthChecks.is_in(protocol) {
        restore_http_check(old, new);
    }
    if !Feature::JobLimits.is_in(protocol) {
        new.job_timeout = old.job_timeout;
    }
    if !Feature::FileImages.is_in(protocol) {
        restore_file_images(old, new);
    }

    // Fields of protocol version 10.
    if protocol <= RELEASE_0_1_PROTOCOL {
        restore_route_options(old, new);
        new.image_update.clone_from(&old.image_update);
        if let Some(container) = new.task.as_mut().and_then(|task| task.container.as_mut()) {
            restore_mount_options(old.task().container(), container);
        }
    }
}

/// Restores an HTTP health check, unless the client has replaced or disabled the check.
fn restore_http_check(old: &ServiceSpec, new: &mut ServiceSpec) {
    let container = new.task.as_mut().and_then(|task| task.container.as_mut());
    if let Some(check) = container.and_then(|container| container.healthcheck.as_mut())
        && let Some(before) = &old.task().container().healthcheck
        && check.test.is_empty()
    {
        check.http.clone_from(&before.http);
    }
}

/// Restores the images of project files, whose payloads are named after their contents.
fn restore_file_images(old: &ServiceSpec, new: &mut ServiceSpec) {
    let Some(container) = new.task.as_mut().and_then(|task| task.container.as_mut()) else {
        return;
    };
    for used in &mut container.payloads {
        let mut earlier = old.task().container().payloads.iter();
        let before = earlier.find(|other| other.kind == used.kind && other.name == used.name);
        used.image = before.map(|before| before.image.clone()).unwrap_or_default();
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
    fn older_client_keeps_an_http_check_unless_it_sets_a_command() {
        let checked = |test: &[&str], http: &str| {
            let mut service = spec(false, "");
            let container = service.task.as_mut().unwrap().container.as_mut().unwrap();
            let check = container.healthcheck.get_or_insert_default();
            check.test = test.iter().map(|word| (*word).to_owned()).collect();
            check.http = http.to_owned();
            service
        };
        for (protocol, test, expected) in
            [(10, &[][..], "80/up"), (10, &["NONE"][..], ""), (11, &[][..], "")]
        {
            let mut sent = checked(test, "");
            restore_unknown_fields(protocol, &checked(&[], "80/up"), &mut sent);
            assert_eq!(sent, checked(test, expected));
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

//! Finds the changes that lose or hide a service's data while the service stays healthy.

use shoal_proto::v1::{Mount, MountType, VolumeReplicas};

use super::{Kind, Review};
use crate::store::Service;
use crate::volume::{describe, mounts};

pub(super) fn detect(review: &mut Review<'_>) {
    let created = review.created_services();
    for (old, new) in review.services() {
        match new {
            Some(new) => review.updated_service(old, new),
            None => review.removed_service(old, &created),
        }
    }
}

pub(super) fn is_anonymous(mount: &Mount) -> bool {
    mount.r#type() == MountType::Volume && mount.source.is_empty()
}

pub(super) fn mount_at<'a>(service: &'a Service, target: &str) -> Option<&'a Mount> {
    let target = target.trim_end_matches('/');
    mounts::of_service(service).find(|mount| mount.target.trim_end_matches('/') == target)
}

/// Returns the device of a volume that is not a plain directory, such as an NFS export.
fn device(mount: &Mount) -> Option<&String> {
    mount.volume.as_ref()?.options.get("device")
}

impl Review<'_> {
    /// Returns how many anonymous volumes a task of the service has, including those of its image.
    pub(super) fn anonymous_volumes(&self, service: &Service) -> usize {
        let tasks = self.before.service_tasks(service.id).filter(|task| !task.storage_superseded);
        tasks.map(|task| task.status.anonymous_volumes.len()).max().unwrap_or(0)
    }

    fn removed_service(&mut self, old: &Service, created: &[&Service]) {
        if self.anonymous_volumes(old) > 0 {
            let name = &old.spec.name;
            let description = format!("deletes the anonymous volumes of service {name}");
            self.add(Kind::AnonymousVolume, name, &description);
        }

        // A service that is renamed together with its volume appears as a new service.
        for new in created {
            for mount in
                mounts::of_service(old).filter(|mount| mount_at(new, &mount.target).is_some())
            {
                self.named_mount(mount, new);
            }
        }
    }

    fn updated_service(&mut self, old: &Service, new: &Service) {
        for mount in mounts::of_service(old) {
            self.named_mount(mount, new);
        }

        let name = &old.spec.name;
        let count = self.anonymous_volumes(old);
        if count == 0 {
            return;
        }

        let listed: Vec<_> = mounts::of_service(old).filter(|mount| is_anonymous(mount)).collect();
        for Mount { target, .. } in &listed {
            if !mount_at(new, target).is_some_and(is_anonymous) {
                let description =
                    format!("deletes the anonymous volume at {target} of service {name}");
                self.add(Kind::AnonymousVolume, name, &description);
            }
        }

        let [was, now] =
            [old, new].map(|service| service.spec.task().placement.clone().unwrap_or_default());
        if now.constraints.iter().any(|constraint| !was.constraints.contains(constraint)) {
            let description = format!("may move service {name} away from its anonymous volumes");
            self.add(Kind::AnonymousVolume, name, &description);
        }
    }

    /// Checks that `service` still finds data where it had the mount `old`.
    fn named_mount(&mut self, old: &Mount, service: &Service) {
        let store = self.before;
        let stack = service.stack.and_then(|id| store.stack(id));
        let is_project_path = stack
            .is_some_and(|stack| old.source.starts_with(&format!("{}_project-", stack.spec.name)));
        let is_data = match old.r#type() {
            // A large read-only path gets a new volume for each version of its files.
            MountType::Volume if old.read_only && is_project_path => false,
            MountType::Volume => !old.source.is_empty() && !old.disposable,
            _ => !old.read_only && (old.is_node_local() || old.shared_storage),
        };
        if !is_data {
            return;
        }

        let has_data = match mount_at(service, &old.target) {
            None => old.read_only,
            Some(new) if new.source == old.source => {
                let is_split = new.replicas() == VolumeReplicas::Separate
                    && mounts::replicas(store, service, old) == VolumeReplicas::Shared;
                (&new.subpath, device(new)) == (&old.subpath, device(old)) && !is_split
            }
            // Another volume may be left over from a failed commit, so it proves nothing.
            Some(new) => new.external,
        };

        if !has_data {
            let name = &service.spec.name;
            let target = &old.target;
            let data = describe(&old.source);
            let description = format!(
                "starts service {name} on empty or other data at {target}, instead of the data in \
                 {data}"
            );
            self.add(Kind::OtherData, name, &description);
        }
    }
}

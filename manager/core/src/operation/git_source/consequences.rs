//! Finds the effects of a deploy that need approval: those that `ctl` would ask about, and those that
//! lose or hide data while the services stay healthy.
//!
//! An approval is compared with these descriptions, so they must not contain times or counts.

mod images;
mod settings;

use std::collections::BTreeSet;

use shoal_proto::v1::{
    DeployStackRequest, Mount, MountType, SecretChoice, StackSpec, VolumeReplicas,
};

pub use images::{ImageVolumes, images_to_inspect};

use crate::deploy::{DeployError, DeploySummary, is_from_same_source, keep_rotated_secrets};
use crate::store::{GitSource, Service, Stack, Store};
use crate::volume::{describe, mounts};
use crate::volume_operation::backup::policy;

/// Describes the effects of the deploy that turns `before` into `after`.
pub(super) fn of_deploy(
    [before, after]: [&Store; 2],
    source: &GitSource,
    request: &DeployStackRequest,
    summary: &DeploySummary,
    images: Option<&ImageVolumes>,
) -> Vec<String> {
    let mirrors = summary.removed_mirrors.iter();
    let found = mirrors.map(|name| format!("removes the mirror of volume {name}")).collect();
    let mut review = Review { before, after, found };

    let name = &source.status.stack;
    if let Some((old, new)) = before.stack_by_name(name).zip(after.stack_by_name(name)) {
        review.backups(old, new);
        if old.spec.source != new.spec.source {
            review.lost_variables(old, request);
        }

        for service in before.stack_services(old.id).filter(|service| !service.removing) {
            if let Some(next) = after.service(service.id).filter(|next| !next.removing) {
                review.kept_service(service, next, images);
                continue;
            }

            review.removed_service(service, summary);
            if source.spec.prune.is_none() && !is_from_same_source(old, &new.spec, service) {
                let name = &service.spec.name;
                review.add(format!("removes service {name}, which came from other compose files"));
            }
        }
    }

    if source.choices.secrets() == SecretChoice::Unspecified {
        for secret in request.spec.iter().flat_map(|spec| secret_conflicts(before, spec)) {
            review.add(format!(
                "replaces secret {secret}, which was rotated by hand; to keep it, run \"ctl stack \
                 sync {name} --keep-secrets\""
            ));
        }
    }

    review.found.into_iter().collect()
}

/// Returns the secrets that have changed both in the project and in the cluster.
pub(super) fn secret_conflicts(store: &Store, spec: &StackSpec) -> Vec<String> {
    match keep_rotated_secrets(store, &mut spec.clone(), SecretChoice::Unspecified) {
        Err(DeployError::RotatedSecrets { names }) => names,
        _ => Vec::new(),
    }
}

fn is_anonymous(mount: &Mount) -> bool {
    mount.r#type() == MountType::Volume && mount.source.is_empty()
}

fn mount_at<'a>(service: &'a Service, target: &str) -> Option<&'a Mount> {
    let target = target.trim_end_matches('/');
    mounts::of_service(service).find(|mount| mount.target.trim_end_matches('/') == target)
}

/// Returns the device of a volume that is not a plain directory, such as an NFS export.
fn device(mount: &Mount) -> Option<&String> {
    mount.volume.as_ref()?.options.get("device")
}

struct Review<'a> {
    before: &'a Store,
    after: &'a Store,
    found: BTreeSet<String>,
}

impl Review<'_> {
    fn add(&mut self, text: String) {
        self.found.insert(text.replace(char::is_control, " "));
    }

    fn backups(&mut self, old: &Stack, new: &Stack) {
        let before = self.before;
        let after = self.after;

        let mut ended = Vec::new();
        for volume in &old.spec.volumes {
            let Some(was) = volume.backup.as_ref().filter(|policy| !policy.disabled) else {
                continue;
            };
            let kept = new.spec.volumes.iter().find(|other| other.name == volume.name);
            let is_kept = kept.and_then(|kept| kept.backup.as_ref()).is_some_and(|now| {
                !now.disabled && (was.schedule.is_empty() || !now.schedule.is_empty())
            });
            ended.extend((!is_kept).then_some(&volume.name));
        }

        // A mount or a volume can also opt out of the cluster's policy.
        for service in after.stack_services(new.id).filter(|service| !service.removing) {
            let name = before.service(service.id).map_or(&service.spec.name, |old| &old.spec.name);
            for volume in
                before.service_volumes(name).filter(|volume| policy::has_policy(before, volume))
            {
                let mut used =
                    mounts::of_service(service).filter(|mount| mount.source == volume.source);
                if used.any(|mount| {
                    mount.disposable || policy::effective(after, volume, None).is_err()
                }) {
                    ended.push(&volume.source);
                }
            }
        }

        for name in ended {
            self.add(format!("removes the backup policy of {}", describe(name)));
        }
    }

    /// Returns how many anonymous volumes a task of the service has, including those of its image.
    fn anonymous_volumes(&self, service: &Service) -> usize {
        let tasks = self.before.service_tasks(service.id).filter(|task| !task.storage_superseded);
        tasks.map(|task| task.status.anonymous_volumes.len()).max().unwrap_or(0)
    }

    fn removed_service(&mut self, old: &Service, summary: &DeploySummary) {
        if self.anonymous_volumes(old) > 0 {
            self.add(format!("deletes the anonymous volumes of service {}", old.spec.name));
        }
        // A service that is renamed together with its volume appears as a new service.
        let after = self.after;
        for new in summary.created.iter().filter_map(|name| after.service_by_name(name)) {
            for mount in
                mounts::of_service(old).filter(|mount| mount_at(new, &mount.target).is_some())
            {
                self.named_mount(mount, new);
            }
        }
    }

    fn kept_service(&mut self, old: &Service, new: &Service, images: Option<&ImageVolumes>) {
        self.updated_service(old, new);
        self.run_settings(old, new);
        self.image_of_deployer(old, new);
        if let Some(images) = images {
            self.image_volumes(old, new, images);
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
                self.add(format!("deletes the anonymous volume at {target} of service {name}"));
            }
        }

        let [was, now] =
            [old, new].map(|service| service.spec.task().placement.clone().unwrap_or_default());
        if now.constraints.iter().any(|constraint| !was.constraints.contains(constraint)) {
            self.add(format!("may move service {name} away from its anonymous volumes"));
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
            self.add(format!(
                "starts service {name} on empty or other data at {target}, instead of the data in \
                 {data}"
            ));
        }
    }
}

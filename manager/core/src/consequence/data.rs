//! Finds the changes that lose or hide a service's data while the service stays healthy.

#[cfg(test)]
pub(super) mod tests;

use std::path::{Path, PathBuf};

use shoal_proto::spec::image_name;
use shoal_proto::v1::{Mount, MountType, ServiceSpec, SourceMount, VolumeReplicas};

use super::{Kind, Review};
use crate::rules::origin::Origin;
use crate::rules::revision::replicas;
use crate::stack::history;
use crate::store::{Service, Store, Task};
use crate::volume::{anonymous, describe, mounts};

/// Extensions that mark a host path as a single file, which the leader cannot examine.
const FILE_EXTENSIONS: &[&str] = &[
    "cfg", "cnf", "conf", "crt", "env", "hcl", "html", "ini", "json", "key", "lua", "pem", "php",
    "sh", "sock", "sql", "toml", "txt", "xml", "yaml", "yml",
];

pub(super) fn detect(review: &mut Review<'_>) {
    let created = review.created_services();
    for (old, new) in review.services() {
        match new {
            _ if review.is_migrating(old) => {}
            Some(new) if new.spec.task == old.spec.task => {}
            Some(new) => review.check_updated_service(old, new),
            None => review.check_replaced_service(old, &created),
        }
    }
}

/// Returns whether the mount's source keeps data that outlives the service's tasks.
pub(super) fn is_persistent(mount: &Mount) -> bool {
    match mount.r#type() {
        MountType::Volume => {
            let is_in_memory = volume_option(mount, "type") == Some("tmpfs");
            !mount.source.is_empty() && !mount.disposable && !is_in_memory
        }
        _ => !mount.read_only && (mount.is_node_local() || mount.shared_storage),
    }
}

pub(super) fn mount_at<'a>(service: &'a Service, target: &str) -> Option<&'a Mount> {
    mounts::of_service(service).find(|mount| Path::new(&mount.target) == Path::new(target))
}

/// Returns the innermost mount at or above `path`.
pub(super) fn mount_containing<'a>(service: &'a Service, path: &str) -> Option<&'a Mount> {
    mounts::of_service(service)
        .filter(|mount| Path::new(path).starts_with(&mount.target))
        .max_by_key(|mount| mount.target.len())
}

/// Returns whether the source of a mount of `service` may have data.
pub(super) fn may_be_written(store: &Store, service: &Service, mount: &Mount) -> bool {
    if !mount.is_node_local() {
        return true;
    }

    let records = store.service_volumes(&service.spec.name);
    let records: Vec<_> = records.filter(|volume| volume.source == mount.source).collect();
    // A task can start before its node has reported the volume.
    let has_mounted = |task: &Task| {
        task.had_container() && mounts::of_task(&task.spec).any(|used| used.source == mount.source)
    };
    let is_unreported = records.iter().all(|volume| volume.is_unwritten())
        && store.service_tasks(service.id).any(|task| has_mounted(task));
    is_unreported
        || records.iter().any(|volume| volume.holds_data())
        || store.copies(&mount.source).any(|(_, copy)| !copy.empty)
}

fn volume_option<'a>(mount: &'a Mount, name: &str) -> Option<&'a str> {
    mount.volume.as_ref()?.options.get(name).map(String::as_str)
}

/// Returns what `mount` shows at `path`: the device, such as an NFS export, and the volume or host
/// path with the path inside it.
fn location<'a>(mount: &'a Mount, path: &str) -> Option<(Option<&'a str>, PathBuf)> {
    let rest = Path::new(path).strip_prefix(&mount.target).ok()?;
    let source = Path::new(&mount.source).join(&mount.subpath).join(rest);
    Some((volume_option(mount, "device"), source))
}

/// Returns the project path that the latest revision of its stack gives `service` at `target`.
fn project_path<'a>(store: &'a Store, service: &Service, target: &str) -> Option<&'a SourceMount> {
    let source = store.stack_revisions(service.stack?).next_back()?.source.as_ref()?;
    source.mounts.iter().find(|path| path.service == service.spec.name && path.target == target)
}

/// Returns whether `mount` is a volume that holds a path of the project of `service`.
fn is_project_volume(store: &Store, service: &Service, mount: &Mount) -> bool {
    let stack = service.stack.and_then(|id| store.stack(id));
    stack.is_some_and(|stack| mount.source.starts_with(&format!("{}_project-", stack.spec.name)))
}

/// Returns whether the host or project path of `mount` is a single file.
fn is_single_file(store: &Store, service: &Service, mount: &Mount) -> bool {
    if let Some(path) = project_path(store, service, &mount.target) {
        return path.is_file;
    }
    let name = Path::new(&mount.target).file_name().and_then(|name| name.to_str());
    let extension = name.and_then(|name| name.rsplit_once('.')).map(|(_, extension)| extension);
    extension.is_some_and(|extension| FILE_EXTENSIONS.contains(&extension))
}

/// Returns whether `new` has a mount at or above the target of `mount` that `old` did not have.
fn is_replaced(old: &Service, mount: &Mount, new: &Service) -> bool {
    let target = &mount.target;
    mount_containing(new, target).is_some_and(|other| {
        let earlier = mount_at(old, &other.target);
        earlier.is_none_or(|earlier| location(earlier, target) != location(other, target))
    })
}

impl Review<'_> {
    /// Returns whether the service's stack has not been opened yet. Its data is then only a copy.
    pub(super) fn is_migrating(&self, service: &Service) -> bool {
        let stack = service.stack.and_then(|id| self.after.stack(id));
        stack.is_some_and(|stack| stack.cutover.is_some())
    }

    /// Checks a removed service. If it is renamed together with its volume, its successor is among
    /// the `created` services.
    fn check_replaced_service(&mut self, old: &Service, created: &[&Service]) {
        let repository = image_name::repository(old.image());
        for mount in mounts::of_service(old) {
            let is_successor = |new: &&Service| {
                image_name::repository(new.image()) == repository
                    && mount_at(new, &mount.target).is_some()
            };
            let successors: Vec<&Service> = created.iter().copied().filter(is_successor).collect();
            if let Some(new) = successors.first()
                && successors.iter().all(|new| self.loses_data(old, mount, new))
            {
                self.add_other_data(mount, new);
            }
        }
    }

    fn check_updated_service(&mut self, old: &Service, new: &Service) {
        for mount in mounts::of_service(old) {
            if self.loses_data(old, mount, new) {
                self.add_other_data(mount, new);
            }
        }
    }

    /// Returns whether `new` lacks data that `old` has in `mount`.
    fn loses_data(&self, old: &Service, mount: &Mount, new: &Service) -> bool {
        let is_abandoned = self.request.abandoned_paths.contains(&mount.source);
        let is_safe = || {
            self.finds_data(old, mount, new)
                || self.keeps_taken_over_data(old, mount, new)
                || self.is_restored_for(mount, new)
                || self.follows_project(old, mount, new)
                || self.is_harmless_path_change(old, mount, new)
        };
        is_persistent(mount)
            && (is_abandoned || !is_safe())
            && !self.undoes_addition(old, mount, new)
            && may_be_written(self.before, old, mount)
    }

    /// Returns whether `new` returns to an anonymous volume whose data `mount` has taken over. Its tasks
    /// then go on mounting the named volume.
    fn keeps_taken_over_data(&self, old: &Service, mount: &Mount, new: &Service) -> bool {
        anonymous::of_service(self.before, old).any(|(volume, entry)| {
            (&volume.source, &entry.target) == (&mount.source, &mount.target)
                && anonymous::is_wanted(new.spec.task(), entry)
        })
    }

    /// Returns whether `new` mounts the source of `mount` with the data of its own backup, which suits
    /// the path that `new` uses.
    fn is_restored_for(&self, mount: &Mount, new: &Service) -> bool {
        self.request.restored_sources.contains(&mount.source)
            && mounts::of_service(new).any(|other| other.source == mount.source)
    }

    /// Returns whether `mount` is a host or project path that is only removed, or is a single file.
    /// Its contents stay where the user sees them. No user attends a Git sync, so it still waits.
    fn is_harmless_path_change(&self, old: &Service, mount: &Mount, new: &Service) -> bool {
        let is_path =
            mount.r#type() == MountType::Bind || is_project_volume(self.before, old, mount);
        if !is_path || self.request.origin == Origin::GitSync {
            return false;
        }
        !is_replaced(old, mount, new) || is_single_file(self.before, old, mount)
    }

    /// Returns whether `new` has the same data at the target of `mount`, or needs none.
    fn finds_data(&self, old: &Service, mount: &Mount, new: &Service) -> bool {
        let target = &mount.target;
        if let Some(outer) = mount_containing(new, target)
            && location(outer, target) == location(mount, target)
        {
            let has_replicas = [old, new].iter().all(|service| replicas(&service.spec) > Some(1));
            let is_split = has_replicas
                && outer.replicas() == VolumeReplicas::Separate
                && mounts::replicas(self.before, old, mount) == VolumeReplicas::Shared;
            return !is_split;
        }

        match mount_at(new, target) {
            None => mount.read_only,
            // Another volume may be left over from a failed deploy, so it proves nothing.
            Some(other) => other.external && other.source != mount.source,
        }
    }

    /// Returns whether `mount` delivers project files, and `new` gets them from the deployed project.
    fn follows_project(&self, old: &Service, mount: &Mount, new: &Service) -> bool {
        if mount.r#type() == MountType::Volume {
            // A large read-only path gets a new volume for each version of its files.
            return mount.read_only && is_project_volume(self.before, old, mount);
        }

        let target = &mount.target;
        let paths =
            project_path(self.before, old, target).zip(project_path(self.after, new, target));
        let Some((was, now)) = paths else { return false };
        let is_delivered = match mount_at(new, target) {
            Some(other) => other.source == now.host_path && other.node_id == mount.node_id,
            None => new.spec.task().container().payloads.iter().any(|copy| copy.target == *target),
        };
        was.path == now.path && is_delivered
    }

    /// Returns whether a rollback drops a mount that only the change being rolled back has added.
    pub(super) fn undoes_addition(&self, old: &Service, mount: &Mount, new: &Service) -> bool {
        let is_plain_undo = match self.request.origin {
            Origin::AutomaticRollback => true,
            // The volume that the mount has replaced lacks everything that was written since.
            Origin::Rollback => mount_at(new, &mount.target).is_none(),
            _ => false,
        };
        is_plain_undo && is_newly_added(self.before, old, mount)
    }

    fn add_other_data(&mut self, mount: &Mount, service: &Service) {
        let name = &service.spec.name;
        let target = &mount.target;
        let data = describe(&mount.source);
        let description = format!(
            "starts service {name} on empty or other data at {target}, instead of the data in {data}"
        );
        self.add(Kind::OtherData, name, &description);
    }
}

/// Returns whether the previous revision of `service`, or that of its stack, lacks `mount`.
fn is_newly_added(store: &Store, service: &Service, mount: &Mount) -> bool {
    let has_mount = |spec: &ServiceSpec| {
        mounts::of_task(spec.task()).any(|other| {
            other.target == mount.target
                && location(other, &mount.target) == location(mount, &mount.target)
        })
    };

    let mut newest_first = store.revisions(service.id).rev();
    let previous = newest_first.find(|revision| revision.spec_version != service.spec_version);
    let is_new_in_service = previous.is_some_and(|revision| !has_mount(&revision.spec));

    let previous = service.stack.and_then(|id| {
        let number = history::previous_revision(store, store.stack(id)?)?;
        store.stack_revisions(id).find(|revision| revision.id.number == number)
    });
    let is_new_in_stack = previous.is_some_and(|revision| {
        !revision.snapshot.services.iter().flat_map(|declared| &declared.spec).any(has_mount)
    });
    is_new_in_service || is_new_in_stack
}

//! Finds the changes after which a service does without the data in its anonymous volumes.

use std::path::Path;

use shoal_proto::spec::image_name;
use shoal_proto::v1::{AnonymousMount, VolumeReplicas};

use super::data::mount_at;
use super::{Kind, Review, remaining};
use crate::rules::origin::Origin;
use crate::rules::placement::PlacementRules;
use crate::store::{Service, Store, Task};
use crate::volume::anonymous::{self, SlotVolume};
use crate::volume::mounts;

pub(super) fn detect(review: &mut Review<'_>) {
    for (old, new) in review.services() {
        if let Some(new) = new.filter(|new| new.spec.task != old.spec.task)
            && !review.is_migrating(old)
        {
            review.check_listed_mounts(old, new);
            review.check_taken_over_data(old, new);
            review.check_constraints(old, new);
        }
    }

    let created = review.created_services();
    if !created.is_empty() && review.wants(Kind::OtherData) {
        review.check_abandoned_data(&created);
    }
    for new in created {
        review.check_kept_data(new);
    }
}

/// Returns the tasks of `service` whose anonymous volumes may have data that a slot continues with. A
/// job has none, because each run starts with new volumes.
pub(super) fn holders<'a>(
    store: &'a Store,
    service: &'a Service,
) -> impl Iterator<Item = &'a Task> {
    let tasks = store.service_tasks(service.id).map(|task| &**task);
    tasks.filter(|task| {
        !service.is_job() && !task.storage_superseded && anonymous::task_has_data(store, task)
    })
}

/// Returns whether `entry` is for `target`, or may be because its node has not reported yet.
fn is_at(entry: &AnonymousMount, target: &str) -> bool {
    entry.target.is_empty() || Path::new(&entry.target) == Path::new(target)
}

impl Review<'_> {
    /// Returns whether `old` has data in an anonymous volume at `target` that no named volume of `new`
    /// takes over.
    pub(super) fn leaves_anonymous_data(&self, old: &Service, target: &str, new: &Service) -> bool {
        let mut written = anonymous::written(self.before, old);
        self.has_unrecorded_data(old)
            || written.any(|found| is_at(found.1, target) && !self.is_taken_over(found, new))
    }

    /// Returns whether `old` has data in an anonymous volume at `target`.
    pub(super) fn has_anonymous_data(&self, old: &Service, target: &str) -> bool {
        self.has_unrecorded_data(old)
            || anonymous::written(self.before, old).any(|(_, entry)| is_at(entry, target))
    }

    fn has_unrecorded_data(&self, service: &Service) -> bool {
        holders(self.before, service).any(|task| {
            let mut names = task.status.anonymous_volumes.iter();
            names.any(|name| anonymous::record(self.before, task, name).is_none())
        })
    }

    /// Returns whether a named volume of `new` is sure to get the data: no other task can write first.
    fn is_taken_over(&self, found: SlotVolume<'_>, new: &Service) -> bool {
        let store = self.after;
        let Some(heir) = anonymous::heir(store, new, new.spec.task(), found) else { return false };
        let is_own = anonymous::is_pinning(new)
            || new.is_global()
            || mounts::replicas(store, new, heir) == VolumeReplicas::Separate;
        let mut others = store.services().filter(|other| other.id != new.id);
        is_own
            && !others.any(|other| {
                mounts::of_service(other)
                    .any(|mount| mount.source == heir.source && !mount.read_only)
            })
    }

    pub(super) fn add_left_behind(&mut self, service: &Service, target: &str) {
        let name = &service.spec.name;
        let description =
            format!("starts service {name} without the data in its anonymous volume at {target}");
        self.add(Kind::AnonymousVolume, name, &description);
    }

    fn check_listed_mounts(&mut self, old: &Service, new: &Service) {
        let listed = mounts::of_service(old).filter(|mount| mount.is_anonymous());
        for mount in listed.filter(|mount| !mount.read_only && !mount.disposable) {
            let target = &mount.target;
            let is_kept = mount_at(new, target).is_some_and(|mount| mount.is_anonymous());
            if !is_kept
                && !self.undoes_addition(old, mount, new)
                && self.leaves_anonymous_data(old, target, new)
            {
                self.add_left_behind(old, target);
            }
        }
    }

    /// Checks the named volumes that `old` mounts in the place of anonymous volumes.
    fn check_taken_over_data(&mut self, old: &Service, new: &Service) {
        for (volume, entry) in anonymous::of_service(self.before, old) {
            let is_in_use = !volume.is_anonymous() && !entry.unmounted && volume.holds_data();
            let is_replaced = mount_at(new, &entry.target)
                .is_some_and(|mount| !mount.is_anonymous() && mount.source != volume.source);
            if is_in_use && is_replaced {
                let (name, target) = (&new.spec.name, &entry.target);
                let description = format!(
                    "starts service {name} on empty or other data at {target}, instead of the data \
                     in {volume}"
                );
                self.add(Kind::OtherData, name, &description);
            }
        }
    }

    /// Checks that the new constraints move no task away from its anonymous volumes.
    fn check_constraints(&mut self, old: &Service, new: &Service) {
        let origin = self.request.origin;
        // The tasks of a global service never move, and an excluded node keeps their volumes. If a
        // failed deploy has moved the tasks, it has also created their volumes.
        if new.is_global() || origin == Origin::AutomaticRollback {
            return;
        }

        let store = self.before;
        let excludes = |constraints: &[String], task: &Task| {
            let node = task.node.and_then(|id| store.node(id));
            let rules = PlacementRules::from_constraints(constraints);
            node.is_some_and(|node| rules.violation(node).is_some())
        };
        let [was, now] = [old, new].map(|service| &service.spec.task().placement().constraints);
        // An earlier deploy has had the consent for a task that is still on its way out.
        let was_leaving =
            |task: &Task| task.spec.placement().constraints != *was && excludes(was, task);
        // Until an update has finished, the previous node keeps the slot's volumes for a rollback.
        let returns_to_data = |task: &Task| {
            origin == Origin::Rollback
                && holders(store, old).any(|other| other.slot == task.slot && !excludes(now, other))
        };

        let leaves =
            |task: &Task| excludes(now, task) && !was_leaving(task) && !returns_to_data(task);
        if was != now && holders(store, old).any(leaves) {
            let name = &old.spec.name;
            let description = format!("moves service {name} away from its anonymous volumes");
            self.add(Kind::AnonymousVolume, name, &description);
        }
    }

    /// Checks that a recreated service mounts the data that was kept at its removal.
    fn check_kept_data(&mut self, new: &Service) {
        if self.is_migrating(new) || new.is_job() || self.request.origin == Origin::Restore {
            return;
        }

        let paths = self.request.images.and_then(|images| images.get(new.image()));
        let copies = &new.spec.task().container().payloads;
        for (volume, entry) in anonymous::written(self.after, new) {
            let is_left = match mount_at(new, &entry.target) {
                // A written copy of a project file is kept in an anonymous volume too.
                _ if copies.iter().any(|copy| is_at(entry, &copy.target)) => false,
                Some(mount) => {
                    let is_same = mount.is_anonymous() || mount.source == volume.name;
                    !is_same && !self.is_taken_over((volume, entry), new)
                }
                None => paths.is_some_and(|paths| !paths.iter().any(|path| is_at(entry, path))),
            };
            if is_left {
                self.add_left_behind(new, &entry.target);
            }
        }
    }

    /// Checks that no `created` service takes the place of a removed service without getting its data.
    fn check_abandoned_data(&mut self, created: &[&Service]) {
        let Self { before, after, request, .. } = *self;
        let is_claimed = |entry: &AnonymousMount| {
            let owner = entry.service_id.parse().ok().and_then(|id| remaining(after, id));
            owner.is_some() || created.iter().any(|new| new.spec.name == entry.service)
        };
        let written = before.volumes().filter(|volume| anonymous::has_data(before, volume));
        let entries = written.filter(|volume| volume.is_anonymous());
        let entries = entries.flat_map(|volume| &volume.anonymous_mounts);

        for entry in entries.filter(|entry| !entry.unmounted && !entry.stack.is_empty()) {
            let is_removed_now =
                entry.service_id.parse().is_ok_and(|id| remaining(before, id).is_some());
            let has_target = |new: &Service| {
                let paths = request.images.and_then(|images| images.get(new.image()));
                mount_at(new, &entry.target).is_some_and(|mount| !mount.disposable)
                    || paths.into_iter().flatten().any(|path| is_at(entry, path))
            };
            let is_successor = |new: &&&Service| {
                let is_same_program =
                    image_name::repository(new.image()) == image_name::repository(&entry.image);
                anonymous::stack_name(after, new) == entry.stack
                    && !new.is_job()
                    && anonymous::written(after, new).next().is_none()
                    && (is_same_program || (is_removed_now && has_target(new)))
            };

            if let Some(new) = created.iter().find(is_successor).filter(|_| !is_claimed(entry)) {
                let name = &new.spec.name;
                let AnonymousMount { service, target, .. } = entry;
                let description = format!(
                    "starts service {name} without the data that service {service} has written to \
                     its anonymous volume at {target}"
                );
                self.add(Kind::OtherData, name, &description);
            }
        }
    }
}

//! Ranks changes by how much of a manager's reserve they may use while its disk is full.

use shoal_proto::v1::{RunState, VolumeState, service_mode::Mode};

use crate::store::{Change, Key, Object, Service, Store};

/// The reason for which a set of changes needs space in the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpaceClaim {
    /// Any other request of a user.
    Addition,
    /// The work of the control loops, and the reports of nodes.
    Upkeep,
    /// A request that stops, restarts, scales down or removes something, and so may free space.
    Relief,
}

impl SpaceClaim {
    /// Ranks `changes` to `store`. `is_requested` says whether they come from a user.
    #[must_use]
    pub fn of(store: &Store, changes: &[Change], is_requested: bool) -> Self {
        if !is_requested {
            Self::Upkeep
        } else if changes.iter().any(|change| frees_space(store, change))
            && !changes.iter().any(adds_data)
        {
            Self::Relief
        } else {
            Self::Addition
        }
    }
}

fn frees_space(store: &Store, change: &Change) -> bool {
    match change {
        // Any update can expire a revision.
        Change::Delete { key, .. } => !matches!(key, Key::Revision(_) | Key::StackRevision(_)),
        Change::Put { object: Object::Stack(stack), .. } => stack.removing,
        Change::Put { object: Object::Volume(volume), .. } => volume.state == VolumeState::Removed,
        Change::Put { object: Object::Service(new), .. } => {
            store.service(new.id).is_some_and(|old| ends_tasks(old, new))
        }
        _ => false,
    }
}

/// Returns whether the change stores a new secret, config or set of project files.
fn adds_data(change: &Change) -> bool {
    matches!(change, Change::Put { expected: 0, object: Object::Payload(_) })
}

fn ends_tasks(old: &Service, new: &Service) -> bool {
    let is_stopping = new.run.state() != RunState::Started && new.run.state() != old.run.state();
    let is_scaled_down = replicas(new).zip(replicas(old)).is_some_and(|(new, old)| new < old);
    let restarts = |service: &Service| service.spec.task.as_ref().map(|task| task.force_update);
    new.removing || is_stopping || is_scaled_down || restarts(new) != restarts(old)
}

fn replicas(service: &Service) -> Option<u64> {
    match service.spec.mode.as_ref()?.mode.as_ref()? {
        Mode::Replicated(mode) => Some(mode.replicas),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::SpaceClaim::{Addition, Relief, Upkeep};
    use super::*;
    use crate::testing::{Cluster, service, service_spec, spec_of, task_spec_of};

    #[test]
    fn only_a_request_that_ends_tasks_is_a_relief() {
        type Edit = fn(&mut Service);
        let cases: [(&str, Edit, SpaceClaim); 7] = [
            ("removal", |web| web.removing = true, Relief),
            ("stop", |web| web.run.set_state(RunState::Stopped), Relief),
            ("restart", |web| web.run.set_state(RunState::Restarting), Relief),
            ("forced update", |web| task_spec_of(web).force_update += 1, Relief),
            ("scale down", |web| spec_of(web).mode = service_spec("", 1).mode, Relief),
            ("scale up", |web| spec_of(web).mode = service_spec("", 3).mode, Addition),
            ("other update", |web| web.spec_version += 1, Addition),
        ];

        let mut cluster = Cluster::default();
        cluster.put(service(1, "web", 2));
        for (name, edit, expected) in cases {
            let mut web = service(1, "web", 2);
            edit(&mut web);
            let changes = [Change::Put { expected: 1, object: web.into() }];
            assert_eq!(SpaceClaim::of(&cluster.store, &changes, true), expected, "{name}");
            assert_eq!(SpaceClaim::of(&cluster.store, &changes, false), Upkeep, "{name}");
        }
    }
}

//! Ranks changes by how much of a manager's reserve they may use while its disk is full.

use std::collections::BTreeSet;

use shoal_proto::v1::{NodeCondition, NodeState, RunState, VolumeState, service_mode::Mode};

use crate::store::{Change, Key, Node, Object, Service, Store};

/// The reason for which a set of changes needs space in the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpaceClaim {
    /// Any other request of a user.
    Addition,
    /// The work of the control loops, and the reports of nodes.
    Upkeep,
    /// A request that restarts a service, which discards the writable layers of its tasks.
    Restart,
    /// A request that stops, scales down or removes something, and so may free space.
    Relief,
}

impl SpaceClaim {
    /// Ranks `changes` to `store`. `is_requested` says whether they come from a user.
    #[must_use]
    pub fn of(store: &Store, changes: &[Change], is_requested: bool) -> Self {
        if !is_requested {
            Self::Upkeep
        } else if changes.iter().any(adds_data) {
            Self::Addition
        } else if changes.iter().any(|change| frees_space(store, change)) {
            Self::Relief
        } else if changes.iter().any(|change| restarts(store, change)) {
            Self::Restart
        } else {
            Self::Addition
        }
    }
}

/// Returns the Raft IDs of the managers whose nodes report a full disk. If there is one, the managers
/// that are down are included, because they cannot take its place in a quorum.
#[must_use]
pub fn managers_without_room(store: &Store) -> BTreeSet<u64> {
    let managers = || store.nodes().filter_map(|node| Some((node.raft_id?.get(), node)));
    let is_full = |node: &Node| {
        matches!(node.condition(), Some(NodeCondition::DiskFull | NodeCondition::RaftLogUnwritable))
    };
    if !managers().any(|(_, node)| is_full(node)) {
        return BTreeSet::new();
    }

    let has_no_room = |node: &Node| is_full(node) || node.status.state() == NodeState::Down;
    managers().filter(|(_, node)| has_no_room(node)).map(|(id, _)| id).collect()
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
    let is_scaled_down = replicas(new).zip(replicas(old)).is_some_and(|(new, old)| new < old);
    new.removing || enters(old, new, RunState::Stopped) || is_scaled_down
}

fn restarts(store: &Store, change: &Change) -> bool {
    let Change::Put { object: Object::Service(new), .. } = change else { return false };
    let forced = |service: &Service| service.spec.task.as_ref().map(|task| task.force_update);
    store
        .service(new.id)
        .is_some_and(|old| enters(old, new, RunState::Restarting) || forced(new) != forced(old))
}

fn enters(old: &Service, new: &Service, state: RunState) -> bool {
    new.run.state() == state && old.run.state() != state
}

fn replicas(service: &Service) -> Option<u64> {
    match service.spec.mode.as_ref()?.mode.as_ref()? {
        Mode::Replicated(mode) => Some(mode.replicas),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::SpaceClaim::{Addition, Relief, Restart, Upkeep};
    use super::*;
    use crate::testing::{Cluster, service, service_spec, spec_of, task_spec_of};

    #[test]
    fn only_a_request_that_ends_tasks_is_a_relief() {
        type Edit = fn(&mut Service);
        let cases: [(&str, Edit, SpaceClaim); 7] = [
            ("removal", |web| web.removing = true, Relief),
            ("stop", |web| web.run.set_state(RunState::Stopped), Relief),
            ("restart", |web| web.run.set_state(RunState::Restarting), Restart),
            ("forced update", |web| task_spec_of(web).force_update += 1, Restart),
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

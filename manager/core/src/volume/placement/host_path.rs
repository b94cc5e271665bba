//! Placement for bind mounts. Data is identified by node and path, so services whose constraints
//! select different nodes may use the same path independently.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use shoal_proto::NodeId;
use shoal_proto::v1::{Mount, NodeState, VolumeState};

use super::{Request, Requirement, Unavailable, is_bound, require_record};
use crate::store::Volume;
use crate::volume::mounts::FIRST_SLOT;
use crate::volume::node_names;
use crate::volume::written_sources::SlotSources;

impl Request<'_> {
    /// Narrows `requirement` to the nodes on which the bind mount finds its data.
    pub(super) fn restrict_path(
        &self,
        mount: &Mount,
        written: &impl Deref<Target = SlotSources>,
        requirement: &mut Requirement,
    ) -> Result<(), Unavailable> {
        requirement.is_tracked &= self.pinned_node.is_none();
        if requirement.is_tracked && mount.read_only {
            self.follow_writer(written, requirement);
        }

        let store = self.store;
        let name = requirement.name.clone();
        let records = requirement.is_tracked.then(|| store.volumes_named(&name));
        let records = records.into_iter().flatten().filter(|record| !record.storage.backup_only);
        let (records, of_other_slots): (Vec<_>, Vec<_>) = records.partition(|record| {
            requirement.slot.is_none_or(|slot| record.slot.unwrap_or(FIRST_SLOT) == slot)
        });
        let is_own = |record: &&&Arc<Volume>| record.user(&self.service.spec.name).is_some();
        let taken = of_other_slots.iter().filter(|record| record.slot.is_some() || is_own(record));
        requirement.excluded = taken.filter_map(|record| record.node).collect();

        let project_node = store.host(&mount.node_id).map(|node| node.id);
        // Prefer a record with data, then a record on the project's node, then the lowest slot.
        let own_record = records
            .iter()
            .filter(is_own)
            .min_by_key(|record| (record.is_unwritten(), record.node != project_node, record.slot));
        if let Some(record) = own_record {
            require_record(store, record, requirement)?;
        }
        if requirement.only.is_some() {
            return Ok(());
        }

        if !mount.node_id.is_empty() {
            return self.restrict_to_project(mount, requirement);
        }

        if !requirement.is_tracked {
            return Ok(());
        }
        match own_record.filter(|record| record.state == VolumeState::Reset) {
            Some(reset) => {
                // Unlike a volume, a host directory is never renamed to free its place.
                requirement.excluded.extend(reset.nodes().filter(|id| Some(*id) != reset.node));
                self.check_all_reported(&name)
            }
            None => self.join_others(mount, &records, written, requirement),
        }
    }

    /// Restricts a project path to the node that the project was deployed on.
    fn restrict_to_project(
        &self,
        mount: &Mount,
        requirement: &mut Requirement,
    ) -> Result<(), Unavailable> {
        let host = self.store.host(&mount.node_id);

        // The files of a lost node may have been restored on another.
        let is_up = host.is_some_and(|node| node.status.state() == NodeState::Ready);
        if let Some(record) = self.backup_record(mount)
            && !is_up
            && !requirement.is_tracked
        {
            return require_record(self.store, record, requirement);
        }

        let name = requirement.name.clone();
        let node = host.ok_or(Unavailable::ProjectNodeRemoved { name })?;
        requirement.only = Some(BTreeSet::from([node.id]));
        Ok(())
    }

    /// Ties a read-only mount to the path that another service writes to, if there is such a path.
    fn follow_writer(
        &self,
        written: &impl Deref<Target = SlotSources>,
        requirement: &mut Requirement,
    ) {
        let has_other_user = |record: &Arc<Volume>| {
            !record.storage.backup_only
                && record.users.iter().any(|user| user.service != self.service.spec.name)
        };
        let paths = written.overlapping(&requirement.name);
        if paths.contains(&requirement.name.as_str())
            || self.store.volumes_named(&requirement.name).any(has_other_user)
        {
            return;
        }

        match paths.into_iter().min().map(str::to_owned) {
            Some(path) => {
                requirement.source = path.clone();
                requirement.name = path;
                requirement.target.clear();
            }
            None => requirement.is_tracked = false,
        }
    }

    /// Places a service that has not used the path where other services have written to it.
    fn join_others(
        &self,
        mount: &Mount,
        records: &[&Arc<Volume>],
        written: &impl Deref<Target = SlotSources>,
        requirement: &mut Requirement,
    ) -> Result<(), Unavailable> {
        let store = self.store;
        let name = requirement.name.clone();

        let bound = || records.iter().filter(|record| is_bound(store, record));
        let in_use = bound().filter(|record| record.services().next().is_some());
        let mut nodes = self.eligible(in_use.filter_map(|record| record.node));
        if nodes.is_empty() {
            nodes = self.eligible(bound().filter_map(|record| record.node));
        }

        if nodes.is_empty() {
            let is_unconstrained =
                self.spec.placement.iter().all(|placement| placement.constraints.is_empty());
            if let Some(on_removed_node) = bound().next()
                && is_unconstrained
            {
                return require_record(store, on_removed_node, requirement);
            }

            self.check_all_reported(&name)?;
            // Nodes remember paths that were first used after the cluster was backed up.
            let unrecorded = store.copies(&name).filter(|(node, copy)| {
                !copy.stale && store.node_volumes(node.id).all(|record| record.name != name)
            });
            nodes = self.eligible(unrecorded.map(|(node, _)| node.id));
        }

        if nodes.len() > 1 && !mount.read_only {
            return Err(Unavailable::Ambiguous { name, nodes: node_names(store, nodes) });
        }
        if nodes.is_empty() && requirement.slot.is_none() {
            nodes = self.nodes_with_overlapping_paths(written, &name);
        }
        requirement.only = Some(nodes).filter(|nodes| !nodes.is_empty());
        Ok(())
    }

    fn nodes_with_overlapping_paths(
        &self,
        written: &impl Deref<Target = SlotSources>,
        path: &str,
    ) -> BTreeSet<NodeId> {
        let records =
            written.overlapping(path).into_iter().flat_map(|path| self.store.volumes_named(path));
        let bound = records.filter(|record| is_bound(self.store, record));
        self.eligible(bound.filter_map(|record| record.node))
    }
}

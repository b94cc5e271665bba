//! Placement for named volumes. A name denotes one volume in the whole cluster, except that global
//! services have one on each node.

use std::collections::BTreeSet;

use shoal_proto::NodeId;
use shoal_proto::v1::{Mount, VolumeState};

use super::{Request, Requirement, Unavailable, require_record};
use crate::volume::claim::is_adoptable;
use crate::volume::mounts::slot_source;
use crate::volume::{advice, copy_id, node_names};

impl Request<'_> {
    pub(super) fn restrict_volume(
        &self,
        mount: &Mount,
        requirement: &mut Requirement,
    ) -> Result<(), Unavailable> {
        if let Some(node) = self.pinned_node {
            return self.restrict_per_node(mount, node, requirement);
        }
        if !requirement.is_tracked {
            let nodes = self.store.copies(&requirement.name).map(|(node, _)| node.id);
            let nodes: Option<BTreeSet<_>> = mount.external.then(|| nodes.collect());
            requirement.only = nodes.filter(|nodes| !nodes.is_empty());
            return Ok(());
        }

        if let Some(name) = slot_source(self.store, self.service, mount, self.slot) {
            requirement.name = name;
        }

        let record = self.store.volume_by_name(&requirement.name);
        let record = record.filter(|record| !record.storage.backup_only);
        if let Some(record) = record {
            require_record(self.store, record, requirement)?;
        }
        if requirement.only.is_some() {
            return Ok(());
        }

        self.check_all_reported(&requirement.name)?;
        match record {
            Some(record) if record.state == VolumeState::Reset => Ok(()),
            _ => self.restrict_to_existing(mount, requirement),
        }
    }

    /// Handles a volume that no replicated service has used. It may have been created by hand, or
    /// after the backup from which the cluster was restored.
    fn restrict_to_existing(
        &self,
        mount: &Mount,
        requirement: &mut Requirement,
    ) -> Result<(), Unavailable> {
        let store = self.store;
        let name = requirement.name.clone();
        let usable = || store.copies(&name).filter(|(node, _)| is_adoptable(store, &name, node));
        let nodes: BTreeSet<NodeId> = usable().map(|(node, _)| node.id).collect();

        if nodes.is_empty() {
            // A stale copy that no record accounts for proves that a newer copy existed.
            let record = store.volume_by_name(&name);
            let unexplained = store.copies(&name).find(|(node, copy)| {
                record.is_none_or(|record| {
                    !record.lists_as_stale(node.id, &copy.copy_id)
                        && copy_id::volume(&copy.copy_id) != Some(record.id)
                })
            });
            return match unexplained.map(|(node, _)| node.spec.name.clone()) {
                Some(node) => Err(Unavailable::Stale { name, node }),
                None if mount.external => Err(Unavailable::External { name }),
                None => Ok(()),
            };
        }

        requirement.is_tracked = !usable().all(|(_, copy)| copy.portable);
        let eligible = self.eligible(nodes.iter().copied());
        let has_global_user = |node: &NodeId| {
            store.volume_on(&name, *node).is_some_and(|own| own.services().next().is_some())
        };
        if requirement.is_tracked && eligible.len() > 1 && !eligible.iter().all(has_global_user) {
            return Err(Unavailable::Ambiguous { name, nodes: node_names(store, eligible) });
        }
        requirement.only = Some(nodes);
        Ok(())
    }

    fn restrict_per_node(
        &self,
        mount: &Mount,
        node: NodeId,
        requirement: &mut Requirement,
    ) -> Result<(), Unavailable> {
        let store = self.store;
        let name = requirement.name.clone();
        if !requirement.is_tracked {
            return Ok(());
        }

        if let Some(record) = store.volume_on(&name, node).filter(|own| !own.storage.backup_only) {
            // After a restore, the node may have created the volume already.
            let unreported = store.node(node).filter(|node| node.description.volumes_outdated);
            if let Some(node) = unreported
                && record.is_unwritten()
            {
                return Err(Unavailable::Unreported { name, node: node.shell_safe_name() });
            }
            return require_record(store, record, requirement);
        }

        let copy = store.node(node).and_then(|node| node.copy(&name));
        if let Some((record, copy)) = store.volume_by_name(&name).zip(copy)
            && record.copy_id == copy.copy_id
        {
            // The host has rejoined. A new identity would keep it from reclaiming the volume.
            let node = record.node_name.clone();
            let choices = advice::choices(store, record, '"');
            return Err(Unavailable::NodeRemoved { name, node, choices });
        }

        // The agent rejects a task whose external volume is missing.
        requirement.is_tracked = copy.map_or(!mount.external, |copy| !copy.portable);
        Ok(())
    }
}

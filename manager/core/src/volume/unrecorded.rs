//! Finds data that only a node's report knows about, because it was first used after the backup from
//! which the cluster was restored. Removing the node would erase that knowledge.

use shoal_proto::v1::{VolumeCopy, VolumeState};

use super::copy_id::{self, generation};
use crate::store::{Node, Store, Volume};

/// Maximum number of records that one node's report can produce.
const MAX_RECORDS: usize = 1000;

/// Returns new or changed records that make tasks wait for such data on `node`.
pub(crate) fn records(store: &Store, node: &Node) -> Vec<Volume> {
    let copies = node.description.volumes.iter().filter(|(_, copy)| !copy.stale && !copy.removed);
    let mut records: Vec<Volume> = copies
        .filter_map(|(name, copy)| record(store, node, name, copy))
        .take(MAX_RECORDS)
        .collect();
    // The node chooses the IDs. It must not be able to make its own removal fail.
    records.sort_by_key(|record| record.id);
    records.dedup_by_key(|record| record.id);
    records
}

fn record(store: &Store, node: &Node, name: &str, copy: &VolumeCopy) -> Option<Volume> {
    let id = copy_id::volume(&copy.copy_id)?;
    let is_path = name.starts_with('/');
    let known = store.volume_on(name, node.id).or(store.volume_by_name(name)).or(store.volume(id));
    let is_newer = |other: &str| generation(other) > generation(&copy.copy_id);
    if !is_path && store.copies(name).any(|(_, other)| is_newer(&other.copy_id)) {
        return None;
    }

    let mut volume = known.map_or_else(|| Volume::with_id(id, name), |known| (**known).clone());
    // A record that was created since the restore would have adopted the copy.
    let would_adopt = volume.state == VolumeState::New && volume.id != id;
    let is_superseded = is_newer(&volume.copy_id) && !would_adopt;
    let has_invalid_name = !is_path && name.contains('@');
    if volume.name != name
        || has_invalid_name
        || !volume.is_unwritten()
        || volume.lists_as_stale(node.id, &copy.copy_id)
        || is_superseded
    {
        return None;
    }

    if volume.id == id {
        volume.relocate(node, copy.copy_id.clone(), VolumeState::Ready);
    } else {
        let next = generation(&copy.copy_id).max(generation(&volume.copy_id)).saturating_add(1);
        let copy_id = copy_id::format(volume.id, next, id.bits());
        volume.relocate(node, copy_id, VolumeState::Adopting);
    }
    Some(volume)
}

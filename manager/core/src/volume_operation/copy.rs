//! Starts the copying of live volumes into new volumes.

use std::sync::Arc;

use shoal_proto::v1::{BackupPolicy, CopyOriginal, VolumeOperationKind, VolumeState};

use super::{OperationError, new, start_group};
use crate::backup_policy;
use crate::clock_random::Context;
use crate::store::{Changes, Store, Volume};
use crate::volume::placement::newer_copy;

/// Starts filling the new volume of each pair with the data of its original, as of one instant. The
/// originals must be on one node, and their records do not change. Returns the operation ID.
///
/// # Errors
///
/// Fails if an original has no reachable data, or the users of the new volumes cannot run there.
pub fn start_copy(
    store: &Store,
    pairs: &[(Arc<Volume>, Volume)],
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<String, OperationError> {
    let (first, _) = pairs.first().ok_or(OperationError::Unknown)?;
    let node = first.node.ok_or_else(|| OperationError::NoData(first.name.clone()))?;

    let mut operation = new(VolumeOperationKind::Copy, node, context);
    for (original, volume) in pairs {
        let name = original.name.clone();
        if (original.node, original.state) != (first.node, VolumeState::Ready)
            || newer_copy(store, original).is_some()
        {
            return Err(OperationError::NoData(name));
        }

        let own = backup_policy::effective(store, original, None).ok();
        let policy = Some(BackupPolicy {
            // Only `stop: false` declares that the files can be read while they are in use.
            pause: own.as_ref().is_none_or(|own| own.pause || own.stop || own.dump.is_some()),
            max_pause: own.and_then(|own| own.max_pause),
            ..BackupPolicy::default()
        });
        let original = CopyOriginal { name, copy_id: original.copy_id.clone(), policy };
        operation.originals.insert(volume.name.clone(), original);
    }

    let volumes: Vec<_> = pairs.iter().map(|(_, volume)| Arc::new(volume.clone())).collect();
    start_group(store, &volumes, &operation, context, changes)?;
    Ok(operation.id)
}

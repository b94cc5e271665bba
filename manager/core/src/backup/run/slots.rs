//! Limits how many backups a run adds to a node, without letting one stack hold up another.
//!
//! A stack decides when its own backups start, and how long a dump or an upload to its own
//! repository takes. For a volume of another stack, all of these together occupy only one slot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::{BackupRun, VolumeOperation};
use shoal_proto::{NodeId, StackId};

use super::volumes::{owners, record};
use crate::backup_policy;
use crate::store::{Store, Volume};

/// Number of occupied slots on a node at which a run starts no further backup there.
const SLOTS_PER_NODE: usize = 2;
/// How long a run's own backup counts as its progress, before it is reported as a blocker.
const PROGRESS_PERIOD: Duration = Duration::from_secs(10);

/// The running backups of all nodes, as one run sees them.
pub(super) struct Slots<'a> {
    store: &'a Store,
    by_node: BTreeMap<NodeId, BTreeMap<&'a str, Occupant<'a>>>,
}

/// A running backup.
struct Occupant<'a> {
    operation: &'a VolumeOperation,
    stacks: BTreeSet<StackId>,
    is_of_run: bool,
    /// Whether a stack's command or repository determines how long it takes.
    is_paced_by_stack: bool,
}

impl<'a> Slots<'a> {
    pub(super) fn new(store: &'a Store, run: &BackupRun) -> Self {
        let mut by_node = BTreeMap::<NodeId, BTreeMap<&str, Occupant<'a>>>::new();
        for volume in store.busy_volumes() {
            let backup = volume.running_operation().filter(|operation| operation.is_backup());
            let Some((node, operation)) = volume.node.zip(backup) else { continue };

            let backups = by_node.entry(node).or_default();
            let occupant = backups.entry(operation.id.as_str()).or_insert_with(|| Occupant {
                operation,
                stacks: BTreeSet::new(),
                is_of_run: operation.jobs.values().any(|job| job.run_id == run.id),
                is_paced_by_stack: false,
            });
            occupant.stacks.extend(owners(store, volume).iter().map(|stack| stack.id));
            occupant.is_paced_by_stack |= is_paced_by_stack(store, volume);
        }
        Self { store, by_node }
    }

    /// Returns whether the volume's backup must wait for a slot.
    pub(super) fn is_full_for(&self, volume: &Volume) -> bool {
        !self.blockers(volume).is_empty()
    }

    /// Returns the backups with a slot of their own, or none if the volume's node has a free slot.
    fn blockers(&self, volume: &Volume) -> Vec<&Occupant<'a>> {
        let Some(backups) = volume.node.and_then(|node| self.by_node.get(&node)) else {
            return Vec::new();
        };
        let stacks: BTreeSet<StackId> =
            owners(self.store, volume).iter().map(|stack| stack.id).collect();

        let has_own_slot = |occupant: &&Occupant<'a>| {
            let is_of_same_stack = !occupant.stacks.is_disjoint(&stacks);
            is_of_same_stack || (occupant.is_of_run && !occupant.is_paced_by_stack)
        };
        let holders: Vec<&Occupant<'a>> = backups.values().filter(has_own_slot).collect();
        let shared_slots = usize::from(holders.len() < backups.len());
        if holders.len() + shared_slots < SLOTS_PER_NODE { Vec::new() } else { holders }
    }
}

fn is_paced_by_stack(store: &Store, volume: &Volume) -> bool {
    backup_policy::declared_for(store, volume)
        .is_some_and(|(_, declared)| declared.dump.is_some() || declared.repository.is_some())
}

/// Returns the ID of a volume operation whose slot the run is waiting for.
pub(crate) fn slot_blocker(store: &Store, run: &BackupRun, now: SystemTime) -> Option<String> {
    let slots = Slots::new(store, run);
    let unstarted =
        run.volumes.iter().filter(|entry| entry.is_pending() && entry.operation_id.is_empty());
    let volumes = unstarted.filter_map(|entry| record(store, entry));

    let mut blockers = volumes.flat_map(|volume| slots.blockers(volume));
    let blocker = blockers.find(|occupant| {
        let started_at = occupant.operation.started_at.as_ref().map_or(now, system_time);
        !occupant.is_of_run || abs_diff(now, started_at) >= PROGRESS_PERIOD
    })?;
    Some(blocker.operation.id.clone())
}

//! Brings a repository's record up to date with a listing.

use std::collections::BTreeSet;
use std::time::SystemTime;

use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{RecordedSnapshot, RecordedSnapshotState as State, VolumeSnapshot};
use shoal_proto::volume::snapshot::CLUSTER_REPOSITORY;

use super::trust::{applicable_record, is_future, predates, restored_ids, time_of};
use super::{ID_DIGITS, Listing, limits, recorded_id, unique_name, wal_signers};
use crate::backup_policy;
use crate::rules::lookup;
use crate::store::text::truncate;
use crate::store::{SnapshotRecord, Store};

/// Returns the record after `listing`. `new` is a listed snapshot that the cluster has just created.
pub(super) fn compare(
    store: &Store,
    listing: &Listing<'_>,
    new: Option<&VolumeSnapshot>,
    now: SystemTime,
) -> SnapshotRecord {
    let listed: BTreeSet<&str> =
        listing.snapshots.iter().map(|snapshot| recorded_id(&snapshot.id)).collect();
    let basis = applicable_record(store, listing.location, &listed);
    let stored = store.snapshot_record(listing.location);
    let mut record =
        stored.map_or_else(|| SnapshotRecord::new(listing.location), |stored| (**stored).clone());
    record.state.snapshots = basis.map(|basis| basis.state.snapshots.clone()).unwrap_or_default();
    record.state.dropped_until = basis.and_then(|basis| basis.state.dropped_until);
    record.state.wal_signers = wal_signers(store, listing.location, listing.snapshots);

    let mut comparison = Comparison { store, listing: *listing, listed, record, now };
    match basis {
        None => comparison.adopt_until(None),
        Some(basis) => {
            let is_current =
                basis.id == comparison.record.id && basis.state.instance == store.instance();
            if !is_current {
                comparison.release_missing();
            }
            comparison.find_losses(system_time(&basis.meta.created_at));
        }
    }

    comparison.add_own(new);
    limits::drop_oldest_snapshots(&mut comparison.record.state);
    comparison.find_strangers();

    let mut record = comparison.record;
    record.state.name = unique_name(store, listing.name);
    store.instance().clone_into(&mut record.state.instance);
    record.state.outdated = false;
    record
}

struct Comparison<'a> {
    store: &'a Store,
    listing: Listing<'a>,
    /// The recorded form of the listed IDs.
    listed: BTreeSet<&'a str>,
    record: SnapshotRecord,
    now: SystemTime,
}

impl Comparison<'_> {
    /// Returns the ID of the listing's node, or nothing if all nodes see the same repository.
    fn viewer(&self) -> String {
        let location = self.listing.location;
        let mut known =
            backup_policy::config(self.store).into_iter().flat_map(|config| &config.repositories);
        let is_on_network = known.any(|known| {
            known.network_directory && location.starts_with(&format!("{}/", known.location))
        });
        match location.starts_with('/') && !is_on_network {
            true => self.listing.node.to_string(),
            false => String::new(),
        }
    }

    fn recorded_ids(&self) -> BTreeSet<String> {
        self.record.state.snapshots.iter().map(|entry| entry.id.clone()).collect()
    }

    fn add(&mut self, snapshot: &VolumeSnapshot, state: State) {
        let created_at = match is_future(snapshot.created_at, self.now) {
            true => Some(timestamp(self.now)),
            false => snapshot.created_at,
        };
        let id = truncate(&snapshot.id, ID_DIGITS);
        // A forged tag must not enlarge the record.
        let wal_base = snapshot.wal_base.clone().filter(|base| base.chain.len() <= ID_DIGITS);
        let node_id = self.viewer();
        let entry = RecordedSnapshot { id, created_at, state: state.into(), node_id, wal_base };
        self.record.state.snapshots.push(entry);
    }

    /// Records the snapshots that existed before the record, except those dated in the future or
    /// after `limit`.
    fn adopt_until(&mut self, limit: Option<SystemTime>) {
        let mut recorded = self.recorded_ids();
        for snapshot in self.listing.snapshots {
            let is_old = !is_future(snapshot.created_at, self.now)
                && limit.is_none_or(|limit| time_of(snapshot.created_at) <= limit);
            if is_old
                && !follows_restored_state(self.store, snapshot)
                && recorded.insert(recorded_id(&snapshot.id).to_owned())
            {
                // Another cluster may expire its snapshots at any time.
                let is_own = snapshot.instance == self.store.instance();
                self.add(snapshot, if is_own { State::Unspecified } else { State::Released });
            }
        }
    }

    /// Excuses the missing snapshots of a record that was restored or is that of another location.
    /// The retention rules may have deleted them since.
    fn release_missing(&mut self) {
        for entry in &mut self.record.state.snapshots {
            if entry.state() == State::Unspecified && !self.listed.contains(entry.id.as_str()) {
                entry.set_state(State::Released);
            }
        }
    }

    /// Counts the snapshots that the listing should have but lacks. The record began at `began_at`.
    fn find_losses(&mut self, began_at: SystemTime) {
        // A node shares a directory with the nodes whose snapshots it finds there.
        let viewer = self.viewer();
        let entries = &self.record.state.snapshots;
        let present = entries.iter().filter(|entry| self.listed.contains(entry.id.as_str()));
        let mut peers: BTreeSet<String> = present.map(|entry| entry.node_id.clone()).collect();
        let finds_none = peers.is_empty();
        peers.extend([viewer.clone(), String::new()]);
        let is_expected =
            |entry: &RecordedSnapshot| viewer.is_empty() || peers.contains(&entry.node_id);

        if !viewer.is_empty() && !entries.iter().any(is_expected) {
            // This node has a directory of its own, which the record does not cover yet.
            self.adopt_until(Some(began_at));
            return;
        }

        let mut lost: u32 = 0;
        let mut has_returned = false;
        let listed = &self.listed;
        self.record.state.snapshots.retain_mut(|entry| {
            let is_present = listed.contains(entry.id.as_str());
            let is_missing = !is_present && is_expected(entry);
            match entry.state() {
                State::Released if is_missing => return false,
                State::Unspecified if is_missing => {
                    entry.set_state(State::Lost);
                    lost += 1;
                }
                State::Lost if is_present => {
                    entry.set_state(State::Unspecified);
                    has_returned = true;
                }
                _ => {}
            }
            true
        });

        let state = &mut self.record.state;
        state.lost = state.lost.saturating_add(lost);
        state.replaced |= lost > 0 && finds_none;
        if has_returned {
            // A returned snapshot may be one whose loss was acknowledged, so it cannot be subtracted.
            let missing = state.snapshots.iter().filter(|entry| entry.state() == State::Lost);
            state.lost = state.lost.min(missing.count().try_into().unwrap_or(u32::MAX));
            state.replaced = false;
        }
    }

    /// Records the `new` snapshot, and the snapshots from which the cluster was restored.
    fn add_own(&mut self, new: Option<&VolumeSnapshot>) {
        let restored = restored_ids(self.store);
        let mut recorded = self.recorded_ids();
        for snapshot in self.listing.snapshots {
            let id = recorded_id(&snapshot.id);
            let is_new = new.is_some_and(|new| new.id == snapshot.id);
            let is_restored = restored.contains(id) && !is_future(snapshot.created_at, self.now);
            if (is_new || is_restored) && recorded.insert(id.to_owned()) {
                self.add(snapshot, State::Unspecified);
            }
        }
    }

    /// Notes the snapshots that claim to be this cluster's, but are not recorded.
    fn find_strangers(&mut self) {
        let recorded = self.recorded_ids();
        let attempts = unfinished_attempts(self.store, self.listing.name);
        let mut leftovers = Vec::new();
        let mut unrecorded = Vec::new();

        for snapshot in self.listing.snapshots.iter().rev() {
            let id = truncate(&snapshot.id, ID_DIGITS);
            let is_accounted_for =
                recorded.contains(&id) || predates(&self.record, snapshot.created_at);
            if is_accounted_for || snapshot.instance != self.store.instance() {
                continue;
            }

            let is_leftover = attempts.contains(snapshot.attempt.as_str())
                || self.record.state.leftovers.contains(&id);
            match is_leftover {
                true => leftovers.push(id),
                false => unrecorded.push(id),
            }
        }

        leftovers.truncate(limits::MAX_STRANGERS);
        unrecorded.truncate(limits::MAX_STRANGERS);
        self.record.state.leftovers = leftovers;
        self.record.state.unrecorded = unrecorded;
    }
}

/// Returns whether the original of a restored cluster took the snapshot after the restored backup.
fn follows_restored_state(store: &Store, snapshot: &VolumeSnapshot) -> bool {
    store.recovery().is_some_and(|recovery| {
        snapshot.instance == recovery.former_instance
            && recovery.backup_at.is_some_and(|at| time_of(snapshot.created_at) > system_time(&at))
    })
}

/// Returns the IDs of the recent backups to the repository `name` that have no result. Each may have
/// created a snapshot before it was interrupted.
fn unfinished_attempts<'a>(store: &'a Store, name: &str) -> BTreeSet<&'a str> {
    if name == CLUSTER_REPOSITORY {
        let runs = store.backup_runs().map(|record| &record.run);
        return runs.filter(|run| run.saved.is_none()).map(|run| run.id.as_str()).collect();
    }

    let Ok(volume) = lookup::volume(store, name) else { return BTreeSet::new() };
    let backups = volume.operations().filter(|operation| operation.is_backup());
    let unfinished = backups.filter(|operation| operation.result(&volume.name).is_none());
    unfinished.map(|operation| operation.id.as_str()).collect()
}

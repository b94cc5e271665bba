//! Derives the times to which a volume can be restored, from the chains that its node has reported
//! and the bases in the record of its repository (docs/internals/continuous-backups.md#the-window).

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::{SystemTime, UNIX_EPOCH};

use shoal_proto::Timestamp;
use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{
    RecordedSnapshot, RecordedSnapshotState, RestoreInterval, WalChain, WalStatus,
};
use shoal_proto::volume::wal::WINDOW;

use crate::store::{SnapshotRecord, Store, Volume};

const SECONDS_PER_DAY: i64 = 24 * 3600;

/// Converts a time that may be unset, which counts as the Unix epoch.
pub(crate) fn time_of(time: Option<Timestamp>) -> SystemTime {
    time.as_ref().map_or(UNIX_EPOCH, system_time)
}

/// The chains of a volume that have log of the last week, and their bases.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window<'a> {
    status: &'a WalStatus,
    record: Option<&'a SnapshotRecord>,
}

impl<'a> Window<'a> {
    /// Returns the window of a volume that has or had a continuous backup.
    pub(crate) fn of(store: &'a Store, volume: &'a Volume) -> Option<Self> {
        let status = volume.backup.wal.as_ref()?;
        Some(Self::new(status, store.snapshot_record(&status.location).map(|record| &**record)))
    }

    pub(crate) fn new(status: &'a WalStatus, record: Option<&'a SnapshotRecord>) -> Self {
        Self { status, record }
    }

    /// Returns the chain that follows the volume's present data, unless it has lost a part.
    pub(crate) fn current_chain(self, volume: &Volume) -> Option<&'a WalChain> {
        self.status.chains.last().filter(|chain| chain.history == volume.history() && !chain.lost)
    }

    /// Returns the bases of `chain` from the last one before the window on, oldest first.
    pub(crate) fn bases(self, chain: &WalChain, now: SystemTime) -> Vec<&'a RecordedSnapshot> {
        let start = now.checked_sub(WINDOW).unwrap_or(UNIX_EPOCH);
        if chain.lost || time_of(chain.saved_until) < start {
            return Vec::new();
        }

        let recorded = self.record.into_iter().flat_map(|record| &record.state.snapshots);
        let mut bases: Vec<_> = recorded
            .filter(|snapshot| snapshot.state() == RecordedSnapshotState::Unspecified)
            .filter(|snapshot| snapshot.wal_base.iter().any(|base| base.chain == chain.id))
            .collect();
        bases.sort_by_key(|base| time_of(base.created_at));
        let first = bases.iter().rposition(|base| time_of(base.created_at) <= start);
        bases.split_off(first.unwrap_or(0))
    }

    /// Returns the oldest base of each chain, after that chain.
    pub(crate) fn oldest_bases(self, now: SystemTime) -> Vec<(&'a WalChain, &'a RecordedSnapshot)> {
        let chains = self.status.chains.iter();
        chains.filter_map(|chain| Some((chain, *self.bases(chain, now).first()?))).collect()
    }

    /// Returns the periods in which every instant can be restored, oldest first.
    pub(crate) fn intervals(self, now: SystemTime) -> Vec<RestoreInterval> {
        let oldest = self.oldest_bases(now).into_iter();
        intervals(oldest.map(|(chain, base)| time_of(base.created_at)..=time_of(chain.saved_until)))
    }

    /// Returns the times at which a base or the end of a chain leaves the window.
    pub(crate) fn expiries(self, now: SystemTime) -> Vec<SystemTime> {
        let mut times = Vec::new();
        for chain in &self.status.chains {
            times.push(chain.saved_until);
            times.extend(self.bases(chain, now).iter().map(|base| base.created_at));
        }
        times.into_iter().map(|time| time_of(time) + WINDOW).collect()
    }

    /// Returns the recorded IDs of the bases that retention must keep: the first of each day. The log
    /// before a base can only expire if that base still exists a week later.
    pub(crate) fn kept_bases(self, now: SystemTime) -> BTreeSet<String> {
        let mut kept = BTreeSet::new();
        for chain in &self.status.chains {
            let mut bases = self.bases(chain, now);
            bases
                .dedup_by_key(|base| base.created_at.unwrap_or_default().seconds / SECONDS_PER_DAY);
            kept.extend(bases.iter().map(|base| base.id.clone()));
        }
        kept
    }
}

/// Shrinks periods to whole seconds, and joins those that overlap.
pub(crate) fn intervals(
    periods: impl Iterator<Item = RangeInclusive<SystemTime>>,
) -> Vec<RestoreInterval> {
    let whole = |period: RangeInclusive<SystemTime>| {
        let start = timestamp(*period.start());
        (start.seconds.saturating_add(i64::from(start.nanos > 0)), timestamp(*period.end()).seconds)
    };
    let mut periods: Vec<_> = periods.map(whole).filter(|(start, end)| start <= end).collect();
    periods.sort_unstable();
    periods.dedup_by(|next, joined| {
        let overlaps = next.0 <= joined.1;
        if overlaps {
            joined.1 = joined.1.max(next.1);
        }
        overlaps
    });

    let at = |seconds| Some(Timestamp { seconds, nanos: 0 });
    periods
        .into_iter()
        .map(|(start, end)| RestoreInterval { start: at(start), end: at(end) })
        .collect()
}

/// Returns the time to which a restore brings the volume's present data once that is lost, if its log
/// reaches beyond its last snapshot.
pub(crate) fn end_of_log(store: &Store, volume: &Volume) -> Option<Timestamp> {
    let window = Window::of(store, volume)?;
    let chain = window.current_chain(volume)?;
    let end = time_of(chain.saved_until);
    let has_base_before = |base: &&RecordedSnapshot| {
        base.created_at.unwrap_or_default().seconds < chain.saved_until.unwrap_or_default().seconds
    };
    let is_ahead = end > time_of(volume.backup.succeeded_at)
        && window.bases(chain, end).iter().any(has_base_before);
    chain.saved_until.filter(|_| is_ahead)
}

//! Chooses the base and the parts of the log that bring a database to a time
//! (docs/internals/continuous-backups.md#choosing-what-to-replay).
//!
//! The choice rests on the listings of the two repositories, so it also works for a removed stack or a
//! lost cluster. The cluster's records add which keys are trusted and that an idle database has written
//! nothing since, and reveal parts that have vanished from the end.

#[cfg(test)]
mod tests;

use std::time::SystemTime;

use shoal_proto::Timestamp;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    BackupDump, BackupJob, RestoreInterval, ServiceSpec, VolumeSnapshot, VolumeState, WalChain,
    WalPart, WalReplay, WalSigner,
};
use shoal_proto::volume::wal::{self, Part, WINDOW};

use crate::backup::history::start_of;
use crate::store::{Store, Volume};
use crate::volume::wal::{Window, intervals, time_of};
use crate::volume_operation::reachable_node;

/// Why the log cannot bring a database to the requested time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum ReplayError {
    #[error("{volume} cannot be restored to {at}, which is {place}; {alternatives}")]
    Uncovered { volume: String, at: Timestamp, place: String, alternatives: String },
    #[error(
        "a part of the saved log of {volume} is missing from its repository; select a time up to \
         {until} (--at), or a backup by its ID"
    )]
    MissingPart { volume: String, until: Timestamp },
    #[error(
        "no service mounts {0}, so there is no image to replay its log with; restore the removed \
         stack (\"ctl stack restore\"), or select a snapshot by its ID"
    )]
    NoService(String),
}

/// The facts about a database's log, from its repositories and the cluster.
#[derive(Debug, Default)]
pub struct Archive {
    /// The volume's name or host path.
    name: String,
    /// The volume's snapshots with their marks, oldest first.
    snapshots: Vec<VolumeSnapshot>,
    parts: Vec<Part>,
    chains: Vec<WalChain>,
    /// The window that clients are shown.
    recorded: Vec<RestoreInterval>,
    /// The service that has last run the database.
    service: String,
    /// Whether the log is still being saved.
    is_enabled: bool,
    /// Why it is not being saved at present, if a node has reported that.
    problem: String,
}

/// A base, and the log to replay on it.
#[derive(Debug, Clone, PartialEq)]
pub struct Replay {
    /// The snapshot to restore.
    pub base: VolumeSnapshot,
    /// The node's instructions.
    pub plan: WalReplay,
    /// The service that ran the database at that time, if it is known.
    service: String,
    /// The revisions of the stacks at the end of the last part.
    pub(crate) revisions: String,
}

/// How far the log continues one base.
struct Reach<'a> {
    base: &'a VolumeSnapshot,
    parts: Vec<&'a Part>,
    end: u64,
    /// The base and `parts` have all commits up to this time.
    until: SystemTime,
    /// Whether the chain has or had more log, after a part that is missing.
    is_broken: bool,
}

impl Reach<'_> {
    fn start(&self) -> SystemTime {
        time_of(self.base.created_at)
    }
}

impl Archive {
    /// Combines the listings of the volume `name` and of its log with its `record` in `store`, if any.
    /// Ignores the parts that the `signers` do not vouch for.
    #[must_use]
    pub fn new(
        (name, record): (&str, Option<&Volume>),
        store: &Store,
        snapshots: Vec<VolumeSnapshot>,
        (log, signers): (&[VolumeSnapshot], &[WalSigner]),
    ) -> Self {
        let listed: Vec<Part> = log.iter().filter_map(Part::from_snapshot).collect();
        let status = record.and_then(|volume| volume.backup.wal.clone()).unwrap_or_default();
        let window = record.and_then(|volume| Window::of(store, volume));
        let recorded = window.map(|window| window.intervals(time_of(status.reported_at)));
        Self {
            name: name.to_owned(),
            snapshots,
            parts: wal::trusted_parts(&listed, signers),
            chains: status.chains,
            recorded: recorded.unwrap_or_default(),
            service: status.service,
            problem: status.problem,
            is_enabled: status.enabled_at.is_some(),
        }
    }

    /// Returns the volume's snapshots, oldest first.
    #[must_use]
    pub fn snapshots(&self) -> &[VolumeSnapshot] {
        &self.snapshots
    }

    /// Drops the snapshots of other volumes that had the same name. They may be another stack's.
    pub(crate) fn limit_to(&mut self, volume: &Volume) {
        self.snapshots.retain(|snapshot| volume.is_source_of(snapshot));
    }

    /// Returns the replay of all commits up to `at`, or `None` if that time precedes the window. It
    /// is also `None` if ordinary snapshots have taken the place of the log by then.
    ///
    /// # Errors
    ///
    /// Fails if the time is in a gap, or after the window.
    pub fn until(&self, at: Timestamp, now: SystemTime) -> Result<Option<Replay>, ReplayError> {
        let time = time_of(Some(at));
        let trusted = self.snapshots.iter().filter(|snapshot| snapshot.is_trusted());
        let mut reaches: Vec<Reach<'_>> = trusted.filter_map(|base| self.reach(base)).collect();
        for reach in &mut reaches {
            reach.until =
                self.replaced_at(reach.base).map_or(reach.until, |end| end.min(reach.until));
        }

        // The newest base needs the least log, and belongs to the data that was live at the time.
        if let Some(reach) =
            reaches.iter().rfind(|reach| (reach.start()..=reach.until).contains(&time))
        {
            let last = reach.parts.iter().position(|part| part.until >= time);
            let parts = last.map_or(&reach.parts[..], |last| &reach.parts[..=last]);
            let plan = WalReplay { time: Some(at), ..plan(parts) };
            return Ok(Some(self.replay(reach.base, parts, plan)));
        }

        // A base of the last week opens the window even if its log is missing.
        let opens_window =
            |reach: &&Reach<'_>| reach.start() <= reach.until || reach.start() + WINDOW > now;
        let listed_starts = reaches.iter().filter(opens_window).map(Reach::start);
        let recorded_starts = self.recorded.iter().map(|interval| time_of(interval.start));
        let precedes_window = listed_starts.chain(recorded_starts).all(|start| time < start);
        let latest = self.snapshots.iter().rfind(|snapshot| time_of(snapshot.created_at) <= time);
        let is_turned_off =
            !self.is_enabled && latest.is_some_and(|latest| latest.wal_base.is_none());
        if precedes_window || is_turned_off {
            return Ok(None);
        }
        Err(self.refusal(at, &intervals(reaches.iter().map(|reach| reach.start()..=reach.until))))
    }

    /// Returns the replay of the whole log of the data in the snapshot `latest`, or `None` if the log
    /// adds nothing to that snapshot.
    ///
    /// # Errors
    ///
    /// Fails if a part of that log is missing.
    pub fn to_end(&self, latest: &VolumeSnapshot) -> Result<Option<Replay>, ReplayError> {
        let latest_at = time_of(latest.created_at);
        let mut earlier = self.snapshots.iter().rev().filter(|snapshot| {
            snapshot.history == latest.history
                && time_of(snapshot.created_at) <= latest_at
                && (snapshot.is_trusted() || snapshot.id == latest.id)
        });
        let Some(reach) = earlier.find_map(|base| self.reach(base)) else { return Ok(None) };

        let chain = reach.base.wal_base.as_ref().map(|base| &base.chain);
        let listed = self.parts.iter().filter(|part| Some(&part.chain) == chain);
        let recorded = self.chains.iter().filter(|recorded| Some(&recorded.id) == chain);
        let times =
            listed.map(|part| part.until).chain(recorded.map(|own| time_of(own.saved_until)));
        if times.max().is_none_or(|end| end <= latest_at) {
            return Ok(None);
        }
        if reach.is_broken {
            let until = Timestamp { nanos: 0, ..timestamp(reach.until.max(reach.start())) };
            return Err(ReplayError::MissingPart { volume: self.subject(), until });
        }

        let time = Some(Timestamp { nanos: 0, ..timestamp(reach.until) });
        let plan = WalReplay { time, whole: true, ..plan(&reach.parts) };
        Ok(Some(self.replay(reach.base, &reach.parts, plan)))
    }

    /// Returns when other data took the place of the data in `base`, as in a restore.
    fn replaced_at(&self, base: &VolumeSnapshot) -> Option<SystemTime> {
        let trusted = self.snapshots.iter().filter(|snapshot| snapshot.is_trusted());
        let listed = trusted.map(|snapshot| &snapshot.history);
        let histories = listed.chain(self.chains.iter().map(|chain| &chain.history));
        let others = histories.filter(|history| **history != base.history);
        let starts = others.map(|history| start_of(history));
        starts.filter(|start| *start > time_of(base.created_at)).min()
    }

    fn reach<'a>(&'a self, base: &'a VolumeSnapshot) -> Option<Reach<'a>> {
        let mark = base.wal_base.as_ref()?;
        let parts = wal::continuation(&self.parts, mark);
        let end = parts.last().map_or(mark.position, |part| part.end);

        let listed = self.parts.iter().filter(|part| part.chain == mark.chain);
        let recorded = self.chains.iter().filter(|chain| chain.id == mark.chain);
        let ends = listed
            .map(|part| (part.end, part.until))
            .chain(recorded.map(|chain| (chain.end(), time_of(chain.saved_until))));

        let mut reach = Reach { base, parts, end, until: SystemTime::UNIX_EPOCH, is_broken: false };
        for (end, until) in ends {
            if end <= reach.end {
                reach.until = reach.until.max(until);
            } else {
                reach.is_broken = true;
            }
        }
        Some(reach)
    }

    fn replay(&self, base: &VolumeSnapshot, parts: &[&Part], plan: WalReplay) -> Replay {
        let service = parts.iter().rev().map(|part| &part.service).find(|name| !name.is_empty());
        Replay {
            base: base.clone(),
            plan,
            service: service.unwrap_or(&self.service).clone(),
            revisions: parts.last().map_or(&base.revisions, |part| &part.revisions).clone(),
        }
    }

    fn subject(&self) -> String {
        shoal_proto::volume::describe(&self.name)
    }

    /// Names the restorable times next to `at`, which none of the `intervals` has.
    fn refusal(&self, at: Timestamp, intervals: &[RestoreInterval]) -> ReplayError {
        let time = time_of(Some(at));
        let before =
            intervals.iter().filter_map(|own| own.end).rfind(|end| time_of(Some(*end)) < time);
        let after =
            intervals.iter().filter_map(|own| own.start).find(|start| time_of(Some(*start)) > time);
        let was_offered = self
            .recorded
            .iter()
            .any(|interval| (time_of(interval.start)..=time_of(interval.end)).contains(&time));

        let place = match after {
            _ if was_offered => {
                "in a part of the log that is missing from its repository".to_owned()
            }
            Some(_) => "in a gap of its saved log".to_owned(),
            None if self.problem.is_empty() => "after the end of its saved log".to_owned(),
            None => format!("after the end of its saved log ({})", self.problem),
        };
        let alternatives = match (before, after) {
            (Some(before), Some(after)) => {
                format!("the nearest valid times are {before} and {after}")
            }
            (Some(nearest), None) | (None, Some(nearest)) => {
                format!("the nearest valid time is {nearest}")
            }
            (None, None) => "select a backup by its ID".to_owned(),
        };
        ReplayError::Uncovered { volume: self.subject(), at, place, alternatives }
    }
}

fn plan(parts: &[&Part]) -> WalReplay {
    let reference = |part: &&Part| WalPart { id: part.id.clone(), digest: part.digest.clone() };
    WalReplay {
        parts: parts.iter().map(reference).collect(),
        end: parts.last().map_or(0, |part| part.end),
        ..WalReplay::default()
    }
}

impl Replay {
    /// Returns the service among `specs` whose image replays the log of the mount source `source`.
    pub(crate) fn service<'a>(
        &self,
        specs: impl Iterator<Item = &'a ServiceSpec>,
        source: &str,
    ) -> Result<&'a str, ReplayError> {
        let writers = specs.filter(|spec| {
            let mut mounts = spec.task().container().mounts.iter();
            mounts.any(|mount| mount.source == source && !mount.read_only)
        });
        // The volume's node writes the tag, so it only chooses among the writers.
        let chosen = writers.min_by_key(|spec| spec.name != self.service);
        let missing = || ReplayError::NoService(shoal_proto::volume::describe(source));
        chosen.map(|spec| spec.name.as_str()).ok_or_else(missing)
    }
}

/// Makes a restore's job replay `plan` in a container of `service`.
pub(crate) fn add_to_job(job: &mut BackupJob, plan: WalReplay, service: &str) {
    job.replay = Some(plan);
    let policy = job.policy.get_or_insert_default();
    policy.dump = None;
    policy.load = Some(BackupDump { service: service.to_owned(), ..BackupDump::default() });
}

/// Returns whether the cluster cannot reach the data of `record`, or has no such record. A restore
/// without a time then goes to the end of the log.
#[must_use]
pub fn is_lost(store: &Store, record: Option<&Volume>) -> bool {
    let Some(volume) = record else { return true };
    if volume.storage.backup_only {
        return false;
    }

    let node = reachable_node(store, volume).and_then(|id| store.node(id));
    let has_copy = node.is_some_and(|node| {
        let copy = node.copy(&volume.name);
        volume.is_path() || copy.is_some_and(|copy| copy.copy_id == volume.copy_id && !copy.removed)
    });
    !has_copy || volume.state != VolumeState::Ready
}

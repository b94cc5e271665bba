//! The control loop that advances all mirrors, one group of volumes at a time.

use std::collections::BTreeSet;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::v1::{MirrorState, TaskState, VolumeState};

use super::pair::Pair;
use super::ports::Ports;
use super::timers::{Stopwatch, Timers};
use super::verification::Verifications;
use super::{placement, replication, restored, takeover};
use crate::clock_random::{Context, Instant};
use crate::orchestrator::stop;
use crate::store::{Changes, Event, Object, Store, Volume};
use crate::volume::{group, mounts};

/// The leader's control loop for mirrored volumes.
#[derive(Debug, Default)]
pub struct Mirrors {
    timers: Stopwatch,
    /// Whether the last run changed nothing, and no commit since then concerns a mirror.
    is_settled: bool,
}

/// Volumes that are used together, and so have the same primary and standby.
pub(super) struct Group<'a> {
    pub(super) store: &'a Store,
    /// All volumes and host paths, including those without a mirror.
    pub(super) volumes: &'a [Arc<Volume>],
    pub(super) pairs: Vec<Pair<'a>>,
}

impl<'a> Group<'a> {
    pub(super) fn new(store: &'a Store, volumes: &'a [Arc<Volume>]) -> Self {
        let ready = volumes.iter().filter(|volume| volume.state == VolumeState::Ready);
        Self {
            store,
            volumes,
            pairs: ready.filter_map(|volume| Pair::new(store, volume)).collect(),
        }
    }

    /// Returns the members of the group of `volume`, beginning with that volume.
    pub(super) fn members(store: &Store, volume: &Arc<Volume>) -> Vec<Arc<Volume>> {
        let mut members = group::closure(store, slice::from_ref(volume));
        members.retain(|member| Self::is_member(member));
        members
    }

    /// Returns whether `volume` ties its users to its node. A task on another node creates unwritten
    /// data again.
    pub(super) fn is_member(volume: &Volume) -> bool {
        !volume.is_unwritten() && !volume.storage.shared
    }

    pub(super) fn all(&self, test: impl FnMut(&Pair<'a>) -> bool) -> bool {
        self.pairs.iter().all(test)
    }

    pub(super) fn any(&self, test: impl FnMut(&Pair<'a>) -> bool) -> bool {
        self.pairs.iter().any(test)
    }
}

impl Mirrors {
    /// Makes the next run due.
    pub(crate) fn invalidate(&mut self) {
        self.is_settled = false;
    }

    /// Makes the next run due unless `event` is about a task that cannot use a volume.
    pub(crate) fn observe(&mut self, event: &Event) {
        self.is_settled &= event.objects().all(|object| match object {
            Object::Task(task) => {
                task.spec.volumes_from.is_empty() && mounts::of_task(&task.spec).next().is_none()
            }
            _ => false,
        });
    }

    /// Calls [`Self::run`] if a commit or a timer requires it.
    pub(crate) fn run_if_due(
        &mut self,
        store: &Store,
        uptime: Instant,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Option<Duration> {
        if !self.is_settled || self.timers.due.is_some_and(|due| due <= uptime) {
            self.run(store, uptime, context, changes);
            self.is_settled = changes.is_empty();
        }
        self.wake_after(uptime)
    }

    /// Makes at most one transition for each mirror. Returns the time until the next run is due.
    pub fn run(
        &mut self,
        store: &Store,
        uptime: Instant,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Option<Duration> {
        self.timers.begin_pass(uptime);
        advance(store, &mut self.timers, context, changes);
        self.wake_after(uptime)
    }

    /// Returns the time until a run is due although the store has not changed.
    fn wake_after(&self, uptime: Instant) -> Option<Duration> {
        self.timers.due.map(|due| due.saturating_sub(uptime))
    }
}

/// Makes at most one transition for each mirror. It has no state but `store` and `timers`.
pub fn advance(
    store: &Store,
    timers: &mut dyn Timers,
    context: &mut Context<'_>,
    changes: &mut Changes,
) {
    let mut seen = BTreeSet::new();
    let mut ports = Ports::default();
    let mut verifications = Verifications::new(store);

    for volume in store.mirrored_volumes() {
        let is_foreign = volume.node.is_some_and(|node| store.is_isolated_from(node));
        if is_foreign || seen.contains(&volume.id) {
            continue;
        }

        if volume.mirror.as_ref().is_some_and(|mirror| mirror.restored) {
            if let Some(new) = restored::recover(store, volume, &mut ports, context) {
                changes.update(context, new);
            }
        } else if volume.state == VolumeState::Ready {
            let members = Group::members(store, volume);
            let mut group = Group::new(store, &members);
            group.pairs.retain(|pair| !pair.mirror.restored && seen.insert(pair.volume.id));
            advance_group(&group, timers, &mut ports, &mut verifications, context, changes);
        }
    }
}

/// Advances the mirrors of one group. A takeover step replaces all other steps in this pass.
fn advance_group(
    group: &Group<'_>,
    timers: &mut dyn Timers,
    ports: &mut Ports,
    verifications: &mut Verifications,
    context: &mut Context<'_>,
    changes: &mut Changes,
) {
    let volumes = takeover::advance(group, timers, context).unwrap_or_else(|| {
        let standby = placement::choose(group, timers, context.now);
        let advance = |pair| {
            let mut new = replication::advance(pair, standby, timers, context);
            placement::apply(group, pair, standby, &mut new, ports, context);
            verifications.advance(pair, &mut new, timers, context);
            new
        };
        group.pairs.iter().map(advance).collect()
    });

    for (pair, new) in group.pairs.iter().zip(volumes) {
        if new != *pair.volume {
            changes.update(context, new);
        }
    }

    if group.all(|pair| pair.mirror.state() == MirrorState::Switching) {
        let users = group::users(group.store, group.volumes);
        for (task, volume) in users.into_values() {
            let reason = || format!("stopped for the switch of {volume}");
            stop(task, TaskState::Shutdown, reason, context, changes);
        }
    }
}

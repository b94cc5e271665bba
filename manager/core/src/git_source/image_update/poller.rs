//! Decides on the leader when to check each tag and when to start an update. The times of checks are
//! only in memory, so a new leader checks every tag once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use shoal_proto::ServiceId;
use shoal_proto::backoff::doubled;

use super::check::{self, Check, CheckKey, CheckOutcome};
use super::{group, hold, is_due, rollout};
use crate::clock_random::Context;
use crate::conflict::Turn;
use crate::conflict::admission::admit;
use crate::rules::image_policy;
use crate::rules::origin::Origin;
use crate::store::{Changes, Store};

/// Maximum number of tags that are checked at once.
pub const MAX_CONCURRENT_CHECKS: usize = 8;
/// Delay after a failed check. It doubles with each failure, up to the policy's interval.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);
/// Time between attempts to start an update that is held.
const HOLD_INTERVAL: Duration = Duration::from_secs(5);
/// Longest wait for a window, because the wall clock may be adjusted.
const MAX_WINDOW_SLEEP: Duration = Duration::from_secs(600);

/// The leader's timers. All times are uptimes from a monotonic clock.
#[derive(Default)]
pub struct Poller {
    tags: BTreeMap<CheckKey, Tag>,
    running: BTreeSet<CheckKey>,
    wake_at: Option<Duration>,
}

#[derive(Default)]
struct Tag {
    due_at: Duration,
    failures: u32,
    /// The services as of the latest step. Any difference makes a check due at once.
    followers: BTreeSet<Follower>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Follower {
    service: ServiceId,
    image: String,
    interval: Duration,
    is_window_open: bool,
}

impl Poller {
    /// Returns the checks to start. Report the end of each to [`Self::finish`].
    pub fn due_checks(&mut self, store: &Store, uptime: Duration, now: SystemTime) -> Vec<Check> {
        let mut known = std::mem::take(&mut self.tags);
        let mut due = Vec::new();
        self.wake_at = None;

        for check in check::checks(store, None) {
            let mut tag = known.remove(&check.key).unwrap_or_default();
            let followers = self.followers(&check, uptime, now);
            let key = check.key.clone();
            if !self.running.contains(&key) {
                if !followers.is_subset(&tag.followers) {
                    tag.due_at = tag.due_at.min(uptime);
                }
                tag.followers = followers;
                match tag.due_at <= uptime {
                    true => due.push((tag.due_at, check)),
                    false => self.wake_by(tag.due_at),
                }
            }
            self.tags.insert(key, tag);
        }

        due.sort_by_key(|(at, _)| *at);
        due.truncate(MAX_CONCURRENT_CHECKS.saturating_sub(self.running.len()));
        self.running.extend(due.iter().map(|(_, check)| check.key.clone()));
        due.into_iter().map(|(_, check)| check).collect()
    }

    /// Returns the services that follow the tag, and schedules a wakeup for their update windows.
    fn followers(
        &mut self,
        check: &Check,
        uptime: Duration,
        now: SystemTime,
    ) -> BTreeSet<Follower> {
        let followers = check.services.iter().filter_map(|service| {
            let policy = image_policy::of(service)?;
            let window = image_policy::next_window(policy, now);
            if !policy.schedule.is_empty() {
                let left = window.and_then(|start| start.duration_since(now).ok());
                self.wake_by(uptime + left.unwrap_or(Duration::MAX).min(MAX_WINDOW_SLEEP));
            }
            Some(Follower {
                service: service.id,
                image: service.image().to_owned(),
                interval: image_policy::interval(policy),
                is_window_open: window.is_none(),
            })
        });
        followers.collect()
    }

    /// Schedules the next check of a tag, once the outcome is stored. `random` supplies the jitter.
    pub fn finish(
        &mut self,
        check: &Check,
        outcome: &CheckOutcome,
        uptime: Duration,
        random: u128,
    ) {
        self.running.remove(&check.key);
        let Some(tag) = self.tags.get_mut(&check.key) else { return };
        let mut delay =
            tag.followers.iter().map(|follower| follower.interval).min().unwrap_or_default();
        if matches!(outcome, CheckOutcome::Failed(_)) {
            delay = doubled(RETRY_INTERVAL, tag.failures, delay);
            tag.failures = tag.failures.saturating_add(1);
        } else {
            tag.failures = 0;
        }

        // The jitter shortens the delay by up to 10%.
        let permille = 900 + (random % 100) as u32;
        tag.due_at = uptime + delay * permille / 1000;
    }

    /// Returns the changes that start at most one update. Call it after [`Self::due_checks`].
    pub fn start_update(
        &mut self,
        store: &Store,
        uptime: Duration,
        context: &Context<'_>,
    ) -> Changes {
        let now = context.now;
        let mut examined = BTreeSet::new();
        for service in store.services().filter(|service| is_due(store, service, now)) {
            let stack = service.stack.and_then(|id| store.stack(id));
            let Some(stack) = stack else { continue };
            if examined.contains(&service.id) {
                continue;
            }
            let group = group(store, stack, service, |other| is_due(store, other, now));
            examined.extend(group.iter().map(|member| member.id));

            // The tag may have moved again since its digest was stored.
            if self.tags.get(&check::key(store, service)).is_none_or(|tag| tag.due_at <= uptime) {
                continue;
            }

            let mut changes = Changes::default();
            self.wake_by(uptime + HOLD_INTERVAL);
            if hold::automatic(store, stack, &group, now).is_none()
                && rollout::start(store, stack, &group, None, context, &mut changes).is_ok()
                && admit(store, Origin::ImageUpdate, now, &mut changes) == Turn::Proceed
            {
                return changes;
            }
        }
        Changes::default()
    }

    /// Returns the time of the next step, or `None` if only a commit or a check can require a step.
    #[must_use]
    pub fn wake_at(&self) -> Option<Duration> {
        self.wake_at
    }

    fn wake_by(&mut self, uptime: Duration) {
        self.wake_at = Some(self.wake_at.map_or(uptime, |known| known.min(uptime)));
    }
}

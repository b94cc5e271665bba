//! Evaluates the progress and outcome of a rollout, for commands that wait for a change to
//! converge.
//!
//! The result depends only on the store, so every manager gives the same answer. Predictions reuse
//! the orchestrators' own rules. Tasks on unreachable nodes are not waited for.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::ServiceId;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{RestartCondition, TaskState, UpdateState};

use super::restart::{Decision, MAX_ENDS, decide, ended_well, is_done};
use super::slots::{Slots, Wanted, by_slot};
use super::{dependency, global, job, replicated};
use crate::store::{Service, ServiceMode, Slot, Store, Task};

/// The service state to wait for, captured immediately after a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Awaited {
    /// The service ID.
    pub service: ServiceId,
    /// The full service name, for messages after the service is deleted.
    pub name: String,
    /// The spec version that tasks must reach.
    pub spec_version: u64,
    /// The run to wait for, if the service is a job.
    pub job_iteration: u64,
    /// Time of the change. Earlier task failures are ignored.
    pub since: SystemTime,
    /// Whether the update remained paused after the change. If so, tasks of all spec versions
    /// count.
    pub is_paused: bool,
}

/// The current outcome of a rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outlook {
    /// The service has converged.
    There,
    /// The rollout is in progress. Lists any known blockers.
    OnTheWay(Vec<String>),
    /// The rollout has failed. Lists the reasons.
    Hopeless(Vec<String>),
}

/// The progress of one service's rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// Number of tasks in the target state.
    pub up: usize,
    /// Desired number of tasks.
    pub wanted: usize,
    /// The target task state.
    pub state: TaskState,
    /// Current activity of the slowest task.
    pub doing: String,
}

/// Evaluates a service's rollout. The progress is `None` if there is nothing to show, such as for a
/// removed service or a scheduled job.
#[must_use]
pub fn judge(store: &Store, awaited: &Awaited, now: SystemTime) -> (Outlook, Option<Progress>) {
    let name = &awaited.name;
    let hopeless = |words: String| (Outlook::Hopeless(vec![words]), None);
    let Some(service) = store.service(awaited.service).filter(|service| !service.removing) else {
        return hopeless(format!("service {name} was removed during the rollout"));
    };
    if service.spec.schedule.is_some() {
        return (Outlook::There, None);
    }
    let view = View::of(store, service, awaited, now);
    match service.is_job() {
        true if service.job.iteration > awaited.job_iteration => {
            hopeless(format!("job {name} was restarted by another request"))
        }
        true => view.job(),
        false => view.service(),
    }
}

/// Returns when the most recent of the service's current tasks started running, or `None` if none
/// is running. Reported times are clamped to the task's creation time.
#[must_use]
pub fn up_since(store: &Store, awaited: &Awaited) -> Option<SystemTime> {
    let service = store.service(awaited.service)?;
    let view = View::of(store, service, awaited, SystemTime::UNIX_EPOCH);
    let tasks = view.wanted.slots.keys().flat_map(|slot| view.in_slot(*slot));
    let up = tasks.filter(|task| view.is_newest(task) && task.state() == TaskState::Running);
    let since = |task: &Arc<Task>| {
        let reported = task.status.since.as_ref().map(system_time);
        reported.into_iter().chain([system_time(&task.meta.created_at)]).max()
    };
    up.filter_map(since).max()
}

struct View<'a> {
    store: &'a Store,
    service: &'a Service,
    awaited: &'a Awaited,
    now: SystemTime,
    slots: Slots<'a>,
    wanted: Wanted,
    /// Whether the update remains paused, so that tasks of all spec versions count.
    is_left_paused: bool,
}

impl<'a> View<'a> {
    fn of(store: &'a Store, service: &'a Service, awaited: &'a Awaited, now: SystemTime) -> Self {
        let slots = by_slot(store, service);
        let wanted = match service.mode() {
            ServiceMode::Replicated(replicas) => replicated::wanted(store, replicas, &slots),
            ServiceMode::Global => global::wanted(store, service, &slots),
            ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => {
                job::wanted(store, service, &slots)
            }
        };
        let state = service.update.state();
        let is_paused = matches!(state, UpdateState::Paused | UpdateState::RollbackPaused);
        let is_left_paused = is_paused && awaited.is_paused;
        Self { store, service, awaited, now, slots, wanted, is_left_paused }
    }

    fn name(&self) -> &str {
        &self.service.spec.name
    }

    /// Returns whether the task belongs to the current spec version or job run.
    fn is_newest(&self, task: &Task) -> bool {
        match self.service.is_job() {
            true => task.job_iteration == self.service.job.iteration,
            false => self.is_left_paused || task.spec_version == self.service.spec_version,
        }
    }

    /// Returns whether the task is neither terminated nor lost.
    fn is_there(&self, task: &Task) -> bool {
        !task.state().is_terminal() && !self.store.is_lost(task)
    }

    fn in_slot(&self, slot: Slot) -> impl DoubleEndedIterator<Item = &'a Arc<Task>> {
        self.slots.get(&slot).map(Vec::as_slice).unwrap_or_default().iter().copied()
    }

    /// Returns whether the slot has a current task that is running or has completed as intended.
    fn is_filled(&self, slot: Slot) -> bool {
        let is_job = self.service.is_job();
        self.in_slot(slot).filter(|task| self.is_newest(task)).any(|task| match task.state() {
            TaskState::Running => !is_job && task.is_live() && !self.store.is_lost(task),
            TaskState::Complete => is_job || is_done(task),
            _ => false,
        })
    }

    /// Returns whether every slot has completed and will not be restarted.
    fn is_done(&self) -> bool {
        let mut wanted = self.wanted.slots.keys();
        let done = |slot: &Slot| {
            self.in_slot(*slot).rfind(|task| self.is_newest(task)).is_some_and(|last| is_done(last))
        };
        !self.wanted.slots.is_empty() && wanted.all(done)
    }

    /// Returns whether obsolete tasks have yet to stop. Slots on down or paused nodes are ignored.
    fn has_leftovers(&self) -> bool {
        self.slots.iter().any(|(slot, tasks)| {
            let is_wanted = self.wanted.slots.contains_key(slot);
            let mut there = tasks.iter().filter(|task| self.is_there(task));
            !self.wanted.asleep.contains(slot)
                && there.any(|task| !is_wanted || !task.is_live() || !self.is_newest(task))
        })
    }

    fn service(&self) -> (Outlook, Option<Progress>) {
        let wanted = self.wanted.slots.len();
        let up = self.wanted.slots.keys().filter(|slot| self.is_filled(**slot)).count();
        let progress = (wanted > 0 || !self.service.is_global()).then(|| Progress {
            up,
            wanted,
            state: if self.is_done() { TaskState::Complete } else { TaskState::Running },
            doing: self.doing(),
        });
        (self.outlook(up == wanted), progress)
    }

    fn outlook(&self, all_filled: bool) -> Outlook {
        let (name, update) = (self.name(), &self.service.update);
        let told = |what: &str| match update.message.as_str() {
            "" => format!("service {name} {what}"),
            message => format!("service {name} {what}: {message}"),
        };
        let is_another = self.service.spec_version != self.awaited.spec_version;
        if !all_filled
            && !is_another
            && let Some(why) = dependency::never(self.store, self.service)
        {
            return Outlook::Hopeless(vec![format!("{name}: {why}")]);
        }
        match update.state() {
            UpdateState::Updating | UpdateState::RollingBack if !is_another => {
                return Outlook::OnTheWay(self.reasons());
            }
            // The failure is reported once the rollback finishes.
            UpdateState::RollingBack => return Outlook::OnTheWay(vec![told("is rolling back")]),
            UpdateState::RolledBack if is_another => {
                return Outlook::Hopeless(vec![told("was rolled back")]);
            }
            UpdateState::Paused if !is_another && !self.is_left_paused => {
                return Outlook::Hopeless(vec![
                    told("update is paused"),
                    format!(
                        "run \"ctl service update {name}\" to resume or \"ctl service rollback \
                         {name}\" to roll back"
                    ),
                ]);
            }
            UpdateState::RollbackPaused if !self.is_left_paused => {
                return Outlook::Hopeless(vec![
                    told("rollback is paused"),
                    format!("run \"ctl service update {name}\" to resume"),
                ]);
            }
            _ if is_another => {
                let words = format!("service {name} was modified by another request during the rollout");
                return Outlook::Hopeless(vec![words]);
            }
            _ => {}
        }
        // A new global service without eligible nodes has not converged; nodes may become eligible
        // later.
        let has_none = self.wanted.slots.is_empty()
            && self.service.is_global()
            && update.state() == UpdateState::None;
        if has_none {
            let why = global::nowhere(self.store, self.service);
            return Outlook::OnTheWay(vec![format!("{name}: {why}")]);
        }
        if all_filled && !self.has_leftovers() {
            return Outlook::There;
        }
        match self.broken() {
            broken if broken.is_empty() => Outlook::OnTheWay(self.reasons()),
            broken => Outlook::Hopeless(broken),
        }
    }

    fn job(&self) -> (Outlook, Option<Progress>) {
        let job = &self.service.job;
        let (completed, wanted) = job::completions(self.store, self.service);
        let count = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let progress = (wanted > 0 || !self.service.is_global()).then(|| Progress {
            up: count(completed),
            wanted: count(wanted),
            state: TaskState::Complete,
            doing: self.doing(),
        });
        let ended = job.ended_at.as_ref().map(system_time);
        let outlook = if ended.is_some_and(|at| at >= self.awaited.since) && !job.message.is_empty()
        {
            Outlook::Hopeless(vec![format!("job {}: {}", self.name(), job.message)])
        } else if ended.is_some() && completed < wanted && !job.message.is_empty() {
            let name = self.name();
            Outlook::Hopeless(vec![
                format!("job {name}: {}", job.message),
                format!("run \"ctl service update --force {name}\" to rerun the job"),
            ])
        } else if job.iteration > 0 && (ended.is_some() || (completed == wanted && wanted > 0)) {
            Outlook::There
        } else {
            // A job with bounded retries reports its failure when the run finishes.
            let policy = self.service.task_spec().restart.unwrap_or_default();
            let is_bounded =
                policy.condition() == RestartCondition::None || policy.max_attempts > 0;
            match if is_bounded { Vec::new() } else { self.broken() } {
                broken if broken.is_empty() => Outlook::OnTheWay(self.reasons()),
                broken => Outlook::Hopeless(broken),
            }
        };
        (outlook, progress)
    }

    /// Returns the errors of slots that are not expected to recover soon.
    fn broken(&self) -> Vec<String> {
        let empty = self.wanted.slots.keys().filter(|slot| !self.is_filled(**slot));
        self.told(empty.filter_map(|slot| Some((*slot, self.why_broken(*slot)?))))
    }

    fn why_broken(&self, slot: Slot) -> Option<String> {
        let newest = || self.in_slot(slot).filter(|task| self.is_newest(task));
        if newest().any(|task| task.state() == TaskState::Running && self.is_there(task)) {
            return None;
        }
        let last = newest().rfind(|task| has_ended_by_itself(task))?;
        let is_news = system_time(&last.meta.created_at) >= self.awaited.since;
        let policy = last.spec.restart.unwrap_or_default();
        let words = |otherwise: &str| match last.status.error.as_str() {
            "" => otherwise.to_owned(),
            error => error.to_owned(),
        };
        match decide(&policy, last, self.now) {
            // A slot that will not restart has failed, however long ago, unless a retry was just
            // requested.
            Decision::Leave if last.desired >= TaskState::Shutdown => None,
            Decision::Leave if !newest().any(|task| self.is_there(task)) => {
                Some(words("exited and will not be restarted"))
            }
            Decision::Restart { failures, .. } if is_news && failures >= MAX_ENDS => {
                Some(words(&ended_well(failures)))
            }
            // Retrying is unlikely to fix a rejection.
            _ if is_news && last.state() == TaskState::Rejected => Some(words("was rejected")),
            Decision::Leave | Decision::Restart { .. } => None,
        }
    }

    /// Returns the status of unfilled slots, to be shown if the wait times out.
    fn reasons(&self) -> Vec<String> {
        let empty = self.wanted.slots.keys().filter(|slot| !self.is_filled(**slot));
        let reasons = self.told(empty.filter_map(|slot| {
            let newest = || self.in_slot(*slot).filter(|task| self.is_newest(task));
            let current = newest().rfind(|task| self.is_there(task));
            // The replacement task reports the restart time; the previous task has the error.
            let failed = newest().rfind(|task| has_ended_by_itself(task));
            let failed = failed.map(|task| task.status.error.clone());
            let words = failed.into_iter().chain(current.map(|task| task.says().to_owned()));
            let words: Vec<String> = words.filter(|words| !words.is_empty()).collect();
            (!words.is_empty()).then(|| (*slot, words.join("; ")))
        }));
        let is_going = !self.service.is_updated() && !self.is_left_paused;
        if reasons.is_empty() && is_going {
            return vec![format!("{}: {}", self.name(), self.service.update.state())];
        }
        reasons
    }

    /// Formats slot messages, merging identical messages into one line.
    fn told(&self, slots: impl Iterator<Item = (Slot, String)>) -> Vec<String> {
        let mut by_words: BTreeMap<String, Vec<Slot>> = BTreeMap::new();
        for (slot, words) in slots {
            by_words.entry(words).or_default().push(slot);
        }
        let name = self.name();
        let lines = by_words.into_iter().map(|(words, slots)| match slots[..] {
            [slot] => format!("{name}.{slot}: {words}"),
            _ => format!("{name} ({} tasks): {words}", slots.len()),
        });
        lines.collect()
    }

    fn doing(&self) -> String {
        let tasks = self.slots.values().flatten();
        let busy = tasks
            .filter(|task| task.is_live() && task.state() < TaskState::Running)
            .filter(|task| !self.store.is_lost(task))
            .min_by_key(|task| task.state());
        match busy {
            Some(task) => task.says().to_owned(),
            None if self.service.is_updated() || self.is_left_paused => String::new(),
            None => self.service.update.state().to_string(),
        }
    }
}

fn has_ended_by_itself(task: &Task) -> bool {
    matches!(task.state(), TaskState::Complete | TaskState::Failed | TaskState::Rejected)
}

#[cfg(test)]
mod tests;

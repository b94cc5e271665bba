//! How far a service is on its way to what somebody has asked of it, and whether it gets there: what commands
//! wait for.
//!
//! All is read from the store: whichever manager is asked, and however often, says the same. What the
//! orchestrators will do next is asked of their own rules; what is out of reach is waited for by nobody.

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

/// A service as the change has left it that is waited for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Awaited {
    /// Which.
    pub service: ServiceId,
    /// Its full name, for when it is gone.
    pub name: String,
    /// Of its tasks.
    pub spec_version: u64,
    /// A job's: the run.
    pub job_iteration: u64,
    /// What has failed before is no news.
    pub since: SystemTime,
    /// Its update was paused, and the change has left it so: its tasks tell how it is, of whichever spec.
    pub is_paused: bool,
}

/// What is to be expected of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outlook {
    /// It is as asked for.
    There,
    /// Not yet; what stands in the way, where something is known to.
    OnTheWay(Vec<String>),
    /// It won't be; why.
    Hopeless(Vec<String>),
}

/// How far a service is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// Tasks that are as wanted.
    pub up: usize,
    /// Tasks wanted.
    pub wanted: usize,
    /// As what they are wanted.
    pub state: TaskState,
    /// What the slowest one does.
    pub doing: String,
}

/// Judges a service. It has no progress when there is nothing to be seen of it: it is gone, or runs when it
/// is due.
#[must_use]
pub fn judge(store: &Store, awaited: &Awaited, now: SystemTime) -> (Outlook, Option<Progress>) {
    let name = &awaited.name;
    let hopeless = |words: String| (Outlook::Hopeless(vec![words]), None);
    let Some(service) = store.service(awaited.service).filter(|service| !service.removing) else {
        return hopeless(format!("service {name} was removed meanwhile"));
    };
    if service.spec.schedule.is_some() {
        return (Outlook::There, None);
    }
    let view = View::of(store, service, awaited, now);
    match service.is_job() {
        true if service.job.iteration > awaited.job_iteration => {
            hopeless(format!("job {name} was begun anew by somebody else meanwhile"))
        }
        true => view.job(),
        false => view.service(),
    }
}

/// When the last of those tasks came up that a service is there by, as far as its nodes' clocks can be right;
/// none when nothing of it runs.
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
    /// Its tasks count, of whichever spec they are.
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

    /// Whether it is of what was asked for last.
    fn is_newest(&self, task: &Task) -> bool {
        match self.service.is_job() {
            true => task.job_iteration == self.service.job.iteration,
            false => self.is_left_paused || task.spec_version == self.service.spec_version,
        }
    }

    /// Not over, as far as anybody can tell.
    fn is_there(&self, task: &Task) -> bool {
        !task.state().is_terminal() && !self.store.is_lost(task)
    }

    fn in_slot(&self, slot: Slot) -> impl DoubleEndedIterator<Item = &'a Arc<Task>> {
        self.slots.get(&slot).map(Vec::as_slice).unwrap_or_default().iter().copied()
    }

    /// Whether the slot has what it is for: a task that runs, or that has ended as it was meant to.
    fn is_filled(&self, slot: Slot) -> bool {
        let is_job = self.service.is_job();
        self.in_slot(slot).filter(|task| self.is_newest(task)).any(|task| match task.state() {
            TaskState::Running => !is_job && task.is_live() && !self.store.is_lost(task),
            TaskState::Complete => is_job || is_done(task),
            _ => false,
        })
    }

    /// Whether all that it was to do is done: no slot has a task that goes on.
    fn is_done(&self) -> bool {
        let mut wanted = self.wanted.slots.keys();
        let done = |slot: &Slot| {
            self.in_slot(*slot).rfind(|task| self.is_newest(task)).is_some_and(|last| is_done(last))
        };
        !self.wanted.slots.is_empty() && wanted.all(done)
    }

    /// Whether there are tasks that are to go, and have not gone yet. Slots that sleep keep what they have.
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
            // Why is told with the end.
            UpdateState::RollingBack => return Outlook::OnTheWay(vec![told("is rolled back")]),
            UpdateState::RolledBack if is_another => {
                return Outlook::Hopeless(vec![told("was rolled back")]);
            }
            UpdateState::Paused if !is_another && !self.is_left_paused => {
                return Outlook::Hopeless(vec![
                    told("is not updated any further"),
                    format!(
                        "\"ctl service update {name}\" goes on with it, \"ctl service rollback {name}\" goes \
                         back"
                    ),
                ]);
            }
            UpdateState::RollbackPaused if !self.is_left_paused => {
                return Outlook::Hopeless(vec![
                    told("is not rolled back any further"),
                    format!("\"ctl service update {name}\" goes on with it"),
                ]);
            }
            _ if is_another => {
                let words = format!("service {name} was changed by somebody else meanwhile");
                return Outlook::Hopeless(vec![words]);
            }
            _ => {}
        }
        // Nodes that fit may come yet: a service that nothing was made for has not been.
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
                format!("\"ctl service update --force {name}\" runs it again"),
            ])
        } else if job.iteration > 0 && (ended.is_some() || (completed == wanted && wanted > 0)) {
            Outlook::There
        } else {
            // When a job has tried often enough is said with its end, where there is a bound.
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

    /// What the tasks say of slots that won't be filled, or not soon.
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
            // Nobody tries again, whenever it was; unless somebody has just asked for that.
            Decision::Leave if last.desired >= TaskState::Shutdown => None,
            Decision::Leave if !newest().any(|task| self.is_there(task)) => {
                Some(words("ended, and is not started again"))
            }
            Decision::Restart { failures, .. } if is_news && failures >= MAX_ENDS => {
                Some(words(&ended_well(failures)))
            }
            // Another try won't change it.
            _ if is_news && last.state() == TaskState::Rejected => Some(words("was rejected")),
            Decision::Leave | Decision::Restart { .. } => None,
        }
    }

    /// What those that are not up say, for when time runs out.
    fn reasons(&self) -> Vec<String> {
        let empty = self.wanted.slots.keys().filter(|slot| !self.is_filled(**slot));
        let reasons = self.told(empty.filter_map(|slot| {
            let newest = || self.in_slot(*slot).filter(|task| self.is_newest(task));
            let current = newest().rfind(|task| self.is_there(task));
            // One that is tried again says when; why is with the last.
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

    /// One line for all slots that say the same.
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

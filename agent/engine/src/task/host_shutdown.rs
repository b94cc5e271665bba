//! Stops the node's tasks for a host shutdown, dependents first.
//!
//! When its turn comes, a task reports a [`HostShutdownStep`]. The managers then withdraw its endpoint
//! and shut it down. If they are unreachable or too slow, the node stops the task by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use shoal_proto::v1::{HostShutdownStep, Task, TaskState};

use super::Tasks;
use crate::container::max_stop_duration;
use crate::node::Node;

/// Time from the start of the shutdown during which tasks may wait for their replacements.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// Time that the managers get after that to withdraw a task's endpoint.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time for the HTTP ingress to finish its requests to a task.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which a killed container no longer delays the shutdown.
const KILL_TIMEOUT: Duration = Duration::from_secs(20);

/// The timers of a host shutdown.
pub(super) struct Progress {
    handover_ends: Instant,
    /// When to stop waiting for the managers, by the ID of each task whose turn has come.
    deadlines: BTreeMap<String, Instant>,
}

impl Tasks {
    /// Takes the next step of a host shutdown, and returns whether all tasks have stopped. Call this
    /// repeatedly. `has_managers` is whether the managers can take part at present.
    pub fn advance_host_shutdown(&mut self, has_managers: bool) -> bool {
        let node = &self.node;
        let now = Instant::now();
        let progress = self.shutdown.get_or_insert_with(|| {
            // A backup must not capture a volume while its users stop.
            node.volume_steps.send_replace(None);
            node.wal_assignments.send_replace(None);
            Progress { handover_ends: now + HANDOVER_TIMEOUT, deadlines: BTreeMap::new() }
        });
        let new_deadline = now.max(progress.handover_ends) + WITHDRAW_TIMEOUT;

        let is_stuck = |task: &Task, since: Instant| {
            let limit = max_stop_duration(task.spec().container(), task.grace_period());
            now.saturating_duration_since(since)
                > limit.saturating_add(DRAIN_TIMEOUT + KILL_TIMEOUT)
        };
        let remaining = self.assigned.tasks().filter(|task| {
            self.workers.get(&task.id).is_some_and(|worker| !worker.handle.is_finished())
                && progress.deadlines.get(&task.id).is_none_or(|at| !is_stuck(task, *at))
        });
        let remaining: Vec<&Task> = remaining.collect();
        let needed = needed_services(&remaining);

        let mut steps = BTreeMap::new();
        let mut forced = Vec::new();
        for task in &remaining {
            let status = node.statuses.status(&task.id).unwrap_or_default();
            let has_process = status.pid != 0;
            if has_process && needed.contains(task.service_name.as_str()) {
                continue;
            }
            let deadline = *progress.deadlines.entry(task.id.clone()).or_insert(new_deadline);

            // The managers do not answer for a task that they must not replace.
            let is_final =
                status.is_stopped_by_host() && status.is_unrepeatable(task.spec(), &task.ports);
            let may_wait = has_managers && has_process && !is_final && now < deadline;
            let step = match may_wait && now < progress.handover_ends {
                true => HostShutdownStep::HandOver,
                false => HostShutdownStep::Stop,
            };
            steps.insert(task.id.clone(), step);
            if !may_wait && let Some(worker) = self.workers.get(&task.id) {
                forced.push(worker);
            }
        }

        if node.host_shutdown.borrow().as_ref() != Some(&steps) {
            node.host_shutdown.send_replace(Some(steps));
        }
        for worker in forced {
            if *worker.desired.borrow() < TaskState::Shutdown {
                worker.desired.send_replace(TaskState::Shutdown);
            }
        }

        let since = progress.handover_ends;
        remaining.is_empty() && node.leaving().values().all(|task| is_stuck(task, since))
    }
}

/// Returns the services that any of `tasks` depends on. The members of a cycle stop together.
fn needed_services<'a>(tasks: &[&'a Task]) -> BTreeSet<&'a str> {
    let mut uses: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for task in tasks {
        let used = task.dependencies.iter();
        uses.entry(task.service_name.as_str()).or_default().extend(used.map(String::as_str));
    }

    let reached: BTreeMap<&str, BTreeSet<&str>> =
        uses.keys().map(|service| (*service, all_used_by(service, &uses))).collect();
    let mut needed = BTreeSet::new();
    for (user, all_used) in &reached {
        for used in all_used {
            let is_in_same_cycle = reached.get(used).is_some_and(|back| back.contains(user));
            if !is_in_same_cycle {
                needed.insert(*used);
            }
        }
    }
    needed
}

/// Returns the services that `service` uses, directly or through others.
fn all_used_by<'a>(
    service: &str,
    uses: &BTreeMap<&'a str, BTreeSet<&'a str>>,
) -> BTreeSet<&'a str> {
    let mut found = uses.get(service).cloned().unwrap_or_default();
    let mut pending = Vec::from_iter(found.iter().copied());
    while let Some(user) = pending.pop() {
        for used in uses.get(user).into_iter().flatten() {
            if found.insert(*used) {
                pending.push(*used);
            }
        }
    }
    found
}

/// Waits until the step of the task `id` is later than `known`, and returns it.
pub(super) async fn next_step(node: &Node, id: &str, known: HostShutdownStep) -> HostShutdownStep {
    let mut steps = node.host_shutdown.subscribe();
    loop {
        let step = steps.borrow_and_update().as_ref().and_then(|all| all.get(id).copied());
        if let Some(step) = step.filter(|step| *step > known) {
            return step;
        }
        // The sender is in `node`.
        let _ = steps.changed().await;
    }
}

/// Waits until a host shutdown allows no more time for a task's HTTP requests.
pub(super) async fn drain_deadline(node: &Node) {
    // The sender is in `node`.
    let _ = node.host_shutdown.subscribe().wait_for(Option::is_some).await;
    tokio::time::sleep(DRAIN_TIMEOUT).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(service: &str, dependencies: &[&str]) -> Task {
        let dependencies = dependencies.iter().map(ToString::to_string).collect();
        Task { service_name: service.to_owned(), dependencies, ..Task::default() }
    }

    #[test]
    fn cycle_stops_before_its_dependencies() {
        let (a, b) = (task("a", &["a", "b", "db"]), task("b", &["a", "b", "db"]));
        assert_eq!(needed_services(&[&a, &b, &task("db", &[])]), ["db"].into());
    }

    #[test]
    fn members_of_a_longer_cycle_stop_together() {
        let (a, b, c) = (task("a", &["b"]), task("b", &["c"]), task("c", &["a", "db"]));
        assert_eq!(needed_services(&[&a, &b, &c]), ["db"].into());

        let web = task("web", &["a"]);
        assert_eq!(needed_services(&[&web, &a, &b, &c]), ["a", "b", "c", "db"].into());
    }
}

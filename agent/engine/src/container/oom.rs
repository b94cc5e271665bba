//! Notices the OOM kills of a task's or standalone container, and decides whether one caused its exit.
//!
//! The kernel only counts kills. [`watch`] reports a kill once the container has survived it, so only
//! a kill that is still unreported at the exit can be its cause. Callers save what was reported, so a
//! restarted agent continues from that count.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::time::{Duration, SystemTime};

use nix::sys::signal::Signal;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::OomKills;
use shoal_runtime::{ExitStatus, OomCounter, OomEvents, Runtime};
use shoal_spawn::sync::Modify as _;
use tokio::time::sleep;

use crate::node::Node;

/// Delay between a notification and reading the counter. cgroup v1 notifies before the kill, and
/// cgroup v2 up to 100 times a second.
const READ_DELAY: Duration = Duration::from_millis(500);
/// Time that the main process gets to exit after the kill of a child.
const SURVIVAL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of intervals for which a killed process may free its memory before its parent notices.
const MAX_SURVIVAL_CHECKS: u32 = 10;
/// The exit code after SIGKILL, which shells and init processes also pass on from a child.
const KILLED_EXIT_CODE: i32 = 128 + Signal::SIGKILL as i32;

/// Calls `report` whenever the container has survived more kills than `known`. `pid` is its main
/// process.
pub(crate) async fn watch(
    node: &Node,
    id: &str,
    pid: u32,
    mut known: Option<OomKills>,
    report: impl Fn(OomKills),
) -> Infallible {
    // A short command ends before it costs anything.
    sleep(READ_DELAY).await;
    let mut samples = node.sampled_oom_kills.subscribe();
    // Without notifications, the samples reveal all kills.
    let events = node.runtime.oom_events(id).ok();

    loop {
        if let Some(kills) = grown(known, node.runtime.oom_counter(id), SystemTime::now())
            && survives(&node.runtime, id, pid).await
        {
            known = Some(kills);
            report(kills);
        }

        tokio::select! {
            () = next_event(events.as_ref()) => {}
            Ok(()) = samples.changed() => {}
        }
        sleep(READ_DELAY).await;
    }
}

/// Wakes the watchers if a usage sample has other counts than the previous sample. cgroup v1 has no
/// notification for the kills of the host's OOM killer.
pub(crate) fn record_sample<'a>(node: &Node, counts: impl Iterator<Item = (&'a str, u64)>) {
    let killed = counts.filter(|(_, kills)| *kills > 0);
    let killed: BTreeMap<String, u64> = killed.map(|(id, kills)| (id.to_owned(), kills)).collect();
    node.sampled_oom_kills.modify_if(|known| {
        let previous = std::mem::replace(known, killed);
        previous != *known
    });
}

/// Returns all kills of a container that has exited and is not deleted yet.
pub(crate) fn at_exit(
    runtime: &Runtime,
    id: &str,
    known: Option<OomKills>,
    exit: Option<ExitStatus>,
) -> Option<OomKills> {
    // The shim has read the same counter, so most exits need no second look.
    match exit {
        Some(exit) if exit.oom_killed => {
            attribute(known, runtime.oom_counter(id), exit, runtime.has_sent_sigkill(id))
        }
        _ => known,
    }
}

fn attribute(
    known: Option<OomKills>,
    counter: OomCounter,
    exit: ExitStatus,
    has_sent_sigkill: bool,
) -> Option<OomKills> {
    let Some(kills) = grown(known, counter, exit.finished_at) else { return known };
    Some(OomKills { caused_exit: exit.code == KILLED_EXIT_CODE && !has_sent_sigkill, ..kills })
}

/// Returns the kills of `counter` if it has more than `known`.
fn grown(known: Option<OomKills>, counter: OomCounter, now: SystemTime) -> Option<OomKills> {
    let count = u32::try_from(counter.kills).unwrap_or(u32::MAX);
    (count > known.map_or(0, |known| known.count)).then(|| OomKills {
        count,
        last_at: Some(timestamp(now)),
        memory_limit_bytes: counter.memory_limit,
        reached_limit: counter.has_reached_limit,
        caused_exit: false,
    })
}

async fn next_event(events: Option<&OomEvents>) {
    match events {
        Some(events) => events.next().await,
        None => pending().await,
    }
}

/// Returns whether the main process outlives the processes that were just killed.
async fn survives(runtime: &Runtime, id: &str, pid: u32) -> bool {
    for _ in 0..MAX_SURVIVAL_CHECKS {
        let (owned, name) = (runtime.clone(), id.to_owned());
        let is_dying = shoal_spawn::blocking(move || owned.has_dying_process(&name)).await;
        sleep(SURVIVAL_INTERVAL).await;
        if !is_dying.unwrap_or(false) {
            break;
        }
    }

    // The exit itself is reported only after an unmount, which can take long.
    let (owned, name) = (runtime.clone(), id.to_owned());
    let processes = shoal_spawn::blocking(move || owned.processes(&name)).await;
    processes.unwrap_or_default().into_iter().any(|process| process.unsigned_abs() == pid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_is_attributed_only_to_a_kill_that_caused_it() {
        let counter = |kills| OomCounter { kills, memory_limit: 32 << 20, has_reached_limit: true };
        for (case, survived, kills, code, has_sent_sigkill, expected) in [
            ("the command is killed", 0, 1, 137, false, Some((1, true))),
            ("the command is killed after its workers", 4, 5, 137, false, Some((5, true))),
            ("a later SIGKILL from the host", 1, 1, 137, false, Some((1, false))),
            ("a stop just after a worker's kill", 1, 2, 137, true, Some((2, false))),
            ("a failure just after a worker's kill", 0, 1, 1, false, Some((1, false))),
            ("a success just after a worker's kill", 0, 1, 0, false, Some((1, false))),
            ("the cgroup is gone", 2, 0, 137, false, Some((2, false))),
            ("no kill", 0, 0, 137, false, None),
        ] {
            let finished_at = SystemTime::UNIX_EPOCH;
            let known = grown(None, counter(survived), finished_at);
            let exit = ExitStatus { code, signal: None, oom_killed: true, finished_at };

            let found = attribute(known, counter(kills), exit, has_sent_sigkill);
            assert_eq!(found.map(|found| (found.count, found.caused_exit)), expected, "{case}");
        }
    }
}

//! Records the OOM kills of a task, and limits how often the managers hear of them.

use std::future::pending;
use std::time::Duration;

use shoal_proto::v1::OomKills;
use shoal_runtime::ExitStatus;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::Worker;
use crate::container::oom;
use crate::task::stop::stop;

/// Shortest interval between two reports of a task's kills, each of which is a Raft write.
const REPORT_INTERVAL: Duration = Duration::from_secs(20);

/// The next action of the worker for the kills of its running container.
#[derive(Debug, PartialEq)]
pub(super) enum OomStep {
    /// Save new kills and emit their event on this node.
    Record(OomKills),
    /// Send the saved kills to the managers.
    Report,
}

/// Turns the kills of a running container into steps.
struct OomSteps {
    kills: mpsc::UnboundedReceiver<OomKills>,
    next_report: Instant,
    has_unreported: bool,
}

impl OomSteps {
    fn new(kills: mpsc::UnboundedReceiver<OomKills>) -> Self {
        Self { kills, next_report: Instant::now(), has_unreported: false }
    }

    /// Waits for the next step. Cancel safe.
    async fn next(&mut self) -> OomStep {
        tokio::select! {
            biased;
            () = sleep_until(self.next_report), if self.has_unreported => {
                self.next_report = Instant::now() + REPORT_INTERVAL;
                self.has_unreported = false;
                OomStep::Report
            }
            Some(kills) = self.kills.recv() => {
                self.has_unreported = true;
                OomStep::Record(kills)
            }
            else => pending().await,
        }
    }
}

/// Watches a container from its start to its exit, which includes its hooks and its grace period.
#[derive(Default)]
pub(super) struct OomWatch(Option<(OomSteps, AbortOnDropHandle<()>)>);

impl OomWatch {
    /// Waits for the next step. Never returns while no container is watched. Cancel safe.
    pub(super) async fn next(&mut self) -> OomStep {
        match &mut self.0 {
            Some((steps, _)) => steps.next().await,
            None => pending().await,
        }
    }

    /// Ends the watch, and returns the last kills that the container has survived if no step had them.
    fn end(&mut self) -> Option<OomKills> {
        let (mut steps, _) = self.0.take()?;
        std::iter::from_fn(|| steps.kills.try_recv().ok()).last()
    }
}

impl Worker {
    /// Starts to watch the running container for kills, unless it is watched already.
    pub(super) fn watch_oom_kills(&mut self) {
        if self.oom_watch.0.is_some() {
            return;
        }

        let (sender, kills) = mpsc::unbounded_channel();
        let (node, id) = (self.node.clone(), self.task.id.clone());
        let (pid, known) = (self.status.pid, self.status.oom_kills);

        let watcher = shoal_spawn::task(async move {
            let report = |kills| {
                // The worker may have stopped listening, and then reads the counter at the exit.
                let _ = sender.send(kills);
            };
            match oom::watch(&node, &id, pid, known, report).await {}
        });
        self.oom_watch = OomWatch(Some((OomSteps::new(kills), AbortOnDropHandle::new(watcher))));
    }

    /// Runs `work`, and reports the container's kills meanwhile.
    pub(super) async fn report_oom_kills_during<T>(
        &mut self,
        mut work: impl Future<Output = T> + Unpin,
    ) -> T {
        loop {
            tokio::select! {
                done = &mut work => return done,
                step = self.oom_watch.next() => self.take_oom_step(&step),
            }
        }
    }

    /// Stops the container with its own settings, and reports its kills during the grace period.
    pub(super) async fn stop_container(&mut self) {
        let (node, task) = (self.node.clone(), self.task.clone());
        let stopped = Box::pin(async move { stop(&node, &task, None, None).await });
        self.report_oom_kills_during(stopped).await;
    }

    pub(super) fn take_oom_step(&mut self, step: &OomStep) {
        match step {
            OomStep::Record(kills) => {
                self.set_oom_kills(*kills);
                self.save();
            }
            OomStep::Report => self.publish(),
        }
    }

    /// Records in the status the kills of a container that has exited.
    pub(super) fn record_final_oom_kills(&mut self, exit: Option<ExitStatus>) {
        if let Some(survived) = self.oom_watch.end() {
            self.set_oom_kills(survived);
        }

        let known = self.status.oom_kills;
        if let Some(kills) = oom::at_exit(&self.node.runtime, &self.task.id, known, exit) {
            self.set_oom_kills(kills);
        }
    }

    fn set_oom_kills(&mut self, kills: OomKills) {
        let added = kills.added_since(self.status.oom_kills.replace(kills));
        if added > 0 {
            self.node.kill_tally.add(&self.task.service_id, kills, added);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn crash_loop_records_every_kill_and_reports_once_per_interval() {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut steps = OomSteps::new(receiver);
        let kills = |count| OomKills { count, ..OomKills::default() };

        sender.send(kills(1)).unwrap();
        assert_eq!(steps.next().await, OomStep::Record(kills(1)));
        assert_eq!(steps.next().await, OomStep::Report);
        for count in 2..20 {
            sender.send(kills(count)).unwrap();
            assert_eq!(steps.next().await, OomStep::Record(kills(count)));
        }
        assert_eq!(steps.next().now_or_never(), None);

        steps.next_report = Instant::now();
        assert_eq!(steps.next().await, OomStep::Report);
        assert!(!steps.has_unreported);
    }
}

//! The Raft thread: feeds ticks and commands to the member, and retries writes while the disk is
//! full.

use std::mem;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::member::{Command, Member, MemberError};
use super::{LastActivity, ProposeError};

/// Maximum number of commands processed between log writes, so that a flood cannot starve them.
const MAX_BATCH: usize = 4096;
/// Retry interval after a failed log write.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum time for which the thread sleeps through ticks. Far less than what counts as a stall.
const MAX_QUIET_TIME: Duration = Duration::from_millis(200);

pub(super) enum DriverMessage {
    Do(Command),
    /// A message from another member, with its permit from the byte budget.
    Step {
        bytes: Vec<u8>,
        permit: OwnedSemaphorePermit,
    },
    Shutdown {
        reply: oneshot::Sender<()>,
    },
}

pub(super) struct Driver {
    tick: Duration,
    /// Declared before `inbox` so that it is dropped first: callers whose commands were discarded
    /// then find the log already closed.
    member: Member,
    inbox: Receiver<DriverMessage>,
    activity: LastActivity,
    stopping: Vec<oneshot::Sender<()>>,
}

impl Driver {
    pub(super) fn new(
        tick: Duration,
        member: Member,
        inbox: Receiver<DriverMessage>,
        activity: LastActivity,
    ) -> Self {
        Self { tick, member, inbox, activity, stopping: Vec::new() }
    }

    /// Runs until shutdown is requested, all handles are dropped or the log fails permanently.
    pub(super) fn run(mut self) {
        self.serve();
        self.member.wait_for_snapshot();
        let stopping = mem::take(&mut self.stopping);
        // Close the log first, so that its lock is released before the reply.
        drop(self);
        for done in stopping {
            // Ignore the error if the caller is gone.
            let _ = done.send(());
        }
    }

    fn serve(&mut self) {
        let mut next_tick = Instant::now() + self.tick;
        let mut is_punctual = true;
        while self.stopping.is_empty() {
            // A busy or starved thread takes each tick singly. Its clock then slows down, which
            // keeps an overloaded cluster from holding elections.
            let is_idle = is_punctual && Instant::now() < next_tick;
            let quiet_ticks = if is_idle { self.quiet_ticks() } else { 0 };
            let wake_at = next_tick + self.tick * quiet_ticks;
            let received =
                self.inbox.recv_timeout(wake_at.saturating_duration_since(Instant::now()));

            next_tick = self.catch_up(next_tick, quiet_ticks);
            if !self.handle_received(received) {
                return;
            }

            if Instant::now() >= next_tick {
                is_punctual = next_tick.elapsed() < self.tick;
                self.member.tick();
                next_tick = Instant::now() + self.tick;
            }

            if !self.process_with_retries() {
                return;
            }
        }
        self.member.fail_pending(&ProposeError::Stopped);
    }

    /// Returns the number of ticks for which the thread need not wake up.
    fn quiet_ticks(&self) -> u32 {
        let limit = MAX_QUIET_TIME.div_duration_f64(self.tick) as u32;
        u32::try_from(self.member.quiet_ticks()).map_or(limit, |ticks| ticks.min(limit))
    }

    /// Applies those of the `quiet_ticks` from `next_tick` on that the thread has slept through.
    /// Returns the time of the tick after them.
    fn catch_up(&mut self, mut next_tick: Instant, quiet_ticks: u32) -> Instant {
        let now = Instant::now();
        for _ in 0..quiet_ticks {
            if now < next_tick {
                break;
            }
            self.member.tick();
            next_tick += self.tick;
        }

        // The sleep must not count toward a stall, unless it was one.
        if quiet_ticks > 0 && !self.activity.is_stalled() {
            self.activity.touch();
        }
        next_tick
    }

    /// Handles a message with those that are queued behind it. Returns `false` if the inbox is
    /// closed.
    fn handle_received(&mut self, received: Result<DriverMessage, RecvTimeoutError>) -> bool {
        match received {
            Ok(message) => self.handle(message),
            Err(RecvTimeoutError::Timeout) => return true,
            Err(RecvTimeoutError::Disconnected) => return false,
        }

        for _ in 0..MAX_BATCH {
            let Ok(message) = self.inbox.try_recv() else { break };
            self.handle(message);
        }
        true
    }

    /// Processes the member's pending work, and retries while the disk fails. Returns `false` if
    /// Raft must stop.
    fn process_with_retries(&mut self) -> bool {
        let mut is_retry = false;
        loop {
            match self.member.process_ready() {
                Ok(()) => {
                    self.activity.touch();
                    return true;
                }
                Err(MemberError::Disk(error)) => {
                    if !mem::replace(&mut is_retry, true) {
                        tracing::error!(%error, "the raft log cannot be written; trying again");
                    }
                    if !self.wait_for_retry() {
                        return false;
                    }
                }
                Err(MemberError::Fatal(error)) => {
                    // Stop this manager rather than acknowledge entries that may be lost.
                    tracing::error!(%error, "stopping raft after an unrecoverable error");
                    return false;
                }
            }
        }
    }

    fn handle(&mut self, message: DriverMessage) {
        match message {
            DriverMessage::Do(command) => self.member.handle_command(command),
            DriverMessage::Step { bytes, permit } => {
                self.member.handle_command(Command::Step { bytes });
                drop(permit);
            }
            DriverMessage::Shutdown { reply } => self.stopping.push(reply),
        }
    }

    /// Lets the member answer commands until the next write attempt. Returns `false` if Raft should
    /// stop.
    fn wait_for_retry(&mut self) -> bool {
        let until = Instant::now() + RETRY_INTERVAL;
        while let Some(left) = until.checked_duration_since(Instant::now()) {
            let received = self.inbox.recv_timeout(left);
            if !self.handle_received(received) || !self.stopping.is_empty() {
                return false;
            }
        }
        true
    }
}

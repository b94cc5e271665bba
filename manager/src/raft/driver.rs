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
        while self.stopping.is_empty() {
            let wait = next_tick.saturating_duration_since(Instant::now());
            if !self.handle_messages(wait) {
                return;
            }

            if Instant::now() >= next_tick {
                self.member.tick();
                next_tick = Instant::now() + self.tick;
            }

            if !self.process_with_retries() {
                return;
            }
        }
        self.member.fail_pending(&ProposeError::Stopped);
    }

    /// Waits at most `timeout` for a message, and handles it with those that are queued behind it.
    /// Returns `false` if the inbox is closed.
    fn handle_messages(&mut self, timeout: Duration) -> bool {
        match self.inbox.recv_timeout(timeout) {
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
            if !self.handle_messages(left) || !self.stopping.is_empty() {
                return false;
            }
        }
        true
    }
}

//! Runs e2fsck(8) in the background, because it can take longer than a device may go unwatched.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::error::{Error, at};
use super::filesystem::Filesystem;

const PROGRAM: &str = "e2fsck";
/// How long a call waits for the check, which is enough for a small filesystem.
const WAIT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Delay before a check that has failed runs again.
const RETRY_INTERVAL: Duration = Duration::from_secs(120);
/// The bits of the exit code that say that errors were corrected.
const CORRECTED: i32 = 1 | 2;
/// The bit of the exit code that says that errors remain.
const UNCORRECTED: i32 = 4;

/// The errors that a check repairs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repair {
    /// Only those whose repair loses no data.
    Safe,
    All,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Clean,
    /// Only an operator may decide on the remaining repairs, so another safe check is pointless.
    NeedsOperator,
    Failed,
}

enum State {
    Idle,
    Running(Repair, Child),
    NeedsOperator,
    Failed(Repair, Instant),
}

/// The checks of one copy's unmounted filesystem.
pub(super) struct Fsck {
    log: PathBuf,
    state: State,
}

impl Fsck {
    pub(super) fn new(dir: &Path) -> Self {
        Self { log: dir.join("e2fsck.log"), state: State::Idle }
    }

    pub(super) fn is_running(&self) -> bool {
        matches!(self.state, State::Running(..))
    }

    /// Returns whether the last check has left errors in the filesystem.
    pub(super) fn has_failed(&self) -> bool {
        matches!(self.state, State::NeedsOperator | State::Failed(..))
    }

    /// Starts or continues a check. Fails with [`Error::Checking`] until it has finished.
    pub(super) fn run(&mut self, filesystem: &Filesystem, repair: Repair) -> Result<(), Error> {
        match self.state {
            // A full repair replaces a safe check. A later call starts it.
            State::Running(Repair::Safe, _) if repair == Repair::All => {
                self.cancel();
                return Err(Error::Checking);
            }
            State::Running(..) => {}
            State::NeedsOperator if repair == Repair::Safe => return Err(Error::NeedsRepair),
            State::Failed(failed, retry_at) if failed == repair && Instant::now() < retry_at => {
                return Err(Error::CheckFailed(self.log.clone()));
            }
            _ => self.start(filesystem, repair)?,
        }
        self.wait()
    }

    /// Asks a running check to stop, and forgets the last result.
    pub(super) fn cancel(&mut self) {
        if let State::Running(_, mut child) = std::mem::replace(&mut self.state, State::Idle) {
            // The process has not been reaped, so its ID is still valid.
            let _ = kill_process(Pid::from_child(&child), Signal::TERM);
            let _ = std::thread::Builder::new().name(PROGRAM.into()).spawn(move || child.wait());
        }
    }

    fn start(&mut self, filesystem: &Filesystem, repair: Repair) -> Result<(), Error> {
        // -f checks even a clean filesystem, -p makes only safe repairs, and -y makes all.
        let options = if repair == Repair::Safe { "-fp" } else { "-fy" };
        // A pipe would end the check when the agent exits. A full disk costs only the log.
        let open_log =
            || File::options().append(true).create(true).mode(0o600).open(&self.log).ok();
        let child = filesystem.spawn(PROGRAM, options, open_log)?.ok_or(Error::Checking)?;

        tracing::info!(log = %self.log.display(), ?repair, "checking a mirror's filesystem");
        self.state = State::Running(repair, child);
        Ok(())
    }

    fn wait(&mut self) -> Result<(), Error> {
        let State::Running(repair, child) = &mut self.state else { return Ok(()) };
        let repair = *repair;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let status = loop {
            match child.try_wait().map_err(at(PROGRAM))? {
                Some(status) => break status,
                None if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
                None => return Err(Error::Checking),
            }
        };

        tracing::info!(log = %self.log.display(), %status, "checked a mirror's filesystem");
        match outcome(repair, status) {
            Outcome::Clean => {
                self.state = State::Idle;
                Ok(())
            }
            Outcome::NeedsOperator => {
                self.state = State::NeedsOperator;
                Err(Error::NeedsRepair)
            }
            Outcome::Failed => {
                self.state = State::Failed(repair, Instant::now() + RETRY_INTERVAL);
                Err(Error::CheckFailed(self.log.clone()))
            }
        }
    }
}

fn outcome(repair: Repair, status: ExitStatus) -> Outcome {
    match status.code() {
        Some(code) if code & !CORRECTED == 0 => Outcome::Clean,
        Some(code) if code & UNCORRECTED != 0 && repair == Repair::Safe => Outcome::NeedsOperator,
        _ => Outcome::Failed,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn only_a_check_that_leaves_no_errors_succeeds() {
        let exit = |code: i32| ExitStatus::from_raw(code << 8);
        for (repair, status, expected) in [
            (Repair::Safe, exit(0), Outcome::Clean),
            (Repair::Safe, exit(1), Outcome::Clean),
            (Repair::All, exit(3), Outcome::Clean),
            (Repair::Safe, exit(4), Outcome::NeedsOperator),
            (Repair::All, exit(4), Outcome::Failed),
            (Repair::Safe, exit(8), Outcome::Failed),
            (Repair::All, exit(32), Outcome::Failed),
            (Repair::All, ExitStatus::from_raw(9), Outcome::Failed),
        ] {
            assert_eq!(outcome(repair, status), expected, "{repair:?} with {status}");
        }
    }
}

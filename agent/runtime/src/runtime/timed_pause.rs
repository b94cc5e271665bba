//! Pauses containers for a limited time. A watchdog process resumes them when the time is up or the
//! agent exits. The shims cannot do that, because they may belong to an earlier release.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{io, thread};

use super::Runtime;
use super::pause::PauseHold;
use crate::cgroup::{Freezer, PauseHolder};
use crate::error::RuntimeError;
use crate::sys;

/// The watchdog's `argv[0]`. Its arguments are the limit in milliseconds, followed by each
/// freezer's control file, its container's directory and the marker of the hold.
const NAME: &str = "shoal-unpause";

/// Keeps containers paused until it is dropped or its limit is reached.
pub struct TimedPause {
    holds: Vec<PauseHold>,
    watchdog: Child,
}

impl Runtime {
    /// Pauses the containers for a backup, for at most `limit`. Other holds are not affected.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::pause`], or if the watchdog cannot be started. Nothing is paused then.
    pub fn pause_for(&self, ids: &[String], limit: Duration) -> Result<TimedPause, RuntimeError> {
        let started = Instant::now();
        let mut holds = Vec::new();
        for id in ids {
            let freezer = self.freezer(id)?;
            // Refuse before any container has been interrupted.
            if freezer.is_fenced() {
                return Err(RuntimeError::Fenced);
            }
            holds.push(PauseHold::new(freezer, PauseHolder::Backup));
        }

        let mut command = Command::new(self.binary_path());
        command.arg0(NAME).env_clear().current_dir("/").process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        command.arg(limit.as_millis().to_string());
        for PauseHold { freezer, marker } in &holds {
            command.arg(&freezer.file).arg(&freezer.dir).arg(marker);
        }
        let what = "start the process that ends the pause";
        let watchdog = command.spawn().map_err(|source| RuntimeError::System { what, source })?;

        let pause = TimedPause { holds, watchdog };
        for hold in &pause.holds {
            hold.begin(limit.saturating_sub(started.elapsed()))?;
        }
        Ok(pause)
    }
}

impl TimedPause {
    /// Returns whether all containers have stayed paused. A stop or the limit ends a hold early.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.holds.iter().all(|hold| hold.freezer.is_held_by(&hold.marker))
    }
}

impl Drop for TimedPause {
    fn drop(&mut self) {
        // Release first, so that the watchdog covers an agent that dies in between.
        self.holds.clear();
        let _ = self.watchdog.kill();
        let _ = self.watchdog.wait();
    }
}

/// Runs the watchdog and exits, if this process was started as one.
pub(crate) fn run_if_watchdog() {
    let mut arguments = std::env::args_os();
    if arguments.next().is_none_or(|name| name != NAME) {
        return;
    }
    let limit = arguments.next().and_then(|text| text.to_str()?.parse::<u64>().ok());
    let holds: Vec<OsString> = arguments.collect();
    let for_timer = holds.clone();
    let timer = thread::Builder::new().spawn(move || {
        thread::sleep(Duration::from_millis(limit.unwrap_or(u64::MAX)));
        release(&for_timer);
    });
    // The input ends when the agent exits.
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    release(&holds);
    sys::exit_now(timer.is_err().into())
}

fn release(holds: &[OsString]) {
    for hold in holds.chunks_exact(3) {
        let freezer = Freezer { file: hold[0].clone().into(), dir: hold[1].clone().into() };
        // This fails only if the container has been deleted.
        let _ = freezer.release(&hold[2].to_string_lossy());
    }
}

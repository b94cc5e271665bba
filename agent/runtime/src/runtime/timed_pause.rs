//! Pauses containers for a limited time. A watchdog process resumes them when the time is up or the
//! agent exits. The shims cannot do that, because they may belong to an earlier release.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{io, thread};

use super::Runtime;
use crate::cgroup::Freezer;
use crate::error::RuntimeError;
use crate::sys;

/// The watchdog's `argv[0]`. Its arguments are the limit in milliseconds, followed by each
/// freezer's control file and its container's directory.
const NAME: &str = "shoal-unpause";

/// Keeps containers paused until it is dropped or its limit is reached.
pub struct TimedPause {
    freezers: Vec<Freezer>,
    watchdog: Child,
}

impl Runtime {
    /// Pauses the containers for at most `limit`. A container that is already paused stays paused.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::pause`], or if the watchdog cannot be started. Nothing is paused then.
    pub fn pause_for(&self, ids: &[String], limit: Duration) -> Result<TimedPause, RuntimeError> {
        let started = Instant::now();
        let mut freezers = ids.iter().map(|id| self.freezer(id)).collect::<Result<Vec<_>, _>>()?;
        // A fence can end at any time, so it does not count as a pause.
        if freezers.iter().any(Freezer::is_fenced) {
            return Err(RuntimeError::Fenced);
        }
        freezers.retain(|freezer| !freezer.is_frozen());
        let mut command = Command::new(self.binary_path());
        command.arg0(NAME).env_clear().current_dir("/").process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        command.arg(limit.as_millis().to_string());
        for Freezer { file, dir } in &freezers {
            command.arg(file).arg(dir);
        }
        let what = "start the process that ends the pause";
        let watchdog = command.spawn().map_err(|source| RuntimeError::System { what, source })?;
        let pause = TimedPause { freezers, watchdog };
        for freezer in &pause.freezers {
            freezer.pause(limit.saturating_sub(started.elapsed()))?;
        }
        Ok(pause)
    }
}

impl Drop for TimedPause {
    fn drop(&mut self) {
        for freezer in &self.freezers {
            // This fails only if the container has been deleted.
            let _ = freezer.thaw();
        }
        // A watchdog that was left running could end the next pause.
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
    let freezers: Vec<OsString> = arguments.collect();
    let for_timer = freezers.clone();
    let timer = thread::Builder::new().spawn(move || {
        thread::sleep(Duration::from_millis(limit.unwrap_or(u64::MAX)));
        thaw(&for_timer);
    });
    // The input ends when the agent exits.
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    thaw(&freezers);
    sys::exit_now(timer.is_err().into())
}

fn thaw(freezers: &[OsString]) {
    for pair in freezers.chunks_exact(2) {
        // This fails only if the container has been deleted.
        let _ = Freezer { file: pair[0].clone().into(), dir: pair[1].clone().into() }.thaw();
    }
}

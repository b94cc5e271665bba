//! Pauses containers for a limited time. A watchdog process resumes them when the time is up or the
//! agent exits. The shims cannot do that, because they may belong to an earlier release.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use super::Runtime;
use crate::cgroup::Group;
use crate::error::RuntimeError;
use crate::sys;

/// The watchdog's `argv[0]`. Its arguments are the limit in milliseconds, followed by each
/// freezer's control file and the value that thaws it.
const NAME: &str = "shoal-unpause";

/// Keeps containers paused until it is dropped or its limit is reached.
pub struct TimedPause {
    groups: Vec<Group>,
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
        let groups = ids.iter().map(|id| self.group(id));
        let groups: Vec<Group> = groups.filter(|group| !group.is_frozen()).collect();
        let mut command = Command::new(self.binary_path());
        command.arg0(NAME).env_clear().current_dir("/").process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        command.arg(limit.as_millis().to_string());
        for (file, _, thaw_value) in groups.iter().filter_map(Group::freezer) {
            command.arg(file).arg(thaw_value);
        }
        let what = "start the process that ends the pause";
        let watchdog = command.spawn().map_err(|source| RuntimeError::System { what, source })?;
        let pause = TimedPause { groups, watchdog };
        for group in &pause.groups {
            group.freeze(true, limit.saturating_sub(started.elapsed()))?;
        }
        Ok(pause)
    }
}

impl Drop for TimedPause {
    fn drop(&mut self) {
        for group in &self.groups {
            // This fails only if the container has been deleted.
            let _ = group.freeze(false, Duration::ZERO);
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
        let _ = fs::write(&pair[0], pair[1].as_bytes());
    }
}

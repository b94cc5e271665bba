//! PID file through which a restarted agent finds its proxy processes. Each line is
//! `PID START VERSION`. The last process is listening, and earlier ones are draining.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use procfs_core::FromRead;
use procfs_core::process::Stat;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use shoal_files::atomic;
use tokio::time::{sleep, timeout};

const SELF_EXE: &str = "/proc/self/exe";
const FILE: &str = "processes";
/// How long to wait for a killed process to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A proxy process. The start time guards against PID reuse.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Process {
    pid: Pid,
    /// Start time in clock ticks since boot.
    start: u64,
    /// Identity of the process's executable.
    pub(super) version: String,
}

/// Returns an identity for the running executable, from its file metadata. A replaced file counts
/// as a new version regardless of its content.
pub(super) fn executable_version() -> io::Result<String> {
    let file = fs::metadata(SELF_EXE)?;
    let seconds = file.mtime();
    let nanos = file.mtime_nsec();
    Ok(format!("{:x}.{:x}.{seconds:x}.{nanos:x}.{:x}", file.dev(), file.ino(), file.size()))
}

impl Process {
    /// Identifies a running process.
    pub(super) fn from_pid(pid: u32, version: &str) -> io::Result<Self> {
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or(io::ErrorKind::InvalidInput)?;
        let start = start_time(pid).ok_or(io::ErrorKind::NotFound)?;
        Ok(Self { pid, start, version: version.to_owned() })
    }

    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let pid = Pid::from_raw(words.next()?.parse().ok()?)?;
        Some(Self { pid, start: words.next()?.parse().ok()?, version: words.next()?.to_owned() })
    }

    fn to_line(&self) -> String {
        format!("{} {} {}\n", self.pid.as_raw_nonzero(), self.start, self.version)
    }

    /// Opens a pidfd for the process. Returns `None` if it has exited.
    fn pidfd(&self) -> Option<OwnedFd> {
        let handle = pidfd_open(self.pid, PidfdFlags::empty()).ok()?;
        // Check the start time after opening the pidfd, to avoid a race with PID reuse.
        (start_time(self.pid) == Some(self.start)).then_some(handle)
    }

    /// Kills the process, if it is running, and waits for it to exit.
    pub(super) async fn kill(&self) {
        let Some(handle) = self.pidfd() else { return };
        let killed = pidfd_send_signal(&handle, Signal::KILL);
        let exited = async {
            while self.pidfd().is_some() {
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(KILL_TIMEOUT, exited).await.is_err() {
            let pid = self.pid.as_raw_nonzero();
            tracing::warn!(pid, error = ?killed.err(), "proxy process did not exit after SIGKILL");
        }
    }
}

/// Returns a process's start time (proc_pid_stat(5)), or `None` if it has exited or is a zombie.
fn start_time(pid: Pid) -> Option<u64> {
    let stat = Stat::from_file(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    (!matches!(stat.state, 'Z' | 'X')).then_some(stat.starttime)
}

/// Returns the recorded processes that are still running.
pub(super) fn list(dir: &Path) -> Vec<Process> {
    let text = fs::read_to_string(dir.join(FILE)).unwrap_or_default();
    let all = text.lines().filter_map(Process::parse);
    all.filter(|process| process.pidfd().is_some()).collect()
}

pub(super) fn add(dir: &Path, process: &Process) -> io::Result<()> {
    let all = list(dir);
    let text: String = all.iter().chain([process]).map(Process::to_line).collect();
    atomic::replace_unsynced(&dir.join(FILE), text)
}

/// Waits until none of the recorded processes runs.
pub(super) async fn all_exited(dir: &Path) {
    while !list(dir).is_empty() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Kills all processes that are recorded in the runtime directory `dir`.
pub async fn kill_all(dir: &Path) {
    for process in list(dir) {
        process.kill().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ignores_reused_pid() {
        let dir = tempfile::tempdir().unwrap();
        let mut child = std::process::Command::new("sleep").arg("1000").spawn().unwrap();
        let process = Process::from_pid(child.id(), "v1").unwrap();
        let other = Process { start: process.start + 1, ..process.clone() };
        add(dir.path(), &other).unwrap();
        assert!(list(dir.path()).is_empty(), "the PID belongs to another process");
        other.kill().await;
        add(dir.path(), &process).unwrap();
        assert_eq!(list(dir.path()), [process]);
        kill_all(dir.path()).await;
        assert!(list(dir.path()).is_empty(), "a zombie counts as exited");
        assert!(!child.wait().unwrap().success());
    }
}

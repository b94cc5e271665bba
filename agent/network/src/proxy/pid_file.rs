//! Which processes serve for this agent, for the next one: `PID START VERSION` a line, in their folder. The last
//! listens; those before it finish what clients have open by them.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use shoal_files::atomic;
use tokio::time::{sleep, timeout};

use super::OWN_PROGRAM;

const FILE: &str = "processes";
/// For the kernel to take a killed process apart.
const PATIENCE: Duration = Duration::from_secs(5);

const PAUSE: Duration = Duration::from_millis(5);

/// One of them. Its number may come to mean another process, which has another start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Process {
    pid: Pid,
    /// In the kernel's ticks since the host's start.
    start: u64,
    /// The program that it is a copy of.
    pub(super) version: String,
}

/// Tells programs apart: a file that was replaced is another, whatever is in it.
pub(super) fn own_version() -> io::Result<String> {
    let file = fs::metadata(OWN_PROGRAM)?;
    let (changed, part) = (file.mtime(), file.mtime_nsec());
    Ok(format!("{:x}.{:x}.{changed:x}.{part:x}.{:x}", file.dev(), file.ino(), file.size()))
}

impl Process {
    /// One that runs.
    pub(super) fn of(pid: u32, version: &str) -> io::Result<Self> {
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or(io::ErrorKind::InvalidInput)?;
        let start = start(pid).ok_or(io::ErrorKind::NotFound)?;
        Ok(Self { pid, start, version: version.to_owned() })
    }

    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let pid = Pid::from_raw(words.next()?.parse().ok()?)?;
        Some(Self { pid, start: words.next()?.parse().ok()?, version: words.next()?.to_owned() })
    }

    fn text(&self) -> String {
        format!("{} {} {}\n", self.pid.as_raw_nonzero(), self.start, self.version)
    }

    /// None when it has ended.
    fn handle(&self) -> Option<OwnedFd> {
        let handle = pidfd_open(self.pid, PidfdFlags::empty()).ok()?;
        // Of whoever has the number now; looked at after it can't change any more.
        (start(self.pid) == Some(self.start)).then_some(handle)
    }

    /// Kills it, and waits until it is gone. Fine when it is.
    pub(super) async fn end(&self) {
        let Some(handle) = self.handle() else { return };
        let killed = pidfd_send_signal(&handle, Signal::KILL);
        let ended = async {
            while self.handle().is_some() {
                sleep(PAUSE).await;
            }
        };
        if timeout(PATIENCE, ended).await.is_err() {
            let pid = self.pid.as_raw_nonzero();
            tracing::warn!(pid, error = ?killed.err(), "a process of the proxy's does not end");
        }
    }
}

/// When a process has begun; none for one that has ended, also before somebody has reaped it (proc_pid_stat(5)).
fn start(pid: Pid) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    // Its name, in brackets, may have spaces and brackets.
    let mut fields = text.rsplit_once(')')?.1.split_ascii_whitespace();
    let state = fields.next()?;
    let start = fields.nth(18)?.parse().ok()?;
    (!matches!(state, "Z" | "X")).then_some(start)
}

/// Those that run.
pub(super) fn list(dir: &Path) -> Vec<Process> {
    let text = fs::read_to_string(dir.join(FILE)).unwrap_or_default();
    let all = text.lines().filter_map(Process::parse);
    all.filter(|process| process.handle().is_some()).collect()
}

pub(super) fn add(dir: &Path, process: &Process) -> io::Result<()> {
    let all = list(dir);
    let text: String = all.iter().chain([process]).map(Process::text).collect();
    atomic::replace_unsynced(&dir.join(FILE), text)
}

/// Kills all of them.
pub(super) async fn end_all(dir: &Path) {
    for process in list(dir) {
        process.end().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_same_process_is_found_and_ended() {
        let dir = tempfile::tempdir().unwrap();
        let mut child = std::process::Command::new("sleep").arg("1000").spawn().unwrap();
        let process = Process::of(child.id(), "v1").unwrap();
        let other = Process { start: process.start + 1, ..process.clone() };
        add(dir.path(), &other).unwrap();
        assert!(list(dir.path()).is_empty(), "its number is another's by now");
        other.end().await;
        add(dir.path(), &process).unwrap();
        assert_eq!(list(dir.path()), [process]);
        end_all(dir.path()).await;
        assert!(list(dir.path()).is_empty(), "not reaped yet, and ended all the same");
        assert!(!child.wait().unwrap().success());
    }
}

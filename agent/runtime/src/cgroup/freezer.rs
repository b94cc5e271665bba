//! Records who has paused a container, and thaws it when the last holder is gone.
//!
//! Each hold is a marker file in the container's directory. The fence of a mirrored volume runs in
//! the shim, which may belong to 0.2.0 and know no holds. It therefore has its own two markers,
//! `fenced` and `thaw-pending`, whose meaning must not change.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io};

use shoal_lock::Mutex;

use crate::error::RuntimeError;

/// How long to wait for all processes to freeze.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(10);
/// Marker that exists while the container is fenced.
const FENCED: &str = "fenced";
/// Marker that exists while nothing but the fence keeps the container frozen.
const THAW_PENDING: &str = "thaw-pending";
/// Directory with one marker for each hold, named `HOLDER` or `HOLDER.UNIQUE`.
const HOLDS: &str = "holds";
/// Marker of the user's hold, of which a container has at most one.
pub(crate) const USER_MARKER: &str = "user";

/// Keeps a hold from beginning between another's check for remaining holds and its thaw.
static HOLD_CHANGE: Mutex<()> = Mutex::new(());

/// A party that keeps a container paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PauseHolder {
    /// The `pause` command, until `unpause`. Outlives the agent.
    User,
    /// A commit, while it reads the container's files.
    Commit,
    /// A backup or a clone, while it captures the container's volumes.
    Backup,
    /// The fence of a mirrored volume whose writes are suspended. Outlives the agent.
    Fence,
}

impl PauseHolder {
    fn name(self) -> &'static str {
        match self {
            Self::User => USER_MARKER,
            Self::Commit => "commit",
            Self::Backup => "backup",
            Self::Fence => FENCED,
        }
    }

    /// Returns a marker name that no other hold has, so that a late release ends no later hold.
    pub(crate) fn unique_marker(self) -> String {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        format!("{}.{}.{number}", self.name(), std::process::id())
    }

    fn from_marker(marker: &str) -> Option<Self> {
        let name = marker.split('.').next()?;
        [Self::User, Self::Commit, Self::Backup].into_iter().find(|holder| holder.name() == name)
    }
}

/// The cgroup freezer of one container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Freezer {
    /// `cgroup.freeze` in cgroup v2, or `freezer.state` in v1.
    pub(crate) file: PathBuf,
    /// The container's directory.
    pub(crate) dir: PathBuf,
}

impl Freezer {
    fn is_v2(&self) -> bool {
        self.file.ends_with("cgroup.freeze")
    }

    /// Starts to freeze the container's processes.
    fn freeze(&self) -> io::Result<()> {
        fs::write(&self.file, if self.is_v2() { "1" } else { "FROZEN" })
    }

    /// Adds the hold `marker`, freezes the container and waits for its processes to stop, which a
    /// long system call delays. On failure, or after `limit` or [`FREEZE_TIMEOUT`], the hold ends.
    /// Only a commit, which reads no volumes, can hold a fenced container.
    pub(crate) fn hold(&self, marker: &str, limit: Duration) -> Result<(), RuntimeError> {
        let is_fenced = self.is_fenced();
        let is_commit = PauseHolder::from_marker(marker) == Some(PauseHolder::Commit);
        if is_fenced && !is_commit {
            return Err(RuntimeError::Fenced);
        }

        let recorded = self.record(marker).map_err(RuntimeError::io("write", &self.holds_dir()));
        let held = recorded.and_then(|()| match is_fenced {
            // A process that waits for the suspended volume does not stop before the fence ends.
            true => self.freeze().map_err(RuntimeError::io("write", &self.file)),
            false => self.freeze_completely(limit),
        });
        if held.is_ok() {
            // A fence that found the container running would thaw it at its end.
            self.remove_marker(THAW_PENDING);
        } else {
            // The first error is the cause.
            let _ = self.release(marker);
        }
        held
    }

    /// Ends the hold `marker`, if it exists, and thaws the container unless another hold remains.
    pub(crate) fn release(&self, marker: &str) -> io::Result<()> {
        self.release_matching(|other| other == marker)
    }

    /// Ends all holds. A fence remains.
    pub(crate) fn release_all(&self) -> io::Result<()> {
        self.release_matching(|_| true)
    }

    /// Ends the holds of a previous agent, except for the user's. 0.2.0 left no marker for it.
    pub(crate) fn recover(&self, is_paused_by_user: bool) -> io::Result<()> {
        if is_paused_by_user && self.is_frozen() {
            self.record(USER_MARKER)?;
            self.remove_marker(THAW_PENDING);
            return self.release_matching(|marker| marker != USER_MARKER);
        }
        self.release_all()
    }

    /// Returns who keeps the container frozen, in order and without duplicates.
    pub(crate) fn holders(&self) -> Vec<PauseHolder> {
        // In v1, a kill thaws the container whatever holds it.
        if !self.is_frozen() {
            return Vec::new();
        }

        let markers = self.hold_markers();
        let mut holders: Vec<_> =
            markers.iter().filter_map(|marker| PauseHolder::from_marker(marker)).collect();
        holders.extend(self.is_fenced().then_some(PauseHolder::Fence));
        holders.sort_unstable();
        holders.dedup();
        holders
    }

    /// Returns whether the hold `marker` still keeps the container frozen.
    pub(crate) fn is_held_by(&self, marker: &str) -> bool {
        self.holds_dir().join(marker).exists() && self.is_frozen()
    }

    fn holds_dir(&self) -> PathBuf {
        self.dir.join(HOLDS)
    }

    fn hold_markers(&self) -> Vec<String> {
        let entries = fs::read_dir(self.holds_dir()).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    fn record(&self, marker: &str) -> io::Result<()> {
        let _change = HOLD_CHANGE.lock();
        // Not recursive, which would bring back the directory of a deleted container.
        match fs::create_dir(self.holds_dir()) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => fs::write(self.holds_dir().join(marker), ""),
        }
    }

    fn release_matching(&self, should_end: impl Fn(&str) -> bool) -> io::Result<()> {
        let _change = HOLD_CHANGE.lock();
        for marker in self.hold_markers().iter().filter(|marker| should_end(marker)) {
            match fs::remove_file(self.holds_dir().join(marker)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        if !self.hold_markers().is_empty() || !self.is_frozen() {
            return Ok(());
        }

        self.thaw()?;
        // The lock does not cover a backup's watchdog, which races with the agent's next hold.
        if !self.hold_markers().is_empty() {
            self.remove_marker(THAW_PENDING);
            self.freeze()?;
        }
        Ok(())
    }

    fn freeze_completely(&self, limit: Duration) -> Result<(), RuntimeError> {
        let deadline = Instant::now() + limit.min(FREEZE_TIMEOUT);
        let mut delay = Duration::from_micros(100);
        while Instant::now() < deadline {
            // Repeat the write, because v1 can miss a newly forked process.
            self.freeze().map_err(RuntimeError::io("write", &self.file))?;
            if self.is_complete() {
                return Ok(());
            }
            std::thread::sleep(delay);
            delay = (delay * 2).min(Duration::from_millis(50));
        }

        let message =
            "timed out pausing the container: one of its processes is blocked in the kernel";
        Err(RuntimeError::Invalid(message.to_owned()))
    }

    /// Thaws the container, or leaves that to [`Self::unfence`] while it is fenced.
    fn thaw(&self) -> io::Result<()> {
        if self.is_fenced() {
            fs::write(self.dir.join(THAW_PENDING), "")?;
            // The fence may have ended before the marker existed.
            if self.is_fenced() {
                return Ok(());
            }
            self.remove_marker(THAW_PENDING);
        }
        fs::write(&self.file, if self.is_v2() { "0" } else { "THAWED" })
    }

    /// Returns whether the container is frozen or freezing.
    pub(crate) fn is_frozen(&self) -> bool {
        let state = fs::read_to_string(&self.file).unwrap_or_default();
        matches!(state.trim(), "1" | "FROZEN" | "FREEZING")
    }

    /// Returns whether the last process has stopped.
    fn is_complete(&self) -> bool {
        // v2 reports the state in a separate file (cgroup-v2.rst, "cgroup.freeze").
        let (file, done) = match self.is_v2() {
            true => (self.file.with_file_name("cgroup.events"), "frozen 1"),
            false => (self.file.clone(), "FROZEN"),
        };
        fs::read_to_string(file).is_ok_and(|text| text.lines().any(|line| line == done))
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.dir.join(FENCED).exists()
    }

    /// Freezes the container until [`Self::unfence`]. Call this repeatedly, because a thaw can race
    /// with the first call.
    pub(crate) fn fence(&self) -> io::Result<()> {
        fs::write(self.dir.join(FENCED), "")?;
        if !self.is_frozen() {
            fs::write(self.dir.join(THAW_PENDING), "")?;
        }
        self.freeze()
    }

    /// Ends the fence, if there is one. A container that is also paused stays frozen.
    pub(crate) fn unfence(&self) -> io::Result<()> {
        if self.remove_marker(FENCED) && self.remove_marker(THAW_PENDING) {
            self.thaw()?;
        }
        Ok(())
    }

    /// Deletes a marker, and returns whether it existed.
    fn remove_marker(&self, name: &str) -> bool {
        fs::remove_file(self.dir.join(name)).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::PauseHolder::{Backup, Commit, Fence, User};
    use super::*;

    /// Takes a step such as `+user` or `-fence`. `old` is a pause by 0.2.0, and `restart` is a new
    /// agent, which knows of a pause by the user in `restart-paused`.
    fn apply(freezer: &Freezer, step: &str) {
        match step {
            "+fence" => freezer.fence().unwrap(),
            "-fence" => freezer.unfence().unwrap(),
            "old" => freezer.freeze().unwrap(),
            "stop" => freezer.release_all().unwrap(),
            "restart" => freezer.recover(false).unwrap(),
            "restart-paused" => freezer.recover(true).unwrap(),
            _ => match step.split_at(1) {
                ("+", marker) => freezer.hold(marker, Duration::MAX).unwrap(),
                (_, marker) => freezer.release(marker).unwrap(),
            },
        }
    }

    /// Returns a freezer in which regular files stand for those of the cgroup.
    fn freezer_in(dir: &tempfile::TempDir, file: &str) -> Freezer {
        fs::write(dir.path().join("cgroup.events"), "frozen 1\n").unwrap();
        Freezer { file: dir.path().join(file), dir: dir.path().to_owned() }
    }

    #[test]
    fn container_thaws_when_its_last_holder_is_gone() {
        let cases: &[(&str, &[PauseHolder])] = &[
            ("+user +commit.1 +backup.1 +fence", &[User, Commit, Backup, Fence]),
            ("+backup.1 +user -backup.1", &[User]),
            ("+user +backup.1 -user", &[Backup]),
            ("+user +backup.1 -user -backup.1", &[]),
            ("+commit.1 +commit.2 -commit.1", &[Commit]),
            ("+backup.1 -backup.1 +user -backup.1", &[User]),
            ("+user +fence -fence", &[User]),
            ("+user +fence -user", &[Fence]),
            ("+user +fence -user -fence", &[]),
            ("+user +backup.1 +fence -backup.1 -fence", &[User]),
            ("+fence +commit.1 -fence", &[Commit]),
            ("+fence +commit.1 -commit.1", &[Fence]),
            ("+fence +commit.1 -commit.1 -fence", &[]),
            ("+fence +commit.1 -fence -commit.1", &[]),
            ("+user +commit.1 stop", &[]),
            ("+user +fence stop", &[Fence]),
            ("+commit.1 +backup.1 restart", &[]),
            ("+user +commit.1 restart-paused", &[User]),
            ("+backup.1 +fence restart", &[Fence]),
            ("+backup.1 +fence restart -fence", &[]),
            ("old restart", &[]),
            ("old restart-paused +backup.1 -backup.1", &[User]),
            ("old +fence restart-paused -fence", &[User]),
            ("restart-paused", &[]),
        ];
        for file in ["freezer.state", "cgroup.freeze"] {
            for (steps, expected) in cases {
                let dir = tempfile::tempdir().unwrap();
                let freezer = freezer_in(&dir, file);
                steps.split(' ').for_each(|step| apply(&freezer, step));

                assert_eq!(freezer.holders(), *expected, "{file}: {steps}");
                assert_eq!(freezer.is_frozen(), !expected.is_empty(), "{file}: {steps}");
            }
        }
    }

    #[test]
    fn failed_hold_ends_only_itself() {
        let dir = tempfile::tempdir().unwrap();
        let freezer = freezer_in(&dir, "cgroup.freeze");
        apply(&freezer, "+user");

        assert!(freezer.hold(&Backup.unique_marker(), Duration::ZERO).is_err());
        assert_eq!(freezer.holders(), [User]);
    }
}

//! The state that the operator has requested, and the guarantees of each operation.

use shoal_proto::v1::AlertCondition::{
    self, CrashLoop, DeployFailed, ServiceUnhealthy, SyncFailed,
};

/// The values that the web servers report in each response.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Release {
    /// The number in the web image.
    pub(super) version: u32,
    /// The value of the secret.
    pub(super) secret: u32,
}

/// The newest backup whose command succeeded.
#[derive(Debug, Default)]
pub(super) struct Backup {
    pub(super) release: Release,
    pub(super) is_stopped: bool,
    /// Number of writes that were acknowledged before the backup started.
    pub(super) writes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Model {
    pub(super) release: Release,
    pub(super) replicas: usize,
    pub(super) is_stopped: bool,
    /// Whether the Git source is not suspended.
    pub(super) follows_git: bool,
    /// Whether the latest deploy, and the latest commit, had a broken image.
    pub(super) has_failed_deploy: bool,
    pub(super) has_failed_commit: bool,
    /// The stack's revisions that worked, oldest first.
    pub(super) revisions: Vec<(u64, Release)>,
    pub(super) backup: Backup,
    /// Each move or restore may leave one copy of the database, until the operator prunes them.
    pub(super) stale_copies: usize,
    last_number: u32,
}

impl Model {
    /// Returns a number that no image or secret has had.
    pub(super) fn next_number(&mut self) -> u32 {
        self.last_number += 1;
        self.last_number
    }

    /// Records a deploy or rollback, which also starts a stopped stack.
    pub(super) fn deployed(&mut self, revision: u64, release: Release) {
        (self.release, self.is_stopped, self.has_failed_deploy) = (release, false, false);
        self.revisions.push((revision, release));
    }

    /// Returns the newest revision with another image, unless it is about to leave the history.
    pub(super) fn rollback_target(&self, current: u64) -> Option<(u64, Release)> {
        let mut kept = self.revisions.iter().filter(|(revision, _)| revision + 8 > current);
        kept.rfind(|(_, release)| release.version != self.release.version).copied()
    }

    /// Returns the numbers of web servers and databases that must run.
    pub(super) fn tasks(&self) -> [usize; 2] {
        if self.is_stopped { [0, 0] } else { [self.replicas, 1] }
    }
}

/// The guarantees of an operation, unless there is a concurrent fault.
#[derive(Clone, Copy)]
pub(super) struct Promise {
    pub(super) fails_no_request: bool,
    /// The only alerts that the operation may raise.
    pub(super) alerts: &'static [AlertCondition],
    /// A node whose own address does not serve, because it reboots.
    pub(super) absent_node: Option<usize>,
}

impl Promise {
    pub(super) const SEAMLESS: Self =
        Self { fails_no_request: true, alerts: &[], absent_node: None };
    pub(super) const STOPS_DATABASE: Self = Self { fails_no_request: false, ..Self::SEAMLESS };
    pub(super) const FAILED_DEPLOY: Self =
        Self { alerts: &[DeployFailed, SyncFailed, CrashLoop, ServiceUnhealthy], ..Self::SEAMLESS };
}

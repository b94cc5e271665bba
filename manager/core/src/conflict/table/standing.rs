//! The columns of the table for states that last until something ends them.

use super::Action;

/// A state that is no operation: it has no time limit, and cannot be canceled. A message names the
/// first that applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// The cluster was restored from a backup, and has not been resumed.
    Paused,
    /// The stack shows a maintenance page.
    Maintenance,
    /// The stack takes over from another engine, and is still closed.
    Cutover,
    /// The stack follows a Git source.
    GitSource,
    /// The stack's Git source is suspended.
    SuspendedSource,
    /// An operator has stopped the stack.
    Stopped,
    /// An operator has stopped a service that others depend on.
    StoppedDependency,
    /// A service is in no condition to show whether a new image works.
    UnfitService,
    /// The host of the volume has announced its shutdown.
    HostShutdown,
    /// The standby of the mirrored volume is about to become its primary.
    Takeover,
}

impl Standing {
    /// Every standing state.
    pub const ALL: [Self; 10] = [
        Self::Paused,
        Self::Maintenance,
        Self::Cutover,
        Self::GitSource,
        Self::SuspendedSource,
        Self::Stopped,
        Self::StoppedDependency,
        Self::UnfitService,
        Self::HostShutdown,
        Self::Takeover,
    ];
}

/// How a standing state restricts an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restriction {
    /// The cluster does not start the action by itself. It accepts a user's request.
    Hold,
    /// The action is held, and a user's request fails.
    Refuse,
}

/// Returns how `state` restricts `action`, if at all.
#[must_use]
pub fn restriction(action: Action, state: Standing) -> Option<Restriction> {
    use Action::{Backup, Deploy, ImageUpdate, Sync, VolumeBackup};
    use Restriction::{Hold, Refuse};

    let restricted: &[(Action, Restriction)] = match state {
        // The original cluster may still use the same repositories.
        Standing::Paused => {
            &[(Sync, Refuse), (ImageUpdate, Hold), (Backup, Refuse), (VolumeBackup, Refuse)]
        }
        Standing::Maintenance => &[(ImageUpdate, Hold)],
        // A new revision would succeed without serving anything.
        Standing::Cutover => &[(Deploy, Refuse), (Sync, Hold), (ImageUpdate, Refuse)],
        // The next sync would undo the deploy.
        Standing::GitSource => &[(Deploy, Refuse)],
        Standing::SuspendedSource => &[(Sync, Refuse)],
        // The commit would not be tried, or its tasks would wait until the rollout times out.
        Standing::Stopped | Standing::StoppedDependency => &[(Sync, Hold)],
        Standing::UnfitService => &[(ImageUpdate, Refuse)],
        // The backup would be interrupted.
        Standing::HostShutdown | Standing::Takeover => &[(Backup, Hold)],
    };
    restricted.iter().find(|(other, _)| *other == action).map(|(_, restriction)| *restriction)
}

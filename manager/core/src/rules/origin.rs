//! Names how a change came about, which the tables of consequences and of conflicts both ask.

/// How a change came about. The order is that of the columns of consequences.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// A user deploys compose files.
    Deploy,
    /// A Git source deploys a commit. Without consent, the commit waits for approval.
    GitSync,
    /// A user changes, stops or removes objects directly. This is the origin of any other request.
    Edit,
    /// A user rolls back a stack or a service.
    Rollback,
    /// A failed deploy is undone. Nobody can consent, so the rollback stops and raises an alert.
    AutomaticRollback,
    /// A user replaces data, as from a backup, an archive or a stale copy.
    Restore,
    /// A user clones a stack.
    Clone,
    /// A service gets the new image of its tag.
    ImageUpdate,
}

impl Origin {
    /// Every origin, in the order of the columns of consequences.
    pub const ALL: [Self; 8] = [
        Self::Deploy,
        Self::GitSync,
        Self::Edit,
        Self::Rollback,
        Self::AutomaticRollback,
        Self::Restore,
        Self::Clone,
        Self::ImageUpdate,
    ];

    /// Returns the subject of a warning, as in "this deploy undoes a change".
    pub(crate) fn noun(self) -> &'static str {
        match self {
            Self::Deploy | Self::GitSync => "deploy",
            Self::Edit => "command",
            Self::Rollback | Self::AutomaticRollback => "rollback",
            Self::Restore => "restore",
            Self::Clone => "clone",
            Self::ImageUpdate => "update",
        }
    }
}

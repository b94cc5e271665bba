//! The table that decides each kind of consequence for each origin.

use shoal_proto::v1::ConsequenceKind as Kind;

use crate::rules::origin::Origin;

/// The action to take when a change has a consequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// Nothing. The consequence is what the user asked for, or cannot occur.
    Ignore,
    /// The change is made, and its response has a warning.
    Warn,
    /// The change is made only with consent. See [`Origin`] for changes that no user attends.
    Ask,
}

/// Returns what follows if a change of `origin` has a consequence of `kind`.
#[must_use]
pub fn decision(kind: Kind, origin: Origin) -> Decision {
    use Decision::{Ask, Ignore as No, Warn};

    #[rustfmt::skip]
    let [deploy, git_sync, edit, rollback, automatic, restore, clone, image_update] = match kind {
        //                           deploy git   edit  back  auto  restore clone image
        // The files may be an older checkout, or lack a rule that was added in the dashboard.
        Kind::PublicRoute =>        [Ask,   Ask,  Ask,  Ask,  Ask,  Ask,    No,   No],
        // As for secrets: a restore returns to the values that match its data, and an automatic
        // rollback reverts only what the failed deploy changed.
        Kind::RevertedVariable =>   [No,    No,   No,   Ask,  No,   Warn,   No,   No],
        Kind::OutdatedData =>       [No,    No,   Ask,  No,   No,   Ask,    No,   No],
        // The check of a tag has already rejected an image whose volumes differ.
        Kind::AnonymousVolume =>    [Ask,   Ask,  Ask,  Ask,  Ask,  Ask,    No,   No],
        // Other data is the purpose of a restore.
        Kind::OtherData =>          [Ask,   Ask,  Ask,  Ask,  Ask,  Warn,   No,   No],
        // Users deploy images that only their nodes have, which must not cause a question.
        Kind::UnreadableImage =>    [No,    Ask,  No,   No,   No,   No,     No,   No],
        // Going back brings the files and the variables of one revision.
        Kind::UnsetVariable =>      [Ask,   Ask,  No,   No,   No,   No,     No,   No],
        Kind::OtherProject =>       [Ask,   Ask,  No,   No,   No,   No,     No,   No],
        Kind::AuthOutage =>         [Ask,   Ask,  Ask,  Ask,  Ask,  Ask,    No,   No],
        // A user who may stop a stack's auth service may also stop the stack's routes.
        Kind::LockedRoute =>        [Warn,  Warn, Warn, Warn, No,   Warn,   No,   No],
        Kind::RolledBackRevision => [No,    No,   No,   Ask,  No,   No,     No,   No],
        // A restore returns the data with the code.
        Kind::NewerSchema =>        [No,    No,   No,   Ask,  Ask,  No,     No,   No],
        // An automatic rollback and an image update keep manual changes.
        Kind::UndoneChange =>       [Warn,  Ask,  No,   Warn, No,   Warn,   No,   No],
        // The user's files may lack the edit. For other origins, it is an undone change.
        Kind::DashboardEdit =>      [Ask,   No,   No,   No,   No,   No,     No,   No],
        // Going back leaves out a port that would bypass a current rule.
        Kind::BypassedRoute =>      [Ask,   Ask,  Ask,  Warn, No,   Warn,   No,   No],
        Kind::OmittedData =>        [No,    No,   Warn, No,   No,   Warn,   No,   No],
        // Going back keeps the current mirrors and backup policies.
        Kind::MirrorRemoval =>      [Ask,   Ask,  No,   No,   No,   No,     No,   No],
        Kind::BackupRemoval =>      [Ask,   Ask,  No,   No,   No,   No,     No,   No],
        // Only a sync keeps the digest of an unchanged name while it has more access.
        Kind::DeployerImage =>      [No,    Ask,  No,   No,   No,   No,     No,   No],
        Kind::LostSource =>         [No,    No,   Ask,  No,   No,   No,     No,   No],
        Kind::KeptVolume =>         [Warn,  Warn, Warn, Warn, No,   Warn,   No,   No],
        Kind::Unspecified =>        [No; Origin::ALL.len()],
    };

    match origin {
        Origin::Deploy => deploy,
        Origin::GitSync => git_sync,
        Origin::Edit => edit,
        Origin::Rollback => rollback,
        Origin::AutomaticRollback => automatic,
        Origin::Restore => restore,
        Origin::Clone => clone,
        Origin::ImageUpdate => image_update,
    }
}

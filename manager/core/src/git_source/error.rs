//! Errors of the requests that concern a Git source.

use shoal_proto::git_url::GitUrlError;
use shoal_proto::v1::RemedyKind;

use crate::access::Denied;
use crate::access::token::TokenError;
use crate::conflict::Obstacle;
use crate::store::Conflict;

/// The reason why a request for a Git source, or a deploy of its stack, is refused.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum SourceError {
    #[error(
        "stack {0} has no Git source; deploy it from Git first (\"ctl stack deploy --git URL {0}\")"
    )]
    Missing(String),
    #[error("invalid {field}: expected {expected}")]
    Invalid { field: String, expected: &'static str },
    #[error("the source has no {kind} {name:?}")]
    NoSuchEntry { kind: &'static str, name: String },
    #[error(
        "cannot use the stored token with another server, repository or CA; supply a token again, \
         or remove it"
    )]
    TokenRedirected,
    #[error(
        "cannot grant {grants}: {users} may have left files, secrets, images, processes or source \
         settings in stack {stack}, which commits would use with this access; if you trust these \
         deployers or have reviewed the stack, confirm that you trust the edits (--trust-edits)"
    )]
    Edited { stack: String, users: String, grants: String },
    #[error(
        "the Git source of stack {stack} is suspended ({reason}); to deploy its newest commit, run \
         \"{resume}\"",
        resume = RemedyKind::ResumeSource.of(.stack)
    )]
    Suspended { stack: String, reason: String },
    #[error(
        "stack {0} is deployed from Git, and its next sync would undo this deploy; push the \
         change, or first run \"{suspend}\"",
        suspend = RemedyKind::SuspendSource.of(.0)
    )]
    Managed(String),
    #[error("the commit {}", .missing.describe(.stack))]
    Incomplete { stack: String, missing: Box<shoal_proto::v1::GitMissingInputs> },
    #[error(
        "no commit of stack {0} waits for approval; see \"{inspect}\"",
        inspect = RemedyKind::GitSource.of(.0)
    )]
    NothingToReview(String),
    #[error(
        "the Git source of stack {0} has changed in the meantime; see \"{inspect}\" and try again",
        inspect = RemedyKind::GitSource.of(.0)
    )]
    Stale(String),
    #[error(
        "stack {0} already has a Git source; change its settings (\"ctl stack source update {0}\")"
    )]
    Exists(String),
    #[error("cannot follow stack {stack}: {reason}")]
    Unfollowable { stack: String, reason: String },
    #[error(
        "stack {stack} follows {followed}, so another branch, tag or commit has no effect; stop \
         following it first (--follow \"\")"
    )]
    Follows { stack: String, followed: String },
    #[error("cannot give previews {subject}: {reason}")]
    Unshareable { subject: String, reason: String },
    #[error(
        "stack {stack} is a preview, which takes its settings from the Git source of {parent}; \
         change the preview settings there (\"ctl stack source update {parent}\" has --preview \
         options)"
    )]
    Preview { stack: String, parent: String },
    #[error("preview {0} is being removed; push to its branch to get a new preview")]
    Retired(String),
    #[error("{0}")]
    PreviewLacks(String),
    #[error(transparent)]
    Upgrade(#[from] crate::rules::version::UpgradeRequired),
    #[error(transparent)]
    Constraint(#[from] crate::rules::placement::ConstraintError),
    #[error(transparent)]
    Url(#[from] GitUrlError),
    #[error(transparent)]
    Grants(#[from] TokenError),
    #[error(transparent)]
    Denied(Box<Denied>),
    #[error(transparent)]
    Refused(#[from] Obstacle),
    #[error(transparent)]
    Conflict(#[from] Conflict),
}

impl From<Denied> for SourceError {
    fn from(denied: Denied) -> Self {
        Self::Denied(Box::new(denied))
    }
}

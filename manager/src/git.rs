//! Polls the Git sources and runs their syncs on the leader.
//!
//! The decisions are in [`shoal_core::git_source`]. The agent supplies the
//! [`GitRunner`], because a manager neither runs programs nor builds images.

mod handle;
mod log;
mod polls;
mod previews;
mod runner;
mod statuses;
mod sync_loop;

pub use handle::GitHandle;
pub use log::SyncLog;
pub use runner::{GitRemote, GitRunner, PreviewAddress, SyncJob};
pub use shoal_core::git_source::DeployKey;
pub use shoal_core::git_source::machine::{GitError, GitRefs};
pub(crate) use statuses::StatusLoop;
pub(crate) use sync_loop::SyncLoop;

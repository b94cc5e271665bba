//! Build inputs that are not images: local and remote contexts, URLs and Git repositories.
//!
//! Provides files to `copy` and `solve`.

pub(super) mod context;
pub(super) mod context_sync;
pub(super) mod fetch;
pub(super) mod git;
pub(super) mod git_proxy;
pub(super) mod git_workdir;
pub(super) mod on_demand;

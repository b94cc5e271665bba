//! A container's root filesystem: safe path resolution, the writable layer and volume population.
//!
//! Used by both the agent and the helper processes that enter a container's mounts.

pub(crate) mod diff;
pub(crate) mod file_owner;
pub(crate) mod path_resolver;
pub(crate) mod root_dir;
pub(crate) mod upperdir_lock;
pub(crate) mod volume_populate;

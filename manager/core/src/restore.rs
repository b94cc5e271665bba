//! Brings back what [`crate::backup`] has saved: a volume ([`volume_restore`]), a stack
//! ([`stack_restore`]), or the whole cluster, for a drill or a resume ([`recovery`]).
//!
//! A restore deploys on behalf of a user, so this module lies above [`crate::access`], whereas the
//! loops that make backups lie below it.

pub mod recovery;
pub mod replay;
pub mod restore_point;
pub mod stack_restore;
pub mod volume_restore;

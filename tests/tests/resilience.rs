//! Behavior under agent restarts, node failures and power loss.

pub(crate) mod data_directory;
pub(crate) mod host_shutdown;
pub(crate) mod interrupted_starts;
pub(crate) mod manager_faults;
pub(crate) mod paused_loops;
pub(crate) mod power_loss;
pub(crate) mod saved_assignments;
pub(crate) mod session_resumption;
pub(crate) mod state_persistence;
pub(crate) mod under_load;

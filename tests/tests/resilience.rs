//! Behavior under agent restarts, node failures and power loss.

mod data_directory;
mod data_disk;
mod full_disk;
mod host_shutdown;
mod interrupted_starts;
mod manager_disk;
mod manager_faults;
mod paused_loops;
mod power_loss;
mod reboots;
mod saved_assignments;
mod session_resumption;
mod session_stalls;
mod soak;
mod state_persistence;
mod under_load;

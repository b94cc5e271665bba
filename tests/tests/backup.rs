//! Backups and restores of volumes, stacks and the cluster state.

mod booted_hosts;
mod breach;
mod capture;
mod clones;
mod cluster_state;
mod continuous;
mod drills;
mod dumps;
mod faults;
mod host_paths;
mod key_rotation;
mod pauses;
mod policy;
mod postgres_recovery;
mod record;
mod recovery;
mod repositories;
mod restic_versions;
mod restored_access;
mod run_scenarios;
mod runs;
mod secrets;
mod snapshots;
mod stack_restore;
mod total_loss;
mod undeclared_data;
pub(crate) mod volume_backups;

//! Operations take turns, and can be seen and canceled.

mod admission;
mod backups;
mod clients;
mod deploy_steps;
mod syncs;

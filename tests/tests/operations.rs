//! Operations take turns, and can be seen and canceled.

mod backups;
mod clients;
mod syncs;

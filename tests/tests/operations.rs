//! Operations take turns, and can be seen and canceled.

mod backups;
mod admission;
mod clients;
mod syncs;

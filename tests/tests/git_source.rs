//! Stacks that the leader deploys from a Git repository.

mod commands;
mod disk_use;
mod environments;
mod fetch;
mod files;
mod limits;
mod origins;
mod plan;
mod pushes;
mod results;
mod scenarios;
mod settings;

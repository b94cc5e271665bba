//! Stacks that the leader deploys from a Git repository.

mod commands;
mod fetch;
mod limits;
mod pushes;
mod scenarios;

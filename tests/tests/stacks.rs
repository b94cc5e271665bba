//! Deploying compose projects to real agents.

pub(crate) mod build_on_deploy;
pub(crate) mod compose_attributes;
mod cutover;
pub(crate) mod deploy_progress;
pub(crate) mod examples;
pub(crate) mod git_commands;
mod git_limits;
mod mirror;
pub(crate) mod project_files;
mod untrusted_projects;

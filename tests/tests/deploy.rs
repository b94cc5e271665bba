//! Stacks and services: deploys, updates, rollbacks and project files.

mod build_on_deploy;
mod canary;
mod catalog;
mod compose_attributes;
mod container_names;
mod examples;
mod grace_period;
mod postgres_rollback;
mod preflight;
mod progress;
mod project_files;
mod quiet_output;
mod round_trips;
mod services;
mod size_limits;
mod socket_example;
mod stack_drift;
mod stack_history;
mod stack_source;
mod stop_order;
mod stopped_containers;
pub(crate) mod stored_projects;
mod twin_stacks;
mod workloads;
mod writable_files;

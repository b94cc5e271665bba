//! Finds the settings with which a container cannot start on any node.
//!
//! The managers apply these rules to every change of a service, and the nodes to every container. A
//! rule must therefore refuse nothing that could run, and must not depend on the host or the image.

mod error;
mod limits;
pub mod mounts;
mod process;
pub mod security;

pub use error::SettingError;
pub use limits::{ULIMITS, check_limits};
pub use process::{check_log_driver, check_sysctls, check_working_dir};

use super::template;
use crate::v1::ContainerSpec;

type Rule = fn(&ContainerSpec) -> Result<(), SettingError>;

const RULES: [Rule; 16] = [
    |spec| check_limits(spec.limits()),
    limits::ulimits,
    limits::oom_score,
    limits::cgroup_parent,
    mounts::check,
    mounts::payload_targets,
    mounts::devices,
    process::command,
    process::host_names,
    process::ids,
    process::sysctls,
    |spec| check_working_dir(&spec.working_dir),
    |spec| spec.log.as_ref().map_or(Ok(()), check_log_driver),
    security::capabilities,
    security::options,
    |spec| security::is_remapped(spec, false).map(drop),
];

/// Validates a container whose templates have been expanded, or that has none.
///
/// # Errors
///
/// Returns the first setting that prevents a start.
pub fn check(spec: &ContainerSpec) -> Result<(), SettingError> {
    RULES.iter().try_for_each(|rule| rule(spec))
}

/// Returns the first violation of each rule by the container of a service, including its templates.
#[must_use]
pub fn service_errors(spec: &ContainerSpec) -> Vec<SettingError> {
    let mut expanded = spec.clone();
    let mut errors = Vec::new();
    errors.extend(template::expand_settings(&mut expanded, &template::EmptyFields).err());
    errors.extend(RULES.iter().filter_map(|rule| rule(&expanded).err()));
    errors
}

#[cfg(test)]
mod tests;

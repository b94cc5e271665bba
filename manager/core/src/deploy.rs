//! Control API operations on stacks and services. Each is validated and then committed as one
//! atomic change.

mod canary_notes;
mod clone_overrides;
mod compose_names;
mod conflicts;
pub mod cutover;
mod error;
mod followed_images;
mod host_warnings;
mod implicit_stack;
mod known_warnings;
mod label;
mod manual_scale;
mod mirror;
mod network_attachments;
mod network_mode;
mod pre_start;
mod protections;
mod rename;
mod request;
mod reservations;
mod restart_dependents;
mod routes;
mod run_state;
mod schedule_notes;
mod semantics;
mod service;
mod sharing;
mod size;
mod source_location;
mod stack;
mod startable;
mod traefik;
mod upgrade_gate;
mod validate;
pub(crate) mod variables;
mod volume;
mod writers;

pub(crate) use clone_overrides::CloneNames;
pub use clone_overrides::isolate_clone;
pub use error::DeployError;
pub use followed_images::keep_followed_images;
pub(crate) use followed_images::set_image;
pub use implicit_stack::join_labeled_stack;
pub use label::STACK_LABEL;
pub(crate) use label::STACK_LABELS;
pub(crate) use mirror::keep_mirrors;
pub use mirror::{MirrorProblem, apply_mirrors};
pub use network_attachments::lan_port_warning;
pub use protections::{check_secret_rollback, keep_rotated_secrets};
pub(crate) use request::{GIT_SOURCE_PREFIX, git_source_id};
pub use request::{RequestError, decide_deploy};
pub use reservations::release_reservations;
pub(crate) use restart_dependents::restart_in_stack;
pub use routes::RouteProblem;
pub use run_state::{RunStateError, keep_stopped, set_run_state, stopped_warning};
pub use service::{
    ServiceRollbackOptions, create_service, kept_access_rules, remove_service, roll_back_service,
    rollback_scale_note, scale_service, update_service,
};
pub use size::check_sizes;
pub(crate) use stack::is_from_same_source;
pub use stack::{DeploySummary, check_not_removing, deploy_stack, remove_stack};
pub use startable::check_startable;
pub use validate::SpecError;
pub use volume::missing_volume;
pub(crate) use writers::check_writers_with_remedies;
pub use writers::{
    PathSurvey, WriterOptions, adopt_existing_paths, check_exclusive_mounts,
    check_orphaned_writers, check_writers, images_of_writers, new_host_paths,
};

#[cfg(test)]
mod tests;

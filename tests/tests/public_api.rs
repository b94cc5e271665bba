//! The public API: remote access, roles, watches and deploys from source.

mod api_port;
mod backup_policy;
mod backup_secrets;
mod built_images;
mod deployer;
mod grants;
pub(crate) mod guide;
mod list_limits;
mod port_forward;
pub(crate) mod project_files;
mod remote_ctl;
mod requests;
mod roles;
mod round_trips;
pub(crate) mod sessions;
mod stack_drift;
mod stack_history;
mod stack_source;
mod watch;

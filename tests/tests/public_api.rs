//! The public API: remote access, roles, watches and deploys from source.

mod api_port;
pub(crate) mod guide;
mod port_forward;
mod remote_ctl;
mod requests;
mod watch;

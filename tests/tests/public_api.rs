//! The public API: remote access, roles, watches and deploys from source.

pub(crate) mod guide;
mod port_forward;
mod requests;
mod watch;

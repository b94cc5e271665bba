//! The dashboard and its sessions.

mod browser;
mod control_panel;
pub(crate) mod sessions;

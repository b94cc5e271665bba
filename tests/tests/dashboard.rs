//! The dashboard and its sessions.

mod browser;
mod catalog;
mod control_panel;
pub(crate) mod sessions;

//! The dashboard and its sessions.

mod browser;
mod catalog;
mod control_panel;
mod month;
pub(crate) mod sessions;

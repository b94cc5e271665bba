//! The dashboard and its sessions.

mod browser;
mod catalog;
mod control_panel;
mod live_views;
mod month;
pub(crate) mod sessions;

//! Unprivileged proxy processes that outlive the agent: how they start, drop privileges, receive
//! their configuration and are replaced without closing a listening socket.
//!
//! Each process is a copy of the agent's binary that is selected by `argv[0]`. This crate knows
//! nothing about what a process serves.

mod connection;
mod entry;
mod pid_file;
mod privileges;
pub mod protocol;
mod supervisor;

pub use connection::Connection;
pub use entry::{Confine, Profile};
pub use pid_file::kill_all;
pub use privileges::{ADDRESS_KEEPER_ID, DNS_PROXY_ID, INGRESS_PROXY_ID, random_uid, with_group};
pub use supervisor::Supervisor;

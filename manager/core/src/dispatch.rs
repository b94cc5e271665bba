//! The logic behind agent sessions: assignments, the service catalog, heartbeats and status
//! reports.
//!
//! Works on the `store` and performs no I/O. The manager's dispatcher drives it.

pub mod assignment;
pub mod catalog;
pub mod liveness;
mod port_gate;
pub mod rate_limit;
pub mod resume;
pub mod session;
mod standby;
pub mod status_reports;
pub mod status_validation;
mod upcoming;

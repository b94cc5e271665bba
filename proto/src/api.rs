//! Helpers for the generated API messages: IDs, task states, timestamps and JSON encoding.
//!
//! Performs no I/O and may depend on any other module of this crate.

mod alert;
pub(crate) mod assignments;
mod backup_run;
pub mod consequence;
pub mod descriptor;
mod disk_report;
pub mod error_info;
pub mod finding;
pub mod git_source;
pub mod grant;
pub mod id;
pub mod json;
pub mod largest_field;
pub mod log_batch;
pub mod log_pattern;
mod oom_kills;
pub mod operation;
mod progress;
mod recovery;
pub(crate) mod redacted_debug;
pub mod remedy;
pub mod request_log;
mod reservations;
pub mod route_check;
mod stack_source;
pub(crate) mod task_state;
pub mod time;
mod traffic;
pub mod unknown_fields;
mod update_hold;
pub mod usage;
mod volume_operation;

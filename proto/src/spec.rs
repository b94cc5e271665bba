//! Parsing and validation of the fields of container and service specs.
//!
//! May depend on the API messages, `units` and `text`.

mod accessors;
pub mod colocation;
pub mod command;
pub mod docker_socket;
mod host_access;
pub mod host_path;
pub mod http_check;
pub mod image_name;
pub mod label;
pub mod log;
pub mod namespace;
pub mod one_off;
pub mod pinning;
pub mod platform;
pub mod pre_start;
pub mod route;
pub mod selinux;
pub mod settings;
pub mod signal;
pub mod size;
pub mod template;
pub mod tmpfs;
pub mod ulimit;
pub mod volume;
pub mod writers;

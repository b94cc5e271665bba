//! Command-line handling shared by all commands: flag types, defaults, completion and man pages.
//!
//! May depend on `ui`, `host` and the argument definitions in `command`.

pub(crate) mod accept;
pub(crate) mod all_nodes;
pub(crate) mod bool_flag;
pub(crate) mod completion;
pub(crate) mod connection;
pub(crate) mod docker_config;
pub(crate) mod guess;
pub(crate) mod help;
pub(crate) mod known_names;
pub(crate) mod lazy_args;
pub(crate) mod man_pages;
pub(crate) mod older_agent;
pub(crate) mod platform;
pub(crate) mod report_format;
pub(crate) mod rules;
pub(crate) mod secret_choice;
pub(crate) mod suggest;
pub(crate) mod timeout;
pub(crate) mod unsupported;
pub(crate) mod volume_replicas;

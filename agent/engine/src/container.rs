//! Container lifecycle shared by standalone containers and tasks. Converts a
//! [`shoal_proto::v1::ContainerSpec`] and an image into a runtime request, and starts and stops the
//! container. Callers decide when to do so, and supply the addresses and ports.

pub(crate) mod backup_pause;
mod cdi;
mod commit;
mod devices;
pub(crate) mod dns_clients;
mod docker_socket;
pub(crate) mod drill;
mod duplicate_service;
pub(crate) mod etc_files;
pub(crate) mod health;
pub(crate) mod hook;
pub(crate) mod host_mounts;
mod host_sockets;
pub(crate) mod image_mounts;
mod limits;
mod log;
pub(crate) mod loopback;
mod mirror_fence;
pub(crate) mod mirrored_volumes;
mod mount_sources;
mod mounts;
mod namespaces;
mod nested_volumes;
pub(crate) mod oom;
pub(crate) mod preflight;
mod remove;
mod runtime_request;
pub(crate) mod secret_config_paths;
mod security;
mod selinux;
mod start;
mod stop;
mod userns;

pub(crate) use commit::configuration as committed;
pub(crate) use limits::apply_limits;
pub(crate) use mount_sources::{check_symlinks, origins, trusted_path};
pub(crate) use mounts::{
    clean, create_bind_source, create_volumes, docker_data_hint, effective_mounts,
    has_writable_storage, prepare_volumes, rootfs, stopped_files, volume,
};
pub(crate) use namespaces::{UnknownMode, namespaces};
pub(crate) use nested_volumes::{is_nested, mounts_of};
pub(crate) use remove::remove_layer;
pub use runtime_request::short_id;
pub(crate) use runtime_request::{
    CreateParams, Sandbox, check, command, hostname, links, update_etc_files, uts_name,
};
pub(crate) use selinux::level_option;
pub(crate) use start::{StartError, attach, blocking, may_run, start, state};
pub(crate) use stop::{kill, max_stop_duration, send_signal, stop, stop_signal, wait_killed};
pub(crate) use userns::id_mapping;

/// Exit code reported when the real one is unknown, because the host rebooted or the shim was
/// killed. Matches Docker and counts as a failure.
pub(crate) const UNKNOWN_EXIT_CODE: i32 = 255;

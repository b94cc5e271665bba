//! Shoal's OCI container runtime: namespaces, cgroups, mounts, seccomp, capabilities, exec and the
//! per-container shim.
//!
//! A container is described by an OCI runtime spec ([`spec`] provides Docker's defaults) and has
//! its own subdirectory in the run directory. Shims outlive the agent, and [`Runtime::open`]
//! recovers the containers of a previous agent. A failure at any step of creation is rolled back
//! completely.

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
compile_error!("the agent needs Linux with glibc; build only the client with `-p shoal-ctl`");

mod launch;
mod rootfs;
pub mod security;
use security::seccomp;

mod archive;
mod binfmt;
mod cgroup;
mod clock;
mod console;
mod container_types;
mod error;
mod exec;
mod exit;
mod init;
mod init_config;
mod kernel;
mod lease;
mod log;
mod mirror_fence;
mod runtime;
mod sealed_binary;
mod shim;
mod shim_protocol;
mod shim_spawner;
pub mod spec;
mod sys;

pub use archive::{Archive, ArchiveError, ArchiveProcess, MountSources, PathStat, StoppedFiles};
pub use binfmt::protect_emulators;
pub use cgroup::support::missing_controllers;
pub use cgroup::{
    CgroupMode, DeviceUsage, OomCounter, OomEvents, PauseHolder, Usage, detach_from_service,
    service_cgroup,
};
pub use clock::uptime;
pub use console::{ConsoleEvent, ConsoleInput, ConsoleReader, ConsoleWriter};
pub use container_types::{
    AppArmor, ContainerState, CreateRequest, Created, LogConfig, Namespace, NamespaceFile,
    Namespaces, Seccomp, Streams,
};
pub use error::{RuntimeError, SetupError, UserError};
pub use exec::ExecProcess;
pub use exit::ExitStatus;
pub use init::propagation::check_propagation;
pub use init_config::{ExecMode, ExecRequest, ExecResult, IdRange, Rootfs};
pub use kernel::{KernelError, check_kernel};
pub use launch::held_socket::HeldSocket;
pub use launch::mount_lock::userns_disabled;
pub use log::appender::LogAppender;
pub use log::cursor::{CursorReader, LogCursor};
pub use log::is_log_read;
pub use log::query::{LineFilter, LogQuery};
pub use log::reader::{LogEntry, LogReader, LogStep};
pub use mirror_fence::MirrorDevices;
pub use rootfs::diff::{MOUNT_POINTS, diff, mount_points};
pub use rootfs::volume_populate::{PopulateMode, VolumeFiles, keep_volume_owner};
pub use runtime::pause::PauseHold;
pub use runtime::timed_pause::TimedPause;
pub use runtime::{Runtime, RuntimeConfig};
pub use security::apparmor::is_apparmor_unusable;
pub use sys::{
    configure_heap, load_classifier, refuse_descriptors, trim_heap, unacknowledged_bytes,
};

/// Validates a seccomp profile.
///
/// # Errors
///
/// Returns an error if the profile is invalid.
pub fn check_seccomp(seccomp: &Seccomp) -> Result<(), RuntimeError> {
    match seccomp {
        Seccomp::Default | Seccomp::Unconfined => Ok(()),
        Seccomp::Profile(text) => seccomp::program(text, u64::MAX).map(drop),
    }
}

/// Permanently applies a Docker-format seccomp profile to this process and its descendants.
/// `PR_SET_NO_NEW_PRIVS` must already be set.
///
/// # Errors
///
/// Fails if the profile is invalid or the kernel does not support seccomp filters.
pub fn confine(profile: &str) -> Result<(), RuntimeError> {
    let what = "apply the seccomp profile";
    let load = |program: seccomp::Program| program.load();
    let loaded = seccomp::program(profile, 0)?.map_or(Ok(()), load);
    loaded.map_err(|source| RuntimeError::System { what, source })
}

/// Marks all descriptors except the standard streams as close-on-exec, so that inherited
/// descriptors do not leak to child processes.
///
/// # Errors
///
/// Fails on kernels older than Linux 5.11.
pub fn set_inherited_fds_cloexec() -> Result<(), RuntimeError> {
    let what = "mark file descriptors close-on-exec";
    sys::close_from_on_exec(3).map_err(|source| RuntimeError::System { what, source })
}

/// Runs the shim or a helper and exits, if this process was started as one. Must be the
/// first call in `main`.
pub fn run_if_shim() {
    shim::run_if_shim();
    archive::run_if_helper();
    runtime::timed_pause::run_if_watchdog();
}

//! OCI containers on Shoal's own code: namespaces, cgroups, mounts, seccomp, capabilities, exec,
//! and the shim that keeps each of them.
//!
//! A container is described by an OCI runtime spec ([`spec`] makes Docker's defaults) and lives
//! in a folder of its own below the run folder. Its shim outlives the agent; [`Runtime::open`]
//! finds again what an agent before this one has started. After a failure at any step nothing of
//! the container remains.

mod launch;
mod rootfs;
pub mod security;
use security::seccomp;

mod archive;
mod binfmt;
mod cgroup;
mod console;
mod error;
mod exec;
mod exit;
mod init;
mod init_config;
mod lease;
mod log;
mod request;
mod runtime;
mod sealed_binary;
mod shim;
mod shim_protocol;
mod shim_spawner;
pub mod spec;
mod sys;

pub use archive::{Archive, ArchiveError, ArchiveProcess, Origins, StoppedFiles};
pub use binfmt::protect_emulators;
pub use cgroup::{CgroupMode, DeviceUsage, Usage};
pub use console::{ConsoleEvent, ConsoleInput, ConsoleReader, ConsoleWriter};
pub use error::{RuntimeError, SetupError, UserError};
pub use exec::ExecProcess;
pub use exit::ExitStatus;
pub use init_config::{ExecMode, ExecRequest, ExecResult, IdRange, Rootfs};
pub use lease::uptime;
pub use log::is_log_read;
pub use log::reader::{LogEntry, LogQuery, LogReader};
pub use request::{
    AppArmor, ContainerState, CreateRequest, Created, LogConfig, Namespace, NamespaceFile,
    Namespaces, Seccomp, Streams,
};
pub use rootfs::diff::{MOUNT_POINTS, diff, mount_points};
pub use rootfs::volume_populate::{Filling, VolumeFiles};
pub use runtime::{Runtime, RuntimeConfig};
pub use sys::{load_classifier, refuse_descriptors};

/// Whether a profile can be put in force.
///
/// # Errors
/// What is wrong with it.
pub fn check_seccomp(seccomp: &Seccomp) -> Result<(), RuntimeError> {
    match seccomp {
        Seccomp::Default | Seccomp::Unconfined => Ok(()),
        Seccomp::Profile(text) => seccomp::program(text, u64::MAX).map(drop),
    }
}

/// Puts a seccomp profile in Docker's form in force for this process and all that it makes, for good. Only for one that
/// can't gain rights any more (`PR_SET_NO_NEW_PRIVS`).
///
/// # Errors
/// What is wrong with it, or the kernel has no such filters.
pub fn confine(profile: &str) -> Result<(), RuntimeError> {
    let what = "put a seccomp profile in force";
    let load = |program: seccomp::Program| program.load();
    let loaded = seccomp::program(profile, 0)?.map_or(Ok(()), load);
    loaded.map_err(|source| RuntimeError::System { what, source })
}

/// Keeps all that is open beyond the standard streams, as what a process was started with, from the programs that it starts.
///
/// # Errors
/// The kernel is older than Linux 5.11.
pub fn keep_descriptors() -> Result<(), RuntimeError> {
    let what = "keep open files from other programs";
    sys::close_from_on_exec(3).map_err(|source| RuntimeError::System { what, source })
}

/// Must be the first thing that `main` does: when this process was started as a shim or for a
/// container's files, does that and
/// does not return.
pub fn run_if_shim() {
    shim::run_if_asked();
    archive::run_if_asked();
}

//! Types that describe a container's configuration and state.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::SystemTime;

use oci_spec::runtime::Spec;

use crate::exit::ExitStatus;
use crate::init_config::{IdRange, Rootfs};
use crate::launch::held_socket::HeldSocket;

/// Logging configuration for a container.
#[derive(Debug, Clone, Default)]
pub struct LogConfig {
    /// Log file path, or empty to disable file logging. Rotated files get the suffixes `.1`, `.2`
    /// and so on.
    pub path: PathBuf,
    /// Maximum size of one log file in bytes.
    pub max_size: u64,
    /// Maximum number of log files, including the current file.
    pub max_files: u32,
}

/// Parameters for creating a container.
#[derive(Debug, Clone)]
pub struct CreateRequest {
    /// OCI runtime spec. See [`crate::spec`].
    pub spec: Spec,
    /// File of NUL-terminated `NAME=value` entries that override the spec's environment. It is read
    /// for the command and for every exec, and never copied to the container's state directory.
    pub secret_env: Option<PathBuf>,
    /// A listening socket that stays open while the container runs, even without an agent.
    pub held_socket: Option<HeldSocket>,
    /// Root file system.
    pub rootfs: Rootfs,
    /// Logging configuration.
    pub log: LogConfig,
    /// `user[:group]`, by name or ID, resolved inside the container. Empty means root.
    pub user: String,
    /// Supplementary groups, by name or ID.
    pub additional_groups: Vec<String>,
    /// Capability bitmask, where bit n is capability n. See [`crate::security::capability::set`].
    pub capabilities: u64,
    /// Seccomp profile.
    pub seccomp: Seccomp,
    /// Whether to run the command under a minimal init process.
    pub init: bool,
    /// Stdio configuration.
    pub streams: Streams,
    /// Namespaces to create or join.
    pub namespaces: Namespaces,
    /// AppArmor profile.
    pub apparmor: AppArmor,
    /// SELinux label, or empty for none.
    pub label: String,
    /// Parent cgroup, relative to the hierarchy root. If empty, the runtime's default parent is
    /// used.
    pub cgroup_parent: String,
    /// ID of a running container in whose cgroup this one runs, like an exec. That container's
    /// limits, device rules, pauses and exit then apply, instead of `cgroup_parent` and the spec's
    /// resources. Killing this container leaves the other one as it is.
    pub nested_in: Option<String>,
}

/// Seccomp profile of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Seccomp {
    /// Docker's default profile.
    #[default]
    Default,
    /// No system call filtering.
    Unconfined,
    /// A custom profile in Docker's JSON format.
    Profile(String),
}

/// AppArmor profile of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum AppArmor {
    /// The built-in equivalent of Docker's default profile. Has no effect on hosts without
    /// AppArmor.
    #[default]
    Default,
    /// No AppArmor confinement.
    Unconfined,
    /// The name of a profile that is already loaded on the host.
    Profile(String),
}

/// Stdio configuration for a container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Streams {
    /// Whether to allocate a TTY.
    pub terminal: bool,
    /// Whether to keep stdin open for attached clients. Otherwise stdin is empty.
    pub stdin: bool,
    /// Whether to close stdin once the first client attached to it is done.
    pub stdin_once: bool,
}

/// Selects whether a container creates or joins a namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Namespace {
    /// Create a new namespace.
    #[default]
    Private,
    /// Use the host's namespace.
    Host,
    /// Join the namespace of the container with this ID.
    Container(String),
}

/// Namespace configuration for a container. The mount namespace is always private.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Namespaces {
    /// Network namespace.
    pub network: Namespace,
    /// PID namespace.
    pub pid: Namespace,
    /// IPC namespace (System V IPC and message queues).
    pub ipc: Namespace,
    /// UTS namespace (hostname).
    pub uts: Namespace,
    /// Cgroup namespace.
    pub cgroup: Namespace,
    /// ID mapping of the user namespace, or `None` to use the host's user namespace.
    pub user: Option<IdRange>,
    /// Whether to join the user namespace of the container in `pid` instead of creating one. `user`
    /// must be that container's mapping. Capabilities then also apply to that container, so set
    /// this only for a container that is as trusted.
    pub joins_user: bool,
}

/// A container that has been created but not started.
#[derive(Debug)]
pub struct Created {
    /// PID of the process that sets up the container.
    pub pid: u32,
    /// The container's network namespace.
    pub netns: NamespaceFile,
}

/// An open namespace file. Unlike a /proc/PID path, it is safe against PID reuse.
#[derive(Debug)]
pub struct NamespaceFile(pub(crate) File);

impl NamespaceFile {
    /// Returns a /proc/self/fd path to the namespace, valid until `self` is dropped.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd()))
    }
}

/// Lifecycle state of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerState {
    /// The container has been created but not started.
    Created {
        /// Host PID of the init process.
        pid: u32,
    },
    /// The container is running.
    Running {
        /// Host PID of the init process.
        pid: u32,
        /// Time at which the container started.
        started_at: SystemTime,
    },
    /// The container has exited.
    Exited(ExitStatus),
    /// The container is gone and left no exit record, because its shim was killed or the host
    /// rebooted.
    Dead,
}

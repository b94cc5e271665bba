//! The error for a container setting that prevents a start.

use crate::spec::log::LogConfigError;
use crate::spec::tmpfs::TmpfsError;

/// Maximum number of characters of a value that an error quotes. It may come from an image.
const MAX_QUOTED_CHARS: usize = 200;

/// A setting with which a container cannot start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    /// A value has the wrong form.
    #[error("invalid {setting} {value:?}: expected {expected}")]
    Invalid {
        /// The kind of value, such as `device rule`.
        setting: &'static str,
        /// The rejected value.
        value: String,
        /// The accepted forms.
        expected: &'static str,
    },
    /// A number is out of range.
    #[error("{setting} {value} is not between {min} and {max}")]
    Range {
        /// The kind of value.
        setting: &'static str,
        /// The rejected value.
        value: i128,
        /// The lowest valid value.
        min: i64,
        /// The highest valid value.
        max: i64,
    },
    /// A path cannot be used.
    #[error("{setting} {path:?} {rule}")]
    Path {
        /// The kind of path, such as `mount target`.
        setting: &'static str,
        /// The start of the path.
        path: String,
        /// The reason why it is invalid.
        rule: &'static str,
    },
    /// A template cannot be expanded.
    #[error("{setting}: {reason}")]
    Template {
        /// The setting that has the template, such as `variable NAME`.
        setting: String,
        /// The message of the template's error.
        reason: String,
    },
    /// The memory limit, in bytes, is too low.
    #[error("the memory limit must be at least 6m, not {0} bytes; use a unit, as in 512m")]
    LowMemory(i64),
    /// The limit on memory plus swap is below the limit on memory.
    #[error("the memory-swap limit must not be lower than the memory limit")]
    LowSwap,
    /// The CPU time has two limits.
    #[error("cpus and cpu-quota cannot both be set")]
    TwoCpuLimits,
    /// No resource limit has this name.
    #[error("unknown resource limit {0:?}; use a name from setrlimit(2), such as nofile")]
    UnknownUlimit(String),
    /// The soft value of this resource limit is above its hard value.
    #[error("ulimit {0}: the soft limit exceeds the hard limit")]
    SoftAboveHard(String),
    /// Two mounts have this target.
    #[error("Duplicate mount point: {0}")]
    DuplicateMount(String),
    /// An option of a tmpfs mount is invalid.
    #[error(transparent)]
    Tmpfs(#[from] TmpfsError),
    /// The spec discards the image's command, and has none of its own.
    #[error("no command specified, and the empty entrypoint discards the image's command")]
    NoCommand,
    /// The sysctl would affect the host.
    #[error(
        "sysctl {0} is not namespaced; only net.*, kernel.shm*, kernel.msg*, kernel.sem and \
         fs.mqueue.* can be set"
    )]
    GlobalSysctl(String),
    /// The sysctl belongs to a namespace that the container shares.
    #[error(
        "sysctl {name} cannot be set: the container shares its {namespace} with the host or \
         another container"
    )]
    SharedSysctl {
        /// The sysctl.
        name: String,
        /// The shared namespace.
        namespace: &'static str,
    },
    /// The log driver is not supported.
    #[error(transparent)]
    LogDriver(#[from] LogConfigError),
    /// An option of the log driver is invalid.
    #[error("log option {name}: {error}")]
    LogOption {
        /// The option.
        name: String,
        /// The reason why it is invalid.
        error: LogConfigError,
    },
    /// No capability has this name.
    #[error("unknown capability {0:?}; see capabilities(7)")]
    UnknownCapability(String),
    /// The security option is unknown.
    #[error(
        "unknown security option {0:?}; valid options: seccomp, no-new-privileges, apparmor, \
         label and systempaths"
    )]
    UnknownSecurityOption(String),
    /// The seccomp option is neither `unconfined` nor a JSON object.
    #[error("invalid seccomp option: expected unconfined or a profile")]
    SeccompOption,
    /// The seccomp profile is not JSON. Holds the parser's message.
    #[error("invalid seccomp profile: {0}")]
    SeccompSyntax(String),
    /// The user namespace mode is unknown.
    #[error("user namespace mode {0:?} is unknown; valid values: host and remapped")]
    UsernsMode(String),
    /// The option gives access to the host, which a user namespace cannot have.
    #[error(
        "{0} cannot be used in a user namespace, whose root has no privileges on the host; use \
         the host's user namespace (--userns host)"
    )]
    UsernsConflict(&'static str),
}

impl SettingError {
    pub(super) fn invalid(setting: &'static str, value: &str, expected: &'static str) -> Self {
        Self::Invalid { setting, value: quoted(value), expected }
    }

    pub(super) fn path(setting: &'static str, path: &str, rule: &'static str) -> Self {
        Self::Path { setting, path: quoted(path), rule }
    }
}

fn quoted(text: &str) -> String {
    text.chars().take(MAX_QUOTED_CHARS).collect()
}

/// Checks that `value` is between `min` and `max`, inclusive.
pub(super) fn check_range(
    setting: &'static str,
    value: impl Into<i128>,
    (min, max): (i64, i64),
) -> Result<(), SettingError> {
    let value = value.into();
    if (i128::from(min)..=i128::from(max)).contains(&value) {
        return Ok(());
    }
    Err(SettingError::Range { setting, value, min, max })
}

//! Rules for capabilities, Docker's `--security-opt` values and user namespaces.

use super::SettingError;
use crate::v1::ContainerSpec;

/// The names of the capabilities, in the order of their numbers (capabilities(7)).
pub const CAPABILITIES: &str = "CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID \
    SETUID SETPCAP LINUX_IMMUTABLE NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK \
    IPC_OWNER SYS_MODULE SYS_RAWIO SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE \
    SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP \
    MAC_OVERRIDE MAC_ADMIN SYSLOG WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON BPF \
    CHECKPOINT_RESTORE";

/// A seccomp or AppArmor profile.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Profile<'a> {
    /// The runtime's own profile.
    #[default]
    Default,
    /// No profile.
    Unconfined,
    /// The JSON of a seccomp profile, or the name of an AppArmor profile.
    Custom(&'a str),
}

/// The combined security options of a container, except those for SELinux.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SecurityOptions<'a> {
    /// The seccomp profile.
    pub seccomp: Profile<'a>,
    /// The AppArmor profile.
    pub apparmor: Profile<'a>,
    /// Whether setuid programs are kept from gaining privileges.
    pub no_new_privileges: bool,
    /// Whether the paths in /proc and /sys stay unmasked and writable.
    pub unconfined_paths: bool,
}

impl<'a> SecurityOptions<'a> {
    /// Parses a list of security options. A later option overrides an earlier one.
    ///
    /// # Errors
    ///
    /// Returns an error if an option is unknown.
    pub fn parse(options: &'a [String]) -> Result<Self, SettingError> {
        let mut parsed = Self::default();
        for option in options {
            match option.split_once(['=', ':']).unwrap_or((option, "")) {
                ("no-new-privileges", "" | "true") => parsed.no_new_privileges = true,
                ("no-new-privileges", "false") => parsed.no_new_privileges = false,
                ("seccomp", "unconfined") => parsed.seccomp = Profile::Unconfined,
                ("seccomp", profile) if profile.trim_start().starts_with('{') => {
                    parsed.seccomp = Profile::Custom(profile);
                }
                ("seccomp", _) => return Err(SettingError::SeccompOption),
                ("apparmor", "unconfined") => parsed.apparmor = Profile::Unconfined,
                ("apparmor", name) if !name.is_empty() => parsed.apparmor = Profile::Custom(name),
                // The `selinux` module reads these options.
                ("label", _) | ("disable", "") => {}
                ("systempaths", "unconfined") => parsed.unconfined_paths = true,
                _ => return Err(SettingError::UnknownSecurityOption(option.clone())),
            }
        }
        Ok(parsed)
    }
}

pub(super) fn options(spec: &ContainerSpec) -> Result<(), SettingError> {
    let Profile::Custom(text) = SecurityOptions::parse(&spec.security)?.seccomp else {
        return Ok(());
    };
    // The node compiles the profile, because the result depends on its architecture.
    let parsed = serde_json::from_str::<serde::de::IgnoredAny>(text);
    parsed.map(|_| ()).map_err(|error| SettingError::SeccompSyntax(error.to_string()))
}

pub(super) fn capabilities(spec: &ContainerSpec) -> Result<(), SettingError> {
    let is_known = |name: &str| {
        let upper = name.to_ascii_uppercase();
        let short = upper.strip_prefix("CAP_").unwrap_or(&upper);
        upper == "ALL" || CAPABILITIES.split(' ').any(|known| known == short)
    };
    // A privileged container has all capabilities, so its additions are not read.
    let added = spec.cap_add.iter().filter(|_| !spec.privileged);
    match added.chain(&spec.cap_drop).find(|name| !is_known(name)) {
        Some(name) => Err(SettingError::UnknownCapability(name.clone())),
        None => Ok(()),
    }
}

/// Returns whether the container runs in a user namespace. `by_default` is the node's setting.
///
/// # Errors
///
/// Returns an error if the mode is unknown, or if another setting rules out a user namespace.
pub fn is_remapped(spec: &ContainerSpec, by_default: bool) -> Result<bool, SettingError> {
    let is_remapped = match spec.userns_mode.as_str() {
        "host" => false,
        "remapped" => true,
        "" => by_default,
        other => return Err(SettingError::UsernsMode(other.to_owned())),
    };

    let incompatible = [
        ("--privileged", spec.privileged),
        ("--network host", spec.network_mode == "host"),
        ("--pid host", spec.pid_mode == "host"),
        ("--ipc host", spec.ipc_mode == "host"),
        ("--uts host", spec.uts_mode == "host"),
    ];
    match incompatible.into_iter().find(|(_, is_set)| is_remapped && *is_set) {
        Some((option, _)) => Err(SettingError::UsernsConflict(option)),
        None => Ok(is_remapped),
    }
}

//! Parses the options of Docker's `local` volume driver, which follow mount(8).

use std::fmt;

use serde_json::Value;

/// Supported driver options.
const OPTIONS: [&str; 3] = ["type", "device", "o"];
/// Generic mount flags in `o`, as opposed to filesystem-specific data.
const FLAGS: [&str; 25] = [
    "defaults",
    "ro",
    "rw",
    "suid",
    "nosuid",
    "dev",
    "nodev",
    "exec",
    "noexec",
    "sync",
    "async",
    "dirsync",
    "atime",
    "noatime",
    "diratime",
    "nodiratime",
    "relatime",
    "norelatime",
    "strictatime",
    "nostrictatime",
    "lazytime",
    "nolazytime",
    "auto",
    "noauto",
    "_netdev",
];
/// tmpfs-specific options (tmpfs(5)).
const TMPFS_OPTIONS: [&str; 9] =
    ["size", "nr_blocks", "nr_inodes", "mode", "uid", "gid", "huge", "mpol", "noswap"];

/// Options in `o` that hold secrets: SMB passwords and Ceph keys.
const SECRETS: [&str; 4] = ["password", "pass", "password2", "secret"];

/// The type of storage that backs a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A dedicated directory on the node.
    Dir,
    /// A bind mount of an existing host directory.
    Bind,
    /// A tmpfs, which exists only while the volume is in use.
    Memory,
    /// A network filesystem reachable from all nodes.
    Shared,
    /// A device on the node.
    Device,
}

/// Invalid volume driver options.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VolumeOptionError {
    /// The driver option is unknown.
    #[error("the option {name:?} is unknown; valid options: {}", OPTIONS.join(", "))]
    Unknown {
        /// The option name.
        name: String,
    },
    /// A required option is missing.
    #[error("{0}")]
    Missing(&'static str),
    /// The `device` option is invalid for the filesystem type.
    #[error("device: {device:?} {rule}")]
    Device {
        /// The invalid device.
        device: String,
        /// Description of the expected format.
        rule: &'static str,
    },
    /// The `type` option is not a valid filesystem name.
    #[error(
        "type: invalid filesystem {0:?}; expected a type such as nfs, cifs, tmpfs or none (with \
         \"o: bind\")"
    )]
    Type(String),
    /// A mount option in `o` is not supported for this type of mount.
    #[error("o: {option:?} is unknown for a {kind} mount")]
    Option {
        /// The unsupported option, with secrets redacted.
        option: String,
        /// The mount type.
        kind: &'static str,
    },
}

/// The mount source of a volume, parsed from its driver options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    /// The type of backing storage.
    pub kind: Kind,
    /// The file system; empty for [`Kind::Dir`] and [`Kind::Bind`].
    pub file_system: String,
    /// The device, host path or remote export to mount.
    pub device: String,
    /// The individual mount options from `o`.
    pub options: Vec<String>,
}

impl Source {
    /// Returns whether the data is accessible only through the volume. A host directory, device or
    /// remote export may also be accessed by other means.
    #[must_use]
    pub fn is_private(&self) -> bool {
        matches!(self.kind, Kind::Dir | Kind::Memory)
    }

    /// Returns the restrictive mount flags that apply to all users of the volume: `ro`, `nosuid`,
    /// `nodev` and `noexec`. If options conflict, the last wins.
    #[must_use]
    pub fn restrictions(&self) -> Vec<&'static str> {
        let pairs = [("ro", "rw"), ("nosuid", "suid"), ("nodev", "dev"), ("noexec", "exec")];
        let is_forbidden = |(forbids, allows): &(&str, &str)| {
            let mut options = self.options.iter().rev();
            options
                .find(|option| *option == forbids || *option == allows)
                .is_some_and(|last| last == forbids)
        };
        pairs.into_iter().filter(is_forbidden).map(|(forbids, _)| forbids).collect()
    }

    /// Returns whether the volume is backed by existing host directories, whose file ownership uses
    /// host IDs.
    #[must_use]
    pub fn is_host_backed(&self) -> bool {
        self.kind == Kind::Bind || self.file_system == "overlay"
    }

    /// Returns whether this is a non-recursive bind mount (`o=bind` rather than `o=rbind`).
    #[must_use]
    pub fn is_non_recursive_bind(&self) -> bool {
        self.kind == Kind::Bind && self.options.iter().all(|option| option != "rbind")
    }

    /// Returns whether the volume is mounted read-only.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.restrictions().contains(&"ro")
    }

    /// Returns the NFS or SMB host in `device`, or `None` if the options already specify the server
    /// address.
    #[must_use]
    pub fn server(&self) -> Option<&str> {
        let has_address = self.options.iter().any(|option| {
            option.split_once('=').is_some_and(|(name, _)| matches!(name, "addr" | "ip"))
        });
        let host = match self.file_system.as_str() {
            "cifs" | "smb3" => self.device.strip_prefix("//")?.split('/').next()?,
            // An IPv6 address is in brackets.
            "nfs" | "nfs4" => match self.device.strip_prefix('[') {
                Some(rest) => rest.split_once(']')?.0,
                None => self.device.split_once(':')?.0,
            },
            _ => return None,
        };
        Some(host).filter(|host| !has_address && !host.is_empty())
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            Kind::Dir => f.write_str("a local directory"),
            Kind::Bind => write!(f, "{}", self.device),
            Kind::Memory => f.write_str("a tmpfs"),
            Kind::Shared | Kind::Device => write!(f, "{} {}", self.file_system, self.device),
        }
    }
}

/// Parses volume driver options into a mount source.
///
/// # Errors
///
/// Returns an error if the options are unknown, incomplete or invalid.
pub fn source<'a>(
    options: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> Result<Source, VolumeOptionError> {
    let mut mount_type = "";
    let mut device = "";
    let mut mount_options = "";
    for (name, value) in options {
        match name.as_str() {
            "type" => mount_type = value,
            "device" => device = value,
            "o" => mount_options = value,
            _ => return Err(VolumeOptionError::Unknown { name: name.clone() }),
        }
    }
    let is_smb = matches!(mount_type, "cifs" | "smb3");
    let options = split_options(mount_options, is_smb);

    let (kind, file_system) = classify(mount_type, device, &options)?;
    check_device(kind, file_system, device)?;

    let source =
        Source { kind, file_system: file_system.to_owned(), device: device.to_owned(), options };
    check_mount_options(&source)?;
    Ok(source)
}

/// Returns the kind of storage and the filesystem type for the `type` option `kind`.
fn classify<'a>(
    kind: &'a str,
    device: &str,
    options: &[String],
) -> Result<(Kind, &'a str), VolumeOptionError> {
    let is_bind = options.iter().any(|option| matches!(option.as_str(), "bind" | "rbind"));
    match kind {
        "" if device.is_empty() && options.is_empty() => Ok((Kind::Dir, "")),
        "" if !is_bind => Err(VolumeOptionError::Missing(
            "type is missing: expected a type such as nfs, cifs, tmpfs or none (with \"o: bind\")",
        )),
        "bind" => Ok((Kind::Bind, "")),
        "" | "none" if is_bind => Ok((Kind::Bind, "")),
        "none" => {
            let rule = "type none needs \"o: bind\" to mount a host directory";
            Err(VolumeOptionError::Missing(rule))
        }
        "tmpfs" => Ok((Kind::Memory, kind)),
        "nfs" | "nfs4" | "cifs" | "smb3" | "ceph" | "glusterfs" | "9p" => Ok((Kind::Shared, kind)),
        _ if kind.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)) => {
            Ok((Kind::Device, kind))
        }
        _ => Err(VolumeOptionError::Type(kind.to_owned())),
    }
}

/// Checks that the `device` option has the form that the filesystem needs.
fn check_device(kind: Kind, file_system: &str, device: &str) -> Result<(), VolumeOptionError> {
    let wrong_device = |rule| Err(VolumeOptionError::Device { device: device.to_owned(), rule });
    match (kind, file_system) {
        (Kind::Dir | Kind::Memory, _) => Ok(()),
        (_, _) if device.is_empty() => Err(VolumeOptionError::Missing(
            "device is missing: specify the path, device or export to mount",
        )),
        (Kind::Bind, _) if !device.starts_with('/') => {
            wrong_device("must be an absolute path on the node")
        }
        (_, "nfs" | "nfs4") if !device.contains(":/") => {
            wrong_device("must be HOST:/PATH, or :/PATH with \"o: addr=HOST\"")
        }
        (_, "cifs" | "smb3") if !device.starts_with("//") => wrong_device("must be //HOST/SHARE"),
        _ => Ok(()),
    }
}

/// Splits `o` into individual options. In SMB values, a double comma is an escaped comma, as in the
/// kernel.
fn split_options(text: &str, is_smb: bool) -> Vec<String> {
    let mut parts: Vec<String> = Vec::new();
    let mut follows_escaped_comma = false;
    for part in text.split(',') {
        match parts.last_mut() {
            Some(last) if follows_escaped_comma => {
                last.push_str(",,");
                last.push_str(part);
                follows_escaped_comma = false;
            }
            // An empty part lies between two commas.
            Some(last) if part.is_empty() => follows_escaped_comma = is_smb && last.contains('='),
            _ if part.is_empty() => {}
            _ => parts.push(part.to_owned()),
        }
    }
    parts
}

/// Returns the `o` option string with passwords and keys replaced by asterisks.
#[must_use]
pub fn without_secrets(text: &str) -> String {
    // Splitting as for SMB keeps a password with an escaped comma in one option.
    let is_smb = true;
    let shown = split_options(text, is_smb).into_iter().map(|part| match part.split_once('=') {
        Some((name, _)) if SECRETS.contains(&name) => format!("{name}=********"),
        _ => part,
    });
    shown.collect::<Vec<_>>().join(",")
}

/// Redacts passwords and keys in all volume options within a JSON-encoded message.
pub fn hide_secrets(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            if let Some(Value::String(options)) = fields.get_mut("o") {
                *options = without_secrets(options);
            }
            fields.values_mut().for_each(hide_secrets);
        }
        Value::Array(values) => values.iter_mut().for_each(hide_secrets),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Validates the mount options. Only bind and tmpfs options are fully checked; other filesystems
/// validate theirs at mount time.
fn check_mount_options(source: &Source) -> Result<(), VolumeOptionError> {
    let (kind, specific_options): (_, &[&str]) = match source.kind {
        Kind::Bind => ("bind", &["bind", "rbind"]),
        Kind::Memory => ("tmpfs", &TMPFS_OPTIONS),
        Kind::Dir | Kind::Shared | Kind::Device => return check_network_options(source),
    };

    let is_known = |option: &&String| {
        let name = option.split('=').next().unwrap_or(option);
        FLAGS.contains(&option.as_str()) || specific_options.contains(&name)
    };
    match source.options.iter().find(|option| !is_known(option)) {
        Some(option) => Err(VolumeOptionError::Option { option: without_secrets(option), kind }),
        None => Ok(()),
    }
}

/// Rejects SMB credentials files, and NFS mounts without a server address.
fn check_network_options(source: &Source) -> Result<(), VolumeOptionError> {
    let has = |name: &str| source.options.iter().any(|option| option.starts_with(name));
    let has_credentials_file = has("credentials=") || has("cred=");
    if matches!(&*source.file_system, "cifs" | "smb3") && has_credentials_file {
        let rule = "o: credentials files are not supported; use username=… and password=…";
        return Err(VolumeOptionError::Missing(rule));
    }

    let needs_address = source.file_system.starts_with("nfs") && source.device.starts_with(':');
    if needs_address && !has("addr=") {
        let rule = "o: addr=HOST is missing: specify the NFS server address";
        return Err(VolumeOptionError::Missing(rule));
    }
    Ok(())
}

/// Returns whether `name` is a valid volume name by Docker's rules.
#[must_use]
pub fn is_valid_name(name: &str) -> bool {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric();
    name.bytes().next().is_some_and(is_word)
        && name.bytes().all(|byte| is_word(byte) || b"_.-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn read(text: &str) -> Result<Source, String> {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        let options: BTreeMap<String, String> =
            pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        source(&options).map_err(|error| error.to_string())
    }

    #[test]
    fn parses_docker_driver_options() {
        for (text, kind, server) in [
            ("", Kind::Dir, None),
            ("type=none o=bind device=/srv/data", Kind::Bind, None),
            ("type=tmpfs device=tmpfs o=size=100m,uid=1000", Kind::Memory, None),
            ("type=nfs o=addr=10.0.0.1,rw device=:/exports", Kind::Shared, None),
            ("type=nfs4 device=files.example:/exports", Kind::Shared, Some("files.example")),
            ("type=nfs device=[2001:db8::1]:/exports", Kind::Shared, Some("2001:db8::1")),
            ("type=cifs o=username=a,password=b device=//nas/share", Kind::Shared, Some("nas")),
            ("type=ceph o=name=a,secret=b device=10.0.0.1:6789:/", Kind::Shared, None),
            ("type=ext4 device=/dev/sdb1", Kind::Device, None),
        ] {
            let read = read(text).unwrap();
            assert_eq!((read.kind, read.server()), (kind, server), "{text}");
        }
    }

    #[test]
    fn last_conflicting_option_wins() {
        for (options, forbidden) in [
            ("bind", &[][..]),
            ("bind,ro", &["ro"]),
            ("ro,bind,rw,nosuid,nodev", &["nosuid", "nodev"]),
            ("bind,noexec,exec,rw,ro", &["ro"]),
        ] {
            let read = read(&format!("type=none device=/srv o={options}")).unwrap();
            assert_eq!(read.restrictions(), forbidden, "{options}");
            assert_eq!(read.is_read_only(), forbidden.contains(&"ro"));
        }
    }

    #[test]
    fn passwords_allow_commas_and_are_redacted() {
        let share =
            read("type=cifs o=username=a,password=b,,ro,,,rw,,ro device=//nas/share").unwrap();
        assert_eq!(share.options, ["username=a", "password=b,,ro,,", "rw", "ro"]);
        let export = read("type=nfs o=addr=10.0.0.1,,rw device=:/exports").unwrap();
        assert_eq!(export.options, ["addr=10.0.0.1", "rw"]);
        let shown = "username=a,password=********,rw";
        assert_eq!(without_secrets("username=a,password=b,,c,rw"), shown);
        let mut message = serde_json::json!({
            "mounts": [{"volume": {"options": {"type": "cifs", "o": "username=a,password=b,rw"}}}]
        });
        hide_secrets(&mut message);
        assert_eq!(message["mounts"][0]["volume"]["options"]["o"], shown);
    }

    #[test]
    fn rejects_invalid_options() {
        for (text, rule) in [
            ("size=1", "valid options: type, device, o"),
            ("device=/srv", "type is missing"),
            ("type=none device=/srv", "needs \"o: bind\""),
            ("type=none o=bind device=srv", "absolute path"),
            ("type=none o=bind,size=1 device=/srv", "unknown for a bind mount"),
            ("type=tmpfs o=sizes=1", "unknown for a tmpfs mount"),
            ("type=nfs o=rw device=:/exports", "addr=HOST"),
            ("type=nfs device=/exports", "HOST:/PATH"),
            ("type=cifs device=nas/share", "//HOST/SHARE"),
            (
                "type=cifs o=credentials=/root/nas device=//nas/share",
                "use username=… and password=…",
            ),
            ("type=tmpfs o=password=a", "\"password=********\" is unknown"),
            ("type=nfs o=addr=1", "device is missing"),
            ("type=../x device=y", "invalid filesystem"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(rule), "{text}: {error}");
        }
    }
}

//! What a volume can be made of besides a folder of its node: the options of Docker's driver `local`,
//! which are those of mount(8).

use std::fmt;

use serde_json::Value;

/// The options there are.
const OPTIONS: [&str; 3] = ["type", "device", "o"];
/// Said in `o`, and no data of a file system's.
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
/// Of a tmpfs (tmpfs(5)).
const OF_TMPFS: [&str; 9] =
    ["size", "nr_blocks", "nr_inodes", "mode", "uid", "gid", "huge", "mpol", "noswap"];

/// In `o`, what only the server may know: passwords of SMB, keys of Ceph.
const SECRETS: [&str; 4] = ["password", "pass", "password2", "secret"];

/// Where a volume's files are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// In a folder of its own on its node.
    Folder,
    /// In a folder of its node's that was there before.
    Bind,
    /// In the node's memory, for as long as somebody uses it.
    Memory,
    /// On a server that all nodes reach.
    Shared,
    /// On a device of its node's.
    Device,
}

/// Options that no volume can have.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VolumeOptionError {
    /// Another one.
    #[error("the option {name:?} is unknown; there are {}", OPTIONS.join(", "))]
    Unknown {
        /// Its name.
        name: String,
    },
    /// One is needed.
    #[error("{0}")]
    Missing(&'static str),
    /// It says nothing that can be mounted.
    #[error("device: {device:?} {rule}")]
    Device {
        /// As given.
        device: String,
        /// What it has to be.
        rule: &'static str,
    },
    /// A type that is no file system's name.
    #[error(
        "type: {0:?} is no file system; want nfs, cifs, tmpfs, none (with \"o: bind\") or the like"
    )]
    Type(String),
    /// An option of none.
    #[error("o: {option:?} is unknown to a {kind}")]
    Option {
        /// As given.
        option: String,
        /// Of what.
        kind: &'static str,
    },
}

/// What is mounted as a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    /// Where its files are.
    pub kind: Kind,
    /// The file system; empty for [`Kind::Folder`] and [`Kind::Bind`].
    pub file_system: String,
    /// What of it.
    pub device: String,
    /// The parts of `o`.
    pub options: Vec<String>,
}

impl Source {
    /// Whether its files lie where only volumes are. A folder of the host's, a device, a server's export may be seen
    /// elsewhere too, by anybody.
    #[must_use]
    pub fn is_private(&self) -> bool {
        matches!(self.kind, Kind::Folder | Kind::Memory)
    }

    /// What the options forbid to all who have it, in words of mount(8): `ro`, `nosuid`, `nodev`, `noexec`. Of two that
    /// say the opposite the last counts.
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

    /// Whether its files are in folders of the node's own, which they have their owners for.
    #[must_use]
    pub fn is_of_host(&self) -> bool {
        self.kind == Kind::Bind || self.file_system == "overlay"
    }

    /// Whether it is a folder of the node's without what is mounted below that: `o=bind`, and not `o=rbind`.
    #[must_use]
    pub fn is_top_alone(&self) -> bool {
        self.kind == Kind::Bind && self.options.iter().all(|option| option != "rbind")
    }

    /// Whether nothing can be written to it.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.restrictions().contains(&"ro")
    }

    /// The server of NFS or SMB that has it; none where the options say its address.
    #[must_use]
    pub fn server(&self) -> Option<&str> {
        let is_told = self.options.iter().any(|option| {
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
        Some(host).filter(|host| !is_told && !host.is_empty())
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            Kind::Folder => f.write_str("a folder of its own"),
            Kind::Bind => write!(f, "{}", self.device),
            Kind::Memory => f.write_str("a tmpfs"),
            Kind::Shared | Kind::Device => write!(f, "{} {}", self.file_system, self.device),
        }
    }
}

/// What the options ask for.
///
/// # Errors
/// Nothing that can be mounted.
pub fn source<'a>(
    options: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> Result<Source, VolumeOptionError> {
    let (mut kind, mut device, mut all) = ("", "", "");
    for (name, value) in options {
        match name.as_str() {
            "type" => kind = value,
            "device" => device = value,
            "o" => all = value,
            _ => return Err(VolumeOptionError::Unknown { name: name.clone() }),
        }
    }
    let options = parts(all, matches!(kind, "cifs" | "smb3"));
    let is_bind = options.iter().any(|option| matches!(option.as_str(), "bind" | "rbind"));
    let wrong_device = |rule| Err(VolumeOptionError::Device { device: device.to_owned(), rule });
    let (kind, file_system) = match kind {
        "" if device.is_empty() && options.is_empty() => (Kind::Folder, ""),
        "" if !is_bind => {
            let rule = "type is missing: nfs, cifs, tmpfs, none (with \"o: bind\") or the like";
            return Err(VolumeOptionError::Missing(rule));
        }
        "" | "none" | "bind" if is_bind || kind == "bind" => (Kind::Bind, ""),
        "none" => {
            let rule = "type none mounts nothing; a folder of the node's needs \"o: bind\"";
            return Err(VolumeOptionError::Missing(rule));
        }
        "tmpfs" => (Kind::Memory, kind),
        "nfs" | "nfs4" | "cifs" | "smb3" | "ceph" | "glusterfs" | "9p" => (Kind::Shared, kind),
        _ if kind.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)) => {
            (Kind::Device, kind)
        }
        _ => return Err(VolumeOptionError::Type(kind.to_owned())),
    };
    match (kind, file_system) {
        (Kind::Folder | Kind::Memory, _) => {}
        (_, _) if device.is_empty() => {
            return Err(VolumeOptionError::Missing("device is missing: what is to be mounted"));
        }
        (Kind::Bind, _) if !device.starts_with('/') => {
            return wrong_device("is not an absolute path of the node");
        }
        (_, "nfs" | "nfs4") if !device.contains(":/") => {
            return wrong_device("is not HOST:/PATH, or :/PATH with \"o: addr=HOST\"");
        }
        (_, "cifs" | "smb3") if !device.starts_with("//") => {
            return wrong_device("is not //HOST/SHARE");
        }
        _ => {}
    }
    let source =
        Source { kind, file_system: file_system.to_owned(), device: device.to_owned(), options };
    check(&source)?;
    Ok(source)
}

/// The parts of `o`. In a value of SMB's, two commas are one of the value's own, as for the kernel.
fn parts(text: &str, is_smb: bool) -> Vec<String> {
    let mut parts: Vec<String> = Vec::new();
    let mut goes_on = false;
    for part in text.split(',') {
        match parts.last_mut() {
            Some(last) if goes_on => {
                last.push_str(",,");
                last.push_str(part);
                goes_on = false;
            }
            Some(last) if part.is_empty() => goes_on = is_smb && last.contains('='),
            _ if part.is_empty() => {}
            _ => parts.push(part.to_owned()),
        }
    }
    parts
}

/// An option `o` as people may see it: with stars for passwords and keys.
#[must_use]
pub fn without_secrets(text: &str) -> String {
    let shown = parts(text, true).into_iter().map(|part| match part.split_once('=') {
        Some((name, _)) if SECRETS.contains(&name) => format!("{name}=********"),
        _ => part,
    });
    shown.collect::<Vec<_>>().join(",")
}

/// The same for all volumes' options in a message that JSON has been made of.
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

/// Of what is known whole; others are for their file systems to take or refuse.
fn check(source: &Source) -> Result<(), VolumeOptionError> {
    let (kind, own): (_, &[&str]) = match source.kind {
        Kind::Bind => ("bind", &["bind", "rbind"]),
        Kind::Memory => ("tmpfs", &OF_TMPFS),
        Kind::Folder | Kind::Shared | Kind::Device => {
            let has = |name: &str| source.options.iter().any(|option| option.starts_with(name));
            if matches!(&*source.file_system, "cifs" | "smb3")
                && (has("credentials=") || has("cred="))
            {
                let rule =
                    "o: the kernel reads no file of credentials; want username=… and password=…";
                return Err(VolumeOptionError::Missing(rule));
            }
            let needs_address = source.file_system.starts_with("nfs")
                && source.device.starts_with(':')
                && !has("addr=");
            return match needs_address {
                true => Err(VolumeOptionError::Missing("o: addr=HOST is missing, the server's")),
                false => Ok(()),
            };
        }
    };
    let is_known = |option: &&String| {
        let name = option.split('=').next().unwrap_or(option);
        FLAGS.contains(&option.as_str()) || own.contains(&name)
    };
    match source.options.iter().find(|option| !is_known(option)) {
        Some(option) => Err(VolumeOptionError::Option { option: without_secrets(option), kind }),
        None => Ok(()),
    }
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
    fn dockers_options_say_where_the_files_are() {
        for (text, kind, server) in [
            ("", Kind::Folder, None),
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
    fn of_options_that_say_the_opposite_the_last_counts() {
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
    fn passwords_may_have_commas_and_nobody_sees_them() {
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
    fn what_can_not_be_mounted_is_refused_with_the_rule() {
        for (text, rule) in [
            ("size=1", "there are type, device, o"),
            ("device=/srv", "type is missing"),
            ("type=none device=/srv", "needs \"o: bind\""),
            ("type=none o=bind device=srv", "absolute path"),
            ("type=none o=bind,size=1 device=/srv", "unknown to a bind"),
            ("type=tmpfs o=sizes=1", "unknown to a tmpfs"),
            ("type=nfs o=rw device=:/exports", "addr=HOST"),
            ("type=nfs device=/exports", "HOST:/PATH"),
            ("type=cifs device=nas/share", "//HOST/SHARE"),
            (
                "type=cifs o=credentials=/root/nas device=//nas/share",
                "want username=… and password=…",
            ),
            ("type=tmpfs o=password=a", "\"password=********\" is unknown"),
            ("type=nfs o=addr=1", "device is missing"),
            ("type=../x device=y", "no file system"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(rule), "{text}: {error}");
        }
    }
}

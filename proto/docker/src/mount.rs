//! Parses the notations of `-v`, `--tmpfs` and `--volumes-from`, which Docker's API shares.

use shoal_proto::spec::tmpfs::{self, TmpfsError};
use shoal_proto::v1::{ContainerMountInfo, Mount, MountType};

const PROPAGATIONS: &[&str] = &["private", "rprivate", "shared", "rshared", "slave", "rslave"];
const EXCLUSIVE_OPTIONS: [&[&str]; 4] =
    [&["ro", "rw"], &["z", "Z"], &["cached", "delegated", "consistent"], PROPAGATIONS];

/// An invalid mount.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// The text has too many fields.
    #[error("{0:?} is not of the form [SOURCE:]TARGET[:OPTIONS]")]
    Syntax(String),
    /// The volume name has invalid characters.
    #[error("invalid volume name {0:?}")]
    VolumeName(String),
    /// The target is relative.
    #[error("mount target {0:?} must be an absolute path")]
    RelativeTarget(String),
    /// The type of mount has no such option.
    #[error("mount option {0:?} is unknown")]
    UnknownOption(String),
    /// The options contain several of a group of alternatives.
    #[error("conflicting options {:?}: specify only one of {}", .0, .1.join(", "))]
    Conflict(String, &'static [&'static str]),
    /// The mode of inherited volumes is unknown.
    #[error("--volumes-from {0}: the mode must be one of ro, rw, z and Z")]
    InheritedMode(String),
    /// A tmpfs option is invalid.
    #[error(transparent)]
    Tmpfs(#[from] TmpfsError),
}

/// Parses `[SOURCE:]TARGET[:OPTIONS]`. A source with a slash is a host path, which may be relative;
/// otherwise it is a volume name.
///
/// # Errors
/// Fails if the syntax, the target or an option is invalid.
pub fn volume(text: &str) -> Result<Mount, MountError> {
    let parts: Vec<&str> = text.splitn(4, ':').collect();
    let (source, target, options) = match parts[..] {
        [target] => ("", target, ""),
        [source, target] if target.starts_with('/') => (source, target, ""),
        [target, options] => ("", target, options),
        [source, target, options] => (source, target, options),
        _ => return Err(MountError::Syntax(text.to_owned())),
    };
    let is_path = source.contains('/') || source == "." || source == "..";
    let kind = if is_path { MountType::Bind } else { MountType::Volume };
    let mut mount =
        Mount { source: source.to_owned(), create_host_path: is_path, ..new_mount(kind, target)? };
    for option in split_options(options)? {
        match option {
            "ro" | "rw" => mount.read_only = option == "ro",
            "nocopy" if !is_path => mount.no_copy = true,
            "z" | "Z" => mount.relabel = option.to_owned(),
            // Ignore macOS consistency modes, as Docker does on Linux.
            "cached" | "delegated" | "consistent" => {}
            _ if is_path && PROPAGATIONS.contains(&option) => mount.propagation = option.to_owned(),
            other => return Err(MountError::UnknownOption(other.to_owned())),
        }
    }
    Ok(mount)
}

/// Builds a tmpfs mount from comma-separated options.
///
/// # Errors
/// Fails if the target or an option is invalid.
pub fn tmpfs(target: &str, options: &str) -> Result<Mount, MountError> {
    let mut mount = new_mount(MountType::Tmpfs, target)?;
    split_options(options)?.try_for_each(|option| tmpfs::set(&mut mount, option))?;
    Ok(mount)
}

/// Validates the name of a volume. An empty name stands for an anonymous volume.
///
/// # Errors
/// Fails unless the name is a letter or digit followed by letters, digits and `_.-`.
pub fn check_volume_name(text: &str) -> Result<(), MountError> {
    let is_valid =
        |(index, c): (usize, char)| c.is_ascii_alphanumeric() || (index > 0 && "_.-".contains(c));
    if text.char_indices().all(is_valid) {
        Ok(())
    } else {
        Err(MountError::VolumeName(text.to_owned()))
    }
}

fn new_mount(kind: MountType, target: &str) -> Result<Mount, MountError> {
    match target.starts_with('/') {
        true => Ok(Mount { r#type: kind.into(), target: target.to_owned(), ..Mount::default() }),
        false => Err(MountError::RelativeTarget(target.to_owned())),
    }
}

/// Splits options at commas. Rejects mutually exclusive options, as Docker does.
fn split_options(text: &str) -> Result<impl Iterator<Item = &str>, MountError> {
    let options = text.split(',').filter(|option| !option.is_empty());
    for group in EXCLUSIVE_OPTIONS {
        if options.clone().filter(|option| group.contains(option)).count() > 1 {
            return Err(MountError::Conflict(text.to_owned(), group));
        }
    }
    Ok(options)
}

/// Parses `CONTAINER[:MODE]` into the container and whether its mounts become read-only.
///
/// # Errors
/// Fails if the mode is unknown.
pub fn volumes_from(text: &str) -> Result<(&str, bool), MountError> {
    let (name, modes) = text.split_once(':').unwrap_or((text, "rw"));
    match modes.split(',').all(|mode| ["ro", "rw", "z", "Z"].contains(&mode)) {
        true => Ok((name, modes.split(',').any(|mode| mode == "ro"))),
        false => Err(MountError::InheritedMode(text.to_owned())),
    }
}

/// Adds another container's mounts to `mounts`, skipping targets that are already in use.
pub fn inherit(mounts: &mut Vec<Mount>, others: Vec<ContainerMountInfo>, read_only: bool) {
    for info in others {
        let is_taken = mounts.iter().any(|mount| mount.target.trim_end_matches('/') == info.target);
        mounts.extend(inherited(info, read_only).filter(|_| !is_taken));
    }
}

/// Converts another container's mount for reuse. Returns `None` unless it is a volume or bind
/// mount.
fn inherited(info: ContainerMountInfo, read_only: bool) -> Option<Mount> {
    let (kind, source) = match info.r#type.as_str() {
        "volume" => (MountType::Volume, info.name),
        "bind" => (MountType::Bind, info.source),
        _ => return None,
    };
    Some(Mount {
        r#type: kind.into(),
        source,
        target: info.target,
        read_only: info.read_only || read_only,
        subpath: info.subpath,
        // A read-only request also applies to submounts.
        recursive: if read_only && info.recursive == "writable" {
            String::new()
        } else {
            info.recursive
        },
        // Do not populate an inherited volume from the image, even if it is empty.
        no_copy: true,
        inherited: !info.by_name,
        ..Mount::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inherits_volumes_by_name() {
        let info = |kind: &str| ContainerMountInfo {
            r#type: kind.to_owned(),
            name: "data".to_owned(),
            source: "/srv".to_owned(),
            target: "/data".to_owned(),
            read_only: false,
            subpath: "part".to_owned(),
            recursive: "disabled".to_owned(),
            by_name: true,
        };
        let volume = inherited(info("volume"), false).unwrap();
        assert_eq!((volume.source.as_str(), volume.no_copy), ("data", true));
        assert!(!volume.inherited, "a named volume must not be removed with either container");
        let bind = inherited(info("bind"), true).unwrap();
        assert_eq!((bind.source.as_str(), bind.read_only), ("/srv", true));
        assert_eq!(
            (&*volume.subpath, &*bind.recursive),
            ("part", "disabled"),
            "mount restrictions must be inherited"
        );
        assert!(inherited(info("tmpfs"), false).is_none());
    }
}

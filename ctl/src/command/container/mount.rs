//! Parses the `-v`, `--mount` and `--tmpfs` flags.

use std::path::{Path, PathBuf};

use shoal_docker::mount as syntax;
use shoal_proto::spec::volume::{self, Kind};
use shoal_proto::v1::{Mount, MountType};

use crate::cli::bool_flag;

/// Parses a `-v` value, whose host path may be relative.
pub(super) fn volume(text: &str) -> Result<Mount, String> {
    let mount = syntax::volume(text).map_err(|error| error.to_string())?;
    let source = match mount.r#type() {
        MountType::Bind => absolute(&mount.source)?,
        _ => checked_volume_name(&mount.source)?,
    };
    Ok(Mount { source, ..mount })
}

fn absolute(path: &str) -> Result<String, String> {
    let path: PathBuf = match path.strip_prefix("~/") {
        Some(rest) => match std::env::var_os("HOME") {
            Some(home) => Path::new(&home).join(rest),
            None => return Err("cannot expand ~: HOME is not set".to_owned()),
        },
        None => path.into(),
    };
    let path =
        std::path::absolute(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(path.display().to_string())
}

fn checked_volume_name(text: &str) -> Result<String, String> {
    syntax::check_volume_name(text).map_err(|error| error.to_string())?;
    Ok(text.to_owned())
}

/// Parses a `--mount` value such as `type=bind,source=/host,target=/in,readonly`.
pub(in crate::command) fn mount(text: &str) -> Result<Mount, String> {
    let mut mount = from_fields(&fields(text))?;
    if mount.r#type() == MountType::Volume {
        mount.source = checked_volume_name(&mount.source)?;
    }
    Ok(mount)
}

/// Splits comma-separated fields. As in Docker, a quoted field may contain commas:
/// `type=volume,dst=/x,"volume-opt=o=addr=10.0.0.1,ro"`.
pub(in crate::command) fn fields(text: &str) -> Vec<String> {
    let mut fields = vec![String::new()];
    let mut is_quoted = false;
    for c in text.chars() {
        match (c, fields.last_mut()) {
            ('"', _) => is_quoted = !is_quoted,
            (',', _) if !is_quoted => fields.push(String::new()),
            (c, Some(field)) => field.push(c),
            (_, None) => {}
        }
    }
    fields
}

/// Parses `--mount` fields, allowing template placeholders in a volume name.
pub(in crate::command) fn from_fields(fields: &[String]) -> Result<Mount, String> {
    let mut mount = Mount::default();
    let mut kind = MountType::Volume;
    for part in fields {
        match part.split_once('=').unwrap_or((part, "")) {
            ("type", value) => kind = parse_type(value)?,
            _ => set_option(&mut mount, part)?,
        }
    }
    check_type(fields, kind)?;
    mount.set_type(kind);

    if let Some(volume) = &mount.volume {
        let source = volume::source(&volume.options).map_err(|error| error.to_string())?;
        if mount.source.is_empty() && source.kind != Kind::Dir {
            return Err("a volume with options needs a name: source=".to_owned());
        }
    }
    if !mount.target.starts_with('/') {
        return Err("a mount needs target=, an absolute path in the container".to_owned());
    }
    resolve_source(mount, kind)
}

fn parse_type(text: &str) -> Result<MountType, String> {
    match text {
        "bind" => Ok(MountType::Bind),
        "volume" => Ok(MountType::Volume),
        "tmpfs" => Ok(MountType::Tmpfs),
        "image" => Ok(MountType::Image),
        other => Err(format!("mount type {other:?} is unknown")),
    }
}

/// Applies a field of `--mount` other than `type`.
fn set_option(mount: &mut Mount, part: &str) -> Result<(), String> {
    let (key, value) = part.split_once('=').unwrap_or((part, ""));
    let flag = || match part.contains('=') {
        true => bool_flag::parse_bool(value).map_err(|error| format!("{key}: {error}")),
        false => Ok(true),
    };

    match key {
        "source" | "src" => mount.source = value.to_owned(),
        "target" | "dst" | "destination" => mount.target = value.to_owned(),
        "readonly" | "ro" => mount.read_only = flag()?,
        // This option is for macOS file sharing. Docker also ignores it on Linux.
        "consistency" => {}
        "bind-propagation" => mount.propagation = value.to_owned(),
        "bind-nonrecursive" => {
            mount.recursive = if flag()? { "disabled".to_owned() } else { String::new() };
        }
        "bind-recursive" => match value {
            "enabled" | "readonly" => mount.recursive.clear(),
            "disabled" | "writable" => value.clone_into(&mut mount.recursive),
            _ => {
                return Err("bind-recursive must be enabled, disabled, writable or readonly".into());
            }
        },
        "volume-nocopy" => mount.no_copy = flag()?,
        "volume-subpath" | "image-subpath" => value.clone_into(&mut mount.subpath),
        "volume-driver" if value == "local" => {}
        "volume-opt" | "volume-label" => {
            let (name, value) = value.split_once('=').unwrap_or((value, ""));
            let volume = mount.volume.get_or_insert_default();
            let into = match key {
                "volume-opt" => &mut volume.options,
                _ => &mut volume.labels,
            };
            into.insert(name.to_owned(), value.to_owned());
            volume.labels_only = volume.options.is_empty();
        }
        "tmpfs-size" => mount.tmpfs_size_bytes = super::limits::bytes(value)?,
        "tmpfs-mode" => {
            mount.tmpfs_mode = u32::from_str_radix(value, 8).map_err(|_| {
                format!("invalid tmpfs-mode {value:?}: expected an octal mode such as 1777")
            })?;
        }
        other => return Err(format!("mount option {other:?} is unknown")),
    }
    Ok(())
}

/// Checks and normalizes the source according to the mount's type.
fn resolve_source(mut mount: Mount, kind: MountType) -> Result<Mount, String> {
    match kind {
        // Unlike `-v`, `--mount` never creates the source directory.
        MountType::Bind if mount.source.is_empty() => {
            Err("a bind mount requires source=".to_owned())
        }
        MountType::Bind => {
            mount.source = absolute(&mount.source)?;
            Ok(mount)
        }
        // A name with template placeholders cannot be checked before it is expanded.
        MountType::Volume if mount.source.contains("{{") => Ok(mount),
        MountType::Volume => {
            mount.source = checked_volume_name(&mount.source)?;
            Ok(mount)
        }
        MountType::Tmpfs if !mount.source.is_empty() => {
            Err("a tmpfs mount cannot have a source".to_owned())
        }
        MountType::Tmpfs => Ok(mount),
        MountType::Image if mount.source.is_empty() => {
            Err("an image mount requires source=".to_owned())
        }
        // Always read-only, as in Docker, because other containers use the same files.
        MountType::Image => Ok(Mount { read_only: true, ..mount }),
    }
}

/// Rejects options whose prefix belongs to a different mount type, as Docker does.
fn check_type(fields: &[String], kind: MountType) -> Result<(), String> {
    const TYPES: [(&str, MountType); 4] = [
        ("bind-", MountType::Bind),
        ("volume-", MountType::Volume),
        ("tmpfs-", MountType::Tmpfs),
        ("image-", MountType::Image),
    ];
    for field in fields {
        let prefix_type = TYPES.iter().find(|(prefix, _)| field.starts_with(prefix));
        if let Some((prefix, _)) = prefix_type.filter(|(_, required)| *required != kind) {
            let name = prefix.trim_end_matches('-');
            return Err(format!("{field:?} is only valid for mounts of type {name}"));
        }
    }
    Ok(())
}

/// Parses a `--tmpfs` value: `TARGET[:OPTIONS]`.
pub(super) fn tmpfs(text: &str) -> Result<Mount, String> {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    syntax::tmpfs(target, options).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_volumes_from_binds() {
        let bind = volume("/host:/in:ro").unwrap();
        assert_eq!((bind.r#type(), bind.read_only), (MountType::Bind, true));
        let named = volume("data:/in").unwrap();
        assert_eq!((named.r#type(), named.source.as_str()), (MountType::Volume, "data"));
        let anonymous = volume("/in").unwrap();
        assert_eq!((anonymous.source.as_str(), anonymous.target.as_str()), ("", "/in"));
        assert!(volume("./here:/in").unwrap().source.starts_with('/'));
        assert!(volume("/host:/in:z,cached,ro").unwrap().read_only);
        for wrong in ["", "data:in", "a:/b:/c:/d", "x y:/in", "/a:/b:magic", "/a:/b:ro,rw"] {
            assert!(volume(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn parses_long_syntax() {
        let mounted = mount("type=tmpfs,dst=/run,tmpfs-size=1m,tmpfs-mode=1770").unwrap();
        assert_eq!((mounted.tmpfs_size_bytes, mounted.tmpfs_mode), (1 << 20, 0o1770));
        let bound = mount("type=bind,src=/etc,target=/in,readonly").unwrap();
        assert!(bound.read_only && !bound.create_host_path);
        let flat = "type=bind,src=/etc,dst=/in,ro=F,bind-nonrecursive,consistency=cached";
        let flat = mount(flat).unwrap();
        assert_eq!((flat.read_only, &*flat.recursive), (false, "disabled"));
        let image = mount("type=image,src=site:1,dst=/site,image-subpath=www").unwrap();
        assert_eq!((&*image.source, &*image.subpath, image.read_only), ("site:1", "www", true));
        let shared =
            "src=a,dst=/b,volume-opt=type=nfs,volume-opt=device=:/a,\"volume-opt=o=addr=h,ro\"";
        let shared = mount(shared).unwrap();
        assert_eq!(shared.volume.as_ref().unwrap().options["o"], "addr=h,ro");
        assert!(!shared.is_node_local(), "an NFS volume is available on every node");
        for wrong in ["dst=/b,volume-opt=type=tmpfs", "src=a,dst=/b,volume-opt=type=nfs"] {
            assert!(mount(wrong).is_err(), "{wrong}");
        }
        for wrong in [
            "type=magic,dst=/x",
            "src=/x",
            "type=bind,dst=/x",
            "type=image,dst=/x",
            "dst=/x,what=1",
            "dst=/x,ro=perhaps",
            "dst=/x,tmpfs-size=1m",
            "type=bind,src=/etc,dst=/x,volume-nocopy",
            "type=tmpfs,dst=/x,bind-propagation=rslave",
        ] {
            assert!(mount(wrong).is_err(), "{wrong}");
        }
    }
}

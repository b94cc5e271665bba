//! Maps Docker's `mount.Mount`, for containers and services.

use std::collections::BTreeMap;

use serde::Deserialize;
use shoal_proto::spec::tmpfs;
use shoal_proto::v1::{self, MountType};

use super::{list, optional, unless_empty};
use crate::request::{RequestError, Result};
use crate::{Value, object};

/// The advice in errors about volume drivers and cluster volumes.
pub const CSI_ALTERNATIVE: &str = "use a local volume, whose options can mount network storage";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Mount {
    r#type: String,
    source: String,
    target: String,
    read_only: bool,
    bind_options: Option<BindOptions>,
    volume_options: Option<VolumeOptions>,
    tmpfs_options: Option<TmpfsOptions>,
    image_options: Option<ImageOptions>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct BindOptions {
    propagation: String,
    non_recursive: bool,
    create_mountpoint: bool,
    read_only_non_recursive: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct VolumeOptions {
    no_copy: bool,
    labels: BTreeMap<String, String>,
    subpath: String,
    driver_config: Driver,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Driver {
    name: String,
    options: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct TmpfsOptions {
    size_bytes: i64,
    mode: u32,
    options: Vec<Vec<String>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ImageOptions {
    subpath: String,
}

impl Mount {
    pub(super) fn into_proto(mut self) -> Result<v1::Mount> {
        let kind = &self.r#type;
        let invalid = |reason: &str| {
            RequestError::invalid(format!("invalid mount config for type {kind:?}: {reason}"))
        };
        let mut mount = v1::Mount {
            source: self.source,
            target: self.target,
            read_only: self.read_only,
            ..v1::Mount::default()
        };

        match kind.as_str() {
            "" | "bind" | "image" if mount.source.is_empty() => {
                return Err(invalid("Source is required"));
            }
            "tmpfs" if !mount.source.is_empty() => return Err(invalid("Source must be empty")),
            "" | "bind" => self.bind_options.take().unwrap_or_default().apply(&mut mount),
            "volume" => self.volume_options.take().unwrap_or_default().apply(&mut mount)?,
            "tmpfs" => self.tmpfs_options.take().unwrap_or_default().apply(&mut mount)?,
            "image" => {
                mount.set_type(MountType::Image);
                mount.subpath = self.image_options.take().unwrap_or_default().subpath;
                mount.read_only = true;
            }
            "cluster" => {
                return Err(RequestError::unsupported("CSI volumes", "use a mount of type volume"));
            }
            _ => return Err(invalid("mount type unknown")),
        }

        // The options of the mount's own type were taken above.
        let has_other_options = self.bind_options.is_some()
            || self.volume_options.is_some()
            || self.tmpfs_options.is_some()
            || self.image_options.is_some();
        if has_other_options { Err(invalid("it has options of another type")) } else { Ok(mount) }
    }
}

impl BindOptions {
    fn apply(self, mount: &mut v1::Mount) {
        mount.set_type(MountType::Bind);
        mount.propagation = self.propagation;
        mount.create_host_path = self.create_mountpoint;
        mount.recursive = match (self.non_recursive, self.read_only_non_recursive) {
            (true, _) => "disabled".to_owned(),
            (false, true) => "writable".to_owned(),
            (false, false) => String::new(),
        };
    }
}

impl VolumeOptions {
    fn apply(self, mount: &mut v1::Mount) -> Result<()> {
        let Self { no_copy, labels, subpath, driver_config: Driver { name, options } } = self;
        check_driver(&name)?;
        if mount.source.is_empty() && !options.is_empty() {
            return Err(RequestError::unsupported(
                "anonymous volumes with driver options",
                "name the volume",
            ));
        }

        mount.no_copy = no_copy;
        mount.subpath = subpath;
        if !labels.is_empty() || !options.is_empty() {
            mount.volume =
                Some(v1::VolumeOptions { labels_only: options.is_empty(), options, labels });
        }
        Ok(())
    }
}

impl TmpfsOptions {
    fn apply(self, mount: &mut v1::Mount) -> Result<()> {
        mount.set_type(MountType::Tmpfs);
        mount.tmpfs_size_bytes = self.size_bytes;
        mount.tmpfs_mode = self.mode;
        let mut options = self.options.iter();
        options
            .try_for_each(|option| tmpfs::set(mount, &option.join("=")))
            .map_err(RequestError::invalid)
    }
}

/// Refuses all volume drivers but `local`.
///
/// # Errors
/// Reports any other driver as unsupported.
pub fn check_driver(driver: &str) -> Result<()> {
    match driver {
        "" | "local" => Ok(()),
        _ => Err(RequestError::unsupported(
            &format!("the volume driver {driver:?}"),
            CSI_ALTERNATIVE,
        )),
    }
}

/// Converts a mount to Docker's `mount.Mount`.
pub(super) fn show(mount: &v1::Mount) -> Value {
    let (kind, key, options) = match mount.r#type() {
        MountType::Volume => ("volume", "VolumeOptions", volume_options(mount)),
        MountType::Bind => ("bind", "BindOptions", bind_options(mount)),
        MountType::Tmpfs => ("tmpfs", "TmpfsOptions", tmpfs_options(mount)),
        MountType::Image => ("image", "ImageOptions", object! { "Subpath": &mount.subpath }),
    };
    Value::Struct(vec![
        ("Type", kind.into()),
        ("Source", (&mount.source).into()),
        ("Target", (&mount.target).into()),
        ("ReadOnly", mount.read_only.into()),
        (key, unless_empty(options)),
    ])
}

fn volume_options(mount: &v1::Mount) -> Value {
    let volume = mount.volume.clone().unwrap_or_default();
    object! {
        "NoCopy": optional(mount.no_copy),
        "Labels": optional(volume.labels),
        "Subpath": optional(&mount.subpath),
        "DriverConfig": unless_empty(object! { "Options": volume.options }),
    }
}

fn bind_options(mount: &v1::Mount) -> Value {
    object! {
        "Propagation": optional(&mount.propagation),
        "NonRecursive": optional(mount.recursive == "disabled"),
        "CreateMountpoint": optional(mount.create_host_path),
        "ReadOnlyNonRecursive": optional(mount.recursive == "writable"),
    }
}

fn tmpfs_options(mount: &v1::Mount) -> Value {
    object! {
        "SizeBytes": optional(mount.tmpfs_size_bytes),
        "Mode": optional(mount.tmpfs_mode),
        "Options": list(mount.tmpfs_options.iter().map(|option| list(option.splitn(2, '=')))),
    }
}

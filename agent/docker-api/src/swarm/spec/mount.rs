//! Converts the mounts of a service.

use serde::Deserialize;
use shoal_proto::spec::tmpfs;
use shoal_proto::v1::{self, MountType, VolumeReplicas};

use super::Driver;
use crate::error::{ApiError, Result};
use crate::swarm::{Labels, choice};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Mount {
    r#type: String,
    source: String,
    target: String,
    read_only: bool,
    bind_options: BindOptions,
    volume_options: VolumeOptions,
    tmpfs_options: TmpfsOptions,
    image_options: VolumeOptions,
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
    labels: Labels,
    subpath: String,
    driver_config: Driver,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct TmpfsOptions {
    size_bytes: i64,
    mode: u32,
    options: Vec<Vec<String>>,
}

pub(super) fn convert(given: Mount) -> Result<v1::Mount> {
    let Mount { source, target, read_only, .. } = given;
    let mut mount = v1::Mount { source, target, read_only, ..Default::default() };
    match &*given.r#type {
        "bind" | "" => {
            let options = given.bind_options;
            mount.set_type(MountType::Bind);
            mount.propagation = options.propagation;
            mount.create_host_path = options.create_mountpoint;
            mount.recursive = match (options.non_recursive, options.read_only_non_recursive) {
                (true, _) => "disabled".to_owned(),
                (false, true) => "writable".to_owned(),
                (false, false) => String::new(),
            };
        }
        "volume" => {
            let VolumeOptions { no_copy, labels, subpath, driver_config } = given.volume_options;
            if !matches!(&*driver_config.name, "" | "local") {
                return Err(ApiError::unsupported("volume plugins", "use the local driver"));
            }
            let options = driver_config.options;
            (mount.no_copy, mount.subpath) = (no_copy, subpath);
            mount.volume =
                Some(v1::VolumeOptions { labels_only: options.is_empty(), options, labels })
                    .filter(|volume| !volume.labels_only || !volume.labels.is_empty());
        }
        "tmpfs" => {
            let TmpfsOptions { size_bytes, mode, options } = given.tmpfs_options;
            mount.set_type(MountType::Tmpfs);
            (mount.tmpfs_size_bytes, mount.tmpfs_mode) = (size_bytes, mode);
            for option in options {
                tmpfs::set(&mut mount, &option.join("=")).map_err(ApiError::bad_request)?;
            }
        }
        "image" => {
            mount.set_type(MountType::Image);
            mount.subpath = given.image_options.subpath;
        }
        other => {
            let feature = format!("mounts of type {other:?}");
            return Err(ApiError::unsupported(&feature, "use a volume or a bind mount"));
        }
    }
    with_data_policy(mount)
}

/// Applies the compose extensions for volumes. They are labels here, because Docker's CLI does not
/// send extensions.
fn with_data_policy(mut mount: v1::Mount) -> Result<v1::Mount> {
    let Some(volume) = &mount.volume else { return Ok(mount) };
    let flag = [("false", false), ("true", true)];
    let replicas = [("shared", VolumeReplicas::Shared), ("separate", VolumeReplicas::Separate)];
    for (name, value) in volume.labels.iter().filter(|(_, value)| !value.is_empty()) {
        match name.as_str() {
            "x-shoal-replicas" => mount.replicas = choice(name, value, &replicas)?.into(),
            "x-shoal-disposable" => mount.disposable = choice(name, value, &flag)?,
            "x-shoal-shared" => mount.shared_storage = choice(name, value, &flag)?,
            _ => {}
        }
    }
    Ok(mount)
}

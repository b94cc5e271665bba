//! Resolves the host devices passed to a container. Each path is resolved only once, because a
//! container may be able to modify it (TOCTOU).

use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use rustix::fs::{FileType, Stat, fstat, major, minor};
use shoal_files::symlink_safe_path::TracedPath;
use shoal_files::{SafeDir, Walk, kind};
use shoal_proto::spec::settings::mounts::device_target;
use shoal_proto::v1::{self, ContainerSpec};
use shoal_runtime::spec::Device;

use super::cdi::DeviceNode;
use super::mount_sources::MountSources;

/// Returns the requested devices, the CDI devices, and all host devices for a privileged container.
///
/// # Errors
///
/// Returns an error if a device is missing or its path or access mode is invalid.
pub(super) fn resolve(
    spec: &ContainerSpec,
    cdi_devices: &[DeviceNode],
    sources: &MountSources<'_>,
) -> anyhow::Result<Vec<Device>> {
    let cdi_devices = cdi_devices.iter().map(|node| v1::Device {
        host_path: if node.host_path.is_empty() { &node.path } else { &node.host_path }.clone(),
        container_path: node.path.clone(),
        access: node.permissions.clone(),
    });
    let all_of_host =
        spec.privileged.then(|| v1::Device { host_path: "/dev".into(), ..Default::default() });
    let mut devices = Vec::new();
    for wanted in spec.devices.iter().cloned().chain(cdi_devices).chain(all_of_host) {
        let source = sources.check_path(Path::new(&wanted.host_path));
        let source = source.map_err(|message| anyhow!("device: {message}"))?;
        devices.extend(expand(&wanted, &source)?);
    }
    Ok(devices)
}

/// Returns the major and minor numbers of the device at `path`.
pub(super) fn number(path: &Path) -> anyhow::Result<(i64, i64)> {
    let found = rustix::fs::stat(path).map_err(std::io::Error::from);
    let found = found.map_err(|error| anyhow!("device {}: {error}", path.display()))?;
    let device = device(&found, PathBuf::new(), "");
    Ok(device.ok_or_else(|| anyhow!("{} is not a device", path.display()))?.number)
}

/// Resolves a device node, or all devices in a directory such as /dev/snd.
fn expand(wanted: &v1::Device, source: &TracedPath) -> anyhow::Result<Vec<Device>> {
    let path = &wanted.host_path;
    let failed = |error: std::io::Error| anyhow!("device {path}: {error}");
    let opened = source.open().map_err(failed)?;
    let found = fstat(&opened).map_err(|error| failed(error.into()))?;
    let (target, access) = device_target(wanted)?;
    let target = PathBuf::from(target);
    if kind(&found) != FileType::Directory {
        let device = device(&found, target, access);
        return Ok(vec![device.ok_or_else(|| anyhow!("{path} is not a device"))?]);
    }
    let all = list_devices(&opened, Path::new(path)).map_err(failed)?.into_iter();
    let devices: Vec<Device> =
        all.filter_map(|(below, found)| device(&found, target.join(below), access)).collect();
    match devices.is_empty() {
        true => Err(anyhow!("{path} has no devices")),
        false => Ok(devices),
    }
}

/// Creates a device from a host file's metadata. Returns `None` if the file is not a device node.
fn device(found: &Stat, path: PathBuf, access: &str) -> Option<Device> {
    is_device(found).then(|| Device {
        path,
        block: kind(found) == FileType::BlockDevice,
        number: (major(found.st_rdev).into(), minor(found.st_rdev).into()),
        mode: found.st_mode & 0o777,
        owner: (found.st_uid, found.st_gid),
        access: access.to_owned(),
    })
}

fn is_device(found: &Stat) -> bool {
    matches!(kind(found), FileType::BlockDevice | FileType::CharacterDevice)
}

/// Lists the devices under the directory opened from `path`, without following symlinks. Skips
/// terminals and the mounts in /dev, which each container has itself.
fn list_devices(dir: &OwnedFd, path: &Path) -> std::io::Result<Vec<(PathBuf, Stat)>> {
    let per_container = ["pts", "shm", "fd", "mqueue"].map(|name| Path::new("/dev").join(name));
    let dir = SafeDir::from_path(Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd())))?;
    let mut walk = Walk::new(&dir);
    let mut devices = Vec::new();
    while let Some(entry) = walk.next().transpose() {
        // Skip unreadable directories.
        let Ok(entry) = entry else { continue };
        if per_container.contains(&path.join(&entry.path)) {
            walk.skip_dir();
        } else if is_device(&entry.stat) && entry.name != "console" {
            devices.push((entry.path, entry.stat));
        }
    }
    Ok(devices)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lookup(host_path: &str, container_path: &str) -> anyhow::Result<Vec<Device>> {
        let source = TracedPath::trace(Path::new(host_path)).unwrap();
        let (host_path, container_path) = (host_path.to_owned(), container_path.to_owned());
        expand(&v1::Device { host_path, container_path, access: "r".to_owned() }, &source)
    }

    #[test]
    fn directory_expands_to_all_its_devices() {
        let all = lookup("/dev", "/other").unwrap();
        let null = all.iter().find(|device| device.path == Path::new("/other/null")).unwrap();
        assert_eq!((null.number, null.access.as_str()), ((1, 3), "r"));
        assert_eq!(lookup("/dev/null", "").unwrap()[0].path, Path::new("/dev/null"));
        for (host_path, container_path) in [("/proc/self/ns", ""), ("/dev", "x"), ("/nowhere", "")]
        {
            assert!(lookup(host_path, container_path).is_err(), "{host_path}");
        }
    }
}

//! Rules for the mounts, injected files and devices of a container.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use super::SettingError;
use crate::spec::tmpfs;
use crate::v1::{ContainerSpec, Device, Mount, MountType, PayloadKind, PayloadReference};

/// Maximum length of a path in bytes: `PATH_MAX` without the terminator.
const MAX_PATH: usize = 4095;
/// All permissions for a device: read, write and mknod.
const FULL_ACCESS: &str = "rwm";
const NOT_ABSOLUTE: &str = "is not an absolute path";
const IS_ROOT: &str = "must not be the root directory";

/// Removes `.` and `..` lexically, without resolving symlinks.
#[must_use]
pub fn clean(path: &Path) -> PathBuf {
    let mut cleaned = PathBuf::from("/");
    for part in path.components() {
        match part {
            Component::Normal(name) => cleaned.push(name),
            Component::ParentDir => drop(cleaned.pop()),
            Component::Prefix(_) | Component::RootDir | Component::CurDir => {}
        }
    }
    cleaned
}

/// Removes `.` and `..` from a mount target.
///
/// # Errors
///
/// Returns an error if the target is relative, too long or the root directory.
pub fn normalize_target(text: &str) -> Result<PathBuf, SettingError> {
    let refuse = |rule| Err(SettingError::path("mount target", text, rule));
    if !text.starts_with('/') || text.contains('\0') {
        return refuse(NOT_ABSOLUTE);
    }
    match clean(Path::new(text)) {
        target if target == Path::new("/") => refuse(IS_ROOT),
        target if target.as_os_str().len() > MAX_PATH => refuse("is too long"),
        target => Ok(target),
    }
}

/// Returns the spec's mounts by their normalized targets.
///
/// # Errors
///
/// Returns an error if a target is invalid or duplicated.
pub fn by_target(spec: &ContainerSpec) -> Result<BTreeMap<PathBuf, Mount>, SettingError> {
    let mut mounts = BTreeMap::new();
    for mount in &spec.mounts {
        let target = normalize_target(&mount.target)?;
        if mounts.contains_key(&target) {
            return Err(SettingError::DuplicateMount(target.display().to_string()));
        }
        mounts.insert(target, mount.clone());
    }
    Ok(mounts)
}

/// Validates the options of a bind or tmpfs mount.
///
/// # Errors
///
/// Returns an error if an option is unknown or has an invalid value.
pub fn check_options(mount: &Mount) -> Result<(), SettingError> {
    match mount.r#type() {
        MountType::Bind => check_bind_options(mount),
        MountType::Tmpfs => {
            for option in &mount.tmpfs_options {
                tmpfs::set(&mut Mount::default(), option)?;
            }
            Ok(())
        }
        MountType::Volume | MountType::Image => Ok(()),
    }
}

fn check_bind_options(mount: &Mount) -> Result<(), SettingError> {
    let Mount { propagation, recursive, .. } = mount;
    let kind = propagation.strip_prefix('r').unwrap_or(propagation);
    if !propagation.is_empty() && !["private", "shared", "slave"].contains(&kind) {
        let expected = "private, rprivate, shared, rshared, slave or rslave";
        return Err(SettingError::invalid("mount propagation", propagation, expected));
    }
    if !["", "disabled", "writable"].contains(&recursive.as_str()) {
        return Err(SettingError::invalid("bind recursion", recursive, "disabled or writable"));
    }
    Ok(())
}

pub(super) fn check(spec: &ContainerSpec) -> Result<(), SettingError> {
    by_target(spec)?.values().try_for_each(check_options)
}

/// Returns the container path of a secret, a config or project files.
#[must_use]
pub fn payload_target(used: &PayloadReference) -> PathBuf {
    resolve_target(used.kind(), if used.target.is_empty() { &used.name } else { &used.target })
}

/// Resolves a relative target against /run/secrets for secrets, and against `/` otherwise.
#[must_use]
pub fn resolve_target(kind: PayloadKind, target: &str) -> PathBuf {
    let dir = match kind {
        PayloadKind::Secret => Path::new("/run/secrets"),
        _ => Path::new("/"),
    };
    // An absolute target replaces the base directory.
    clean(&dir.join(target))
}

pub(super) fn payload_targets(spec: &ContainerSpec) -> Result<(), SettingError> {
    let mut files = spec.payloads.iter().filter(|used| used.env.is_empty() && !used.merge);
    match files.find(|used| payload_target(used) == Path::new("/")) {
        Some(used) => Err(SettingError::path("secret or config target", &used.target, IS_ROOT)),
        None => Ok(()),
    }
}

/// Returns the container path and the permissions of a device.
///
/// # Errors
///
/// Returns an error if the path is relative or a permission is unknown.
pub fn device_target(device: &Device) -> Result<(&str, &str), SettingError> {
    let Device { host_path, container_path, access } = device;
    let target = if container_path.is_empty() { host_path } else { container_path };
    if !target.starts_with('/') {
        return Err(SettingError::path("device path", target, NOT_ABSOLUTE));
    }

    let access = if access.is_empty() { FULL_ACCESS } else { access };
    if !is_device_access(access) {
        return Err(SettingError::invalid("device access", access, "a combination of r, w and m"));
    }
    Ok((target, access))
}

fn is_device_access(text: &str) -> bool {
    text.chars().all(|right| FULL_ACCESS.contains(right))
}

pub(super) fn devices(spec: &ContainerSpec) -> Result<(), SettingError> {
    for device in &spec.devices {
        device_target(device)?;
    }

    // A privileged container may use all devices, so its rules are not read.
    let invalid = spec.device_cgroup_rules.iter().find(|rule| !is_device_rule(rule));
    let Some(rule) = invalid.filter(|_| !spec.privileged) else { return Ok(()) };
    let expected = "a type (a, b or c), MAJOR:MINOR (numbers or *) and permissions from rwm, as \
                    in \"c 1:3 rwm\"";
    Err(SettingError::invalid("device rule", rule, expected))
}

fn is_device_rule(text: &str) -> bool {
    let fields: Vec<&str> = text.split_whitespace().collect();
    let ["a" | "b" | "c", numbers, access] = fields[..] else { return false };
    let is_number = |text: &str| text == "*" || text.parse::<u32>().is_ok();
    numbers.split_once(':').is_some_and(|(major, minor)| is_number(major) && is_number(minor))
        && is_device_access(access)
}

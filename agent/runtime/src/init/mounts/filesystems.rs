//! Mounts new filesystems, such as tmpfs, procfs and the cgroup hierarchies.

use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sys::stat::{Mode, fstat};
use oci_spec::runtime::Mount;
use shoal_files::MountEntry;

use super::targets::{check_target, open_existing, open_mount_point};
use super::{NONE, is_dir};
use crate::init::file_labels;
use crate::init::mount_options::Options;
use crate::init::nested_mounts::MountTracker;
use crate::init_config::Plan;
use crate::rootfs::root_dir::Root;
use crate::sys::attach_mount;

/// Mounts a new filesystem. It is first mounted at the trusted host directory `scratch`, so that
/// the opened descriptor is certain to be that mount.
pub(super) fn mount_new(
    root: &Root,
    tracker: &mut MountTracker,
    entry: &Mount,
    plan: &Plan,
    scratch: &Path,
) -> io::Result<()> {
    let kind = entry.typ().as_deref().unwrap_or_default();
    let options = Options::from_mount(entry);
    let mut data = options.data;
    if kind == "tmpfs" && !data.iter().any(|option| option.starts_with("mode=")) {
        // As in runc, a tmpfs inherits the mode of the directory it covers.
        match open_existing(root, entry.destination()) {
            Ok(hidden) => data.push(format!("mode={:o}", fstat(&hidden)?.st_mode & 0o7777)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }

    let is_file = false;
    let (target, resolved) = open_mount_point(root, tracker, entry.destination(), is_file)?;
    check_target(entry.destination(), &target, kind == "proc")?;
    if !is_dir(&target)? {
        return Err(Errno::ENOTDIR.into());
    }

    if matches!(kind, "tmpfs" | "devpts") {
        data.extend(file_labels::mount_option(plan).strip_prefix(',').map(str::to_owned));
    }
    let data = (!data.is_empty()).then(|| data.join(","));
    let source = entry.source().as_deref().unwrap_or(Path::new(kind));
    match kind {
        "cgroup" => mount_cgroups(scratch, plan, options.flags)?,
        _ => mount(Some(source), scratch, Some(kind), options.flags, data.as_deref())?,
    }

    let tree = Root::at(scratch)?.as_fd().try_clone_to_owned()?;
    file_labels::relabel(entry, &tree)?;
    attach_mount(tree.as_fd(), target.as_fd())?;
    let has_submounts = kind == "cgroup";
    tracker.add_new_fs(entry.destination(), resolved, tree, has_submounts);
    Ok(())
}

/// Mounts the cgroup hierarchies for the container, usually read-only.
fn mount_cgroups(at: &Path, plan: &Plan, flags: MsFlags) -> io::Result<()> {
    // In the host cgroup namespace, mounting changes global options such as `nsdelegate`, so reuse
    // the current options (cgroups(7)).
    let host_mount =
        if plan.cgroup_namespace { None } else { MountEntry::find_by_fs_type("cgroup2")? };
    let v2_options = host_mount.map(|mount| unified_options(&mount.options)).unwrap_or_default();
    if plan.cgroup_v1.is_empty() {
        return Ok(mount(Some("cgroup"), at, Some("cgroup2"), flags, Some(&*v2_options))?);
    }

    // With cgroup v1, a tmpfs holds one mount per hierarchy. It stays writable until they exist.
    let mode = Some("mode=755,size=64k");
    let writable = flags - MsFlags::MS_RDONLY;
    mount(Some("tmpfs"), at, Some("tmpfs"), writable, mode)?;
    for (name, options) in &plan.cgroup_v1 {
        let at = at.join(name);
        nix::unistd::mkdir(&at, Mode::from_bits_truncate(0o755))?;
        // The entry without controllers is the v2 hierarchy of a hybrid host.
        let (kind, data) =
            if options.is_empty() { ("cgroup2", &v2_options) } else { ("cgroup", options) };
        mount(Some("cgroup"), &at, Some(kind), flags, Some(data.as_str()))?;
    }

    let remount = flags | MsFlags::MS_REMOUNT | MsFlags::MS_BIND;
    Ok(mount(NONE, at, NONE, remount, NONE)?)
}

/// Removes generic mount options, leaving the cgroup2-specific options.
fn unified_options(options: &str) -> String {
    let is_generic = |option: &&str| {
        ["ro", "rw", "nosuid", "nodev", "noexec", "nosymfollow", "seclabel"].contains(option)
            || option.ends_with("time")
    };
    options.split(',').filter(|option| !is_generic(option)).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preserves_host_cgroup2_options() {
        let options = "rw,seclabel,nsdelegate,memory_recursiveprot";
        assert_eq!(unified_options(options), "nsdelegate,memory_recursiveprot");
        assert_eq!(unified_options(""), "");
    }
}

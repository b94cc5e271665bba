//! Sets up a container's rootfs and mounts.
//!
//! All mounting happens before pivot_root and before any container process runs. Each mount point
//! is opened beneath the new [`Root`] and mounted by descriptor. Symlinks are never followed under
//! /proc, /sys and /dev, so that masks apply at the paths the container uses.
//!
//! Rootfs directories can still be moved concurrently, along with their mounts, by a container that
//! holds a descriptor from an earlier run. Each mount is therefore kept open, and paths inside it
//! are opened relative to it ([`MountTracker`]).

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{Mode, SFlag, fstat, makedev, mkdirat, mknodat, umask};
use nix::unistd::symlinkat;
use oci_spec::runtime::{LinuxDevice, LinuxDeviceType, Mount};
use rustix::fs::{OFlags, ResolveFlags};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use shoal_files::MountEntry;
use shoal_files::SafeDir;
use shoal_files::symlink_safe_path::open_no_symlinks;

use super::mount_options::{MS_NOSYMFOLLOW, Options};
use super::nested_mounts::{
    MountPoint, MountTracker, image_symlink_error, inside_procfs_error, is_kernel_path,
};
use super::{
    file_labels, hooks, idmap, image_mount, private_device, propagation, shared_memory,
    shared_procfs,
};
use crate::error::{Context, SetupError};
use crate::init_config::{IdRange, Plan, Rootfs};
use crate::launch::namespace_fds::SharedNamespaces;
use crate::rootfs::root_dir::{Root, is_procfs};
use crate::spec::{OPTIONAL, PRIVATE_DEVICE, has_option, is_shared_memory};
use crate::sys::{attach_mount, clone_mount, clone_opened, map_owners, restrict_mount};

/// The target of the /etc/mtab symlink.
pub(crate) const MTAB_TARGET: &str = "/proc/mounts";
const NONE: Option<&str> = None;
const NO_MODE: Mode = Mode::empty();
/// The files in /proc that may be mounted over, as lxcfs does. Any other mount there could
/// intercept writes meant for the kernel (CVE-2019-16884).
const REPLACEABLE: [&str; 8] = [
    "/proc/cpuinfo",
    "/proc/diskstats",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/slabinfo",
    "/proc/stat",
    "/proc/swaps",
    "/proc/uptime",
];

/// Mounts the rootfs and all mounts under `dir`. Returns the new root and its mount tracker.
pub(super) fn set_up(
    dir: &Path,
    plan: &Plan,
    userns: Option<BorrowedFd<'_>>,
    joined: SharedNamespaces,
) -> Result<(Root, MountTracker), SetupError> {
    // Clone the sources before making mounts private, because `rslave` and `rshared` need host
    // propagation.
    let entries = || plan.spec.mounts().iter().flatten();
    let trees = entries()
        .map(|entry| clone_tree(entry, &joined).map_err(|error| mount_error(entry, error)));
    let mut trees: Vec<Option<OwnedFd>> = trees.collect::<Result<_, _>>()?;
    drop(joined);
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)
        .context("make mounts private")?;

    let root_dir = dir.join("rootfs");
    let label = file_labels::mount_option(plan);
    let mut mounts: Vec<Mount> = entries().cloned().collect();
    prepare_sources(dir, plan, userns, &root_dir, &label, &mut mounts, &mut trees)?;

    let root =
        mount_root(&root_dir, &plan.rootfs, &dir.join("layers"), plan.ids.zip(userns), &label)?;
    create_marker_files(&root).context("create /.dockerenv and /etc/mtab")?;

    let mut tracker = MountTracker::new(&mounts);
    for (entry, tree) in mounts.iter().zip(trees) {
        let mounted = match tree {
            Some(tree) => attach(&root, &mut tracker, entry, &tree, userns),
            None => mount_new(&root, &mut tracker, entry, plan, dir),
        };
        mounted.map_err(|error| mount_error(entry, error))?;
    }
    if tracker.has_shared {
        check_deferred_mounts(&root, &tracker, plan)?;
    }

    create_devices(&root, &tracker, plan)?;
    hooks::run(dir, &plan.spec)?;
    Ok((root, tracker))
}

fn mount_error(entry: &Mount, error: io::Error) -> SetupError {
    let target = entry.destination().display();
    let operation = match entry.source() {
        Some(source) => format!("mount {} at {target}", source.display()),
        None => format!("mount {target}"),
    };
    SetupError::during(operation, error)
}

/// Clones the existing mount that `entry` refers to. Returns `None` if it needs a new filesystem.
fn clone_tree(entry: &Mount, joined: &SharedNamespaces) -> io::Result<Option<OwnedFd>> {
    let options = Options::from_mount(entry);
    let clone_bind_source = || {
        if let (Some(source), Some(wanted)) = (entry.source(), options.propagation) {
            propagation::check(source, wanted)?;
        }
        clone_source(entry)
    };

    let is_procfs = entry.typ().as_deref() == Some("proc");
    // A container that joins another's IPC or PID namespace also gets its /dev/shm or /proc.
    let tree = match (&joined.shared_memory, &joined.processes, &joined.pids) {
        (Some(mounts), ..) if is_shared_memory(entry) => Some(shared_memory::clone_shm(mounts)),
        (_, Some(mounts), Some(pids)) if is_procfs => {
            Some(shared_procfs::clone_procfs(mounts, pids))
        }
        _ => options.is_bind(entry).then(clone_bind_source),
    };
    tree.transpose()
}

/// Substitutes private devices, relabels sources and mounts images. `trees` holds the source of
/// each mount, and `root_dir` is the future root.
fn prepare_sources(
    dir: &Path,
    plan: &Plan,
    userns: Option<BorrowedFd<'_>>,
    root_dir: &Path,
    label: &str,
    mounts: &mut [Mount],
    trees: &mut [Option<OwnedFd>],
) -> Result<(), SetupError> {
    for ((number, entry), tree) in mounts.iter_mut().enumerate().zip(trees) {
        if let Some(tree) = tree.as_mut().filter(|_| has_option(entry, PRIVATE_DEVICE)) {
            private_device::substitute(entry, tree, root_dir, plan.ids, label)
                .map_err(|error| mount_error(entry, error))?;
        }

        if let Some(tree) = tree.as_ref() {
            file_labels::relabel(entry, tree).with_context(|| {
                format!("relabel {} for SELinux", entry.destination().display())
            })?;
        }

        if image_mount::is_image_mount(entry) {
            let mapped = dir.join(format!("image-{number}"));
            let image = image_mount::tree(entry, root_dir, &mapped, userns, label);
            *tree = Some(image.map_err(|error| mount_error(entry, error))?);
        }
    }
    Ok(())
}

/// Creates the default devices and those in the spec.
fn create_devices(root: &Root, tracker: &MountTracker, plan: &Plan) -> Result<(), SetupError> {
    create_default_devices(root, tracker).context("populate /dev")?;
    let linux = plan.spec.linux().as_ref();
    for device in linux.and_then(|linux| linux.devices().as_ref()).into_iter().flatten() {
        create_device(root, tracker, device, plan.ids)
            .with_context(|| format!("create device {}", device.path().display()))?;
    }
    Ok(())
}

/// Checks that masked paths, read-only paths and the console are not on a shared mount. A symlink
/// in the image may have put one there.
fn check_deferred_mounts(
    root: &Root,
    tracker: &MountTracker,
    plan: &Plan,
) -> Result<(), SetupError> {
    let linux = plan.spec.linux().iter();
    let paths = linux.flat_map(|linux| linux.masked_paths().iter().chain(linux.readonly_paths()));
    let console = plan.terminal.then_some("/dev/console");
    for path in paths.flatten().map(String::as_str).chain(console) {
        // Check the nearest existing ancestor, because the path may be created later.
        let checked = tracker.within(root, Path::new(path)).and_then(|(outer, rest)| {
            let mut nearest = rest
                .ancestors()
                .flat_map(|ancestor| outer.open_no_symlinks(ancestor, OFlags::PATH));
            nearest
                .next()
                .map_or(Ok(()), |resolved| propagation::check_not_shared(resolved.as_fd()))
        });
        checked.with_context(|| format!("mount at {path}"))?;
    }
    Ok(())
}

/// Mounts a container's rootfs. With a user namespace, the layers are first ID-mapped under
/// `mapped`, and this process then creates files as the container's root user. `extra_options` is
/// appended to the mount options.
pub(crate) fn mount_root(
    at: &Path,
    rootfs: &Rootfs,
    mapped: &Path,
    users: Option<(IdRange, BorrowedFd<'_>)>,
    extra_options: &str,
) -> Result<Root, SetupError> {
    clear_volatile_marker(rootfs);
    match users {
        Some((ids, userns)) => {
            let mapped = idmap::map_layers(rootfs, mapped, userns)?;
            idmap::set_fs_ids(ids)?;
            mount_overlay(at, &mapped, extra_options)?;
        }
        None => mount_overlay(at, rootfs, extra_options)?,
    }
    let root = Root::at(at).with_context(|| format!("open {}", at.display()))?;
    Ok(root.with_users(users.map(|(ids, _)| ids)))
}

/// Removes the marker with which a volatile mount prevents the next mount. It guards against using
/// the layer after a host crash, but volatile layers are discarded then.
pub(crate) fn clear_volatile_marker(rootfs: &Rootfs) {
    let Rootfs::Overlay { work, .. } = rootfs;
    // If a marker remains, the mount reports the error.
    let _ = shoal_files::remove_tree(&work.join("work/incompat"));
}

pub(crate) fn mount_overlay(root: &Path, rootfs: &Rootfs, extra: &str) -> Result<(), SetupError> {
    let Rootfs::Overlay { lower, upper, work, is_volatile } = rootfs;
    // Override the kernel defaults so that the upper directory holds all changes, as diff and
    // commit require. With `index=on`, a local user holding a stopped container's mount could
    // prevent its restart.
    let mut writable = format!("{extra},redirect_dir=off,metacopy=off,index=off");
    writable += &format!(",upperdir={},workdir={}", upper.display(), work.display());
    if *is_volatile {
        writable += ",volatile";
    }
    mount_layers(root, lower, &writable)
}

/// Mounts an overlay of `lower`, topmost first. It is read-only unless `extra` adds an upper
/// directory. Options are limited to one page, so layer paths are relative to their common parent.
pub(crate) fn mount_layers(root: &Path, lower: &[PathBuf], extra: &str) -> Result<(), SetupError> {
    let common = common_dir(lower);
    let names = lower.iter().map(|layer| layer.strip_prefix(&common).unwrap_or(layer));
    let names: Vec<String> = names.map(|name| name.display().to_string()).collect();
    let options = format!("lowerdir={}{extra}", names.join(":"));
    let page_size = 4096;
    if options.len() >= page_size {
        return Err(SetupError::TooManyLayers(lower.len()));
    }
    std::env::set_current_dir(&common).with_context(|| format!("enter {}", common.display()))?;
    mount(Some("overlay"), root, Some("overlay"), MsFlags::empty(), Some(options.as_str()))
        .with_context(|| format!("mount the overlay of {} layers", lower.len()))?;
    std::env::set_current_dir("/").with_context(|| format!("leave {}", common.display()))
}

pub(super) fn common_dir(paths: &[PathBuf]) -> PathBuf {
    let first = paths.first().and_then(|path| path.parent()).unwrap_or(Path::new("/"));
    let shared = |dir: &&Path| paths.iter().all(|path| path.starts_with(dir));
    first.ancestors().find(shared).unwrap_or(Path::new("/")).to_owned()
}

/// Returns a /proc path for `fd` that can be passed to `mount`.
pub(super) fn by_fd(fd: &impl AsRawFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", fd.as_raw_fd()))
}

/// Returns a detached clone of a bind mount's source.
fn clone_source(entry: &Mount) -> io::Result<OwnedFd> {
    let source = entry.source().as_deref().ok_or(io::ErrorKind::InvalidInput)?;
    let options = Options::from_mount(entry);
    let is_recursive = options.flags.contains(MsFlags::MS_REC);
    let opened = match &options.subpath {
        None if options.no_symlinks => open_no_symlinks(source)?,
        None => return clone_mount(source, is_recursive),
        Some(subpath) => open_subpath(source, subpath, &options)?,
    };
    clone_opened(opened.as_fd(), is_recursive)
}

/// Opens the subpath `subpath` beneath `source`. Another container could have placed a symlink to
/// the host in it.
pub(super) fn open_subpath(
    source: &Path,
    subpath: &Path,
    options: &Options,
) -> io::Result<OwnedFd> {
    let resolve = ResolveFlags::BENEATH | options.refused_links;
    let opened = match options.no_symlinks {
        true => shoal_files::resolve(open_no_symlinks(source)?, subpath, OFlags::PATH, resolve),
        false => SafeDir::from_path(source)?.resolve(subpath, OFlags::PATH, resolve),
    };

    opened.map_err(|error| match error.raw_os_error() {
        Some(libc::ELOOP) if options.refused_links == ResolveFlags::NO_SYMLINKS => {
            io::Error::other(format!("subpath {} now contains a symlink", subpath.display()))
        }
        Some(libc::EXDEV | libc::ELOOP) => {
            io::Error::other(format!("subpath {} leads out of the mount source", subpath.display()))
        }
        Some(libc::ENOENT | libc::ENOTDIR) => io::Error::other(format!(
            "subpath {} does not exist in the mount source",
            subpath.display()
        )),
        _ => error,
    })
}

pub(super) fn is_dir(opened: &OwnedFd) -> io::Result<bool> {
    Ok(fstat(opened)?.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFDIR.bits())
}

/// Attaches a mount to a stopped container's rootfs. A tmpfs holds only mount points for later
/// mounts, and is returned so that the caller can make it read-only afterwards.
pub(crate) fn bind(
    root: &Root,
    tracker: &mut MountTracker,
    entry: &Mount,
    userns: Option<BorrowedFd<'_>>,
) -> io::Result<Option<OwnedFd>> {
    if entry.typ().as_deref() != Some("tmpfs") {
        return attach(root, tracker, entry, &clone_source(entry)?, userns).map(|()| None);
    }
    let is_file = false;
    let (target, resolved) = open_mount_point(root, tracker, entry.destination(), is_file)?;
    let context = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let tree = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    attach_mount(tree.as_fd(), target.as_fd())?;
    let has_submounts = false;
    tracker.add_new_fs(entry.destination(), resolved, tree.try_clone()?, has_submounts);
    Ok(Some(tree))
}

/// Attaches the detached mount `tree` at its target, and applies its propagation and restrictions.
fn attach(
    root: &Root,
    tracker: &mut MountTracker,
    entry: &Mount,
    tree: &OwnedFd,
    userns: Option<BorrowedFd<'_>>,
) -> io::Result<()> {
    let options = Options::from_mount(entry);
    let is_directory = is_dir(tree)?;
    let (target, resolved) =
        match open_mount_point(root, tracker, entry.destination(), !is_directory) {
            Err(_) if has_option(entry, OPTIONAL) => return Ok(()),
            opened => opened?,
        };
    check_target(entry.destination(), &target, is_procfs(tree.as_fd())?)?;

    if let Some(userns) = userns.filter(|_| options.map_owners) {
        map_owners(tree.as_fd(), userns)?;
    }
    attach_mount(tree.as_fd(), target.as_fd())?;
    if is_directory {
        // ID-mapped mounts are volumes, which have no host submounts.
        let has_mounts = options.flags.contains(MsFlags::MS_REC) && !options.map_owners;
        tracker.add(entry.destination(), resolved, tree, has_mounts)?;
    }

    let propagation = options.propagation.unwrap_or(MsFlags::MS_PRIVATE | MsFlags::MS_REC);
    mount(NONE, &by_fd(tree), NONE, propagation, NONE)?;
    // Without MS_REC, submounts keep their propagation from the host.
    let is_isolated =
        propagation.contains(MsFlags::MS_REC) && !propagation.contains(MsFlags::MS_SHARED);
    tracker.has_shared |= !is_isolated;

    if options.flags.contains(MS_NOSYMFOLLOW) {
        forbid_symlinks(tree)?;
    }
    let restrictions = options.flags - MsFlags::MS_BIND - MsFlags::MS_REC;
    if !restrictions.is_empty() {
        let is_recursive = options.flags.contains(MsFlags::MS_REC) && !options.top_only;
        restrict_mount(tree.as_fd(), restrictions, is_recursive)?;
    }
    Ok(())
}

/// Sets `nosymfollow` on an attached mount. mount_setattr(2) supports it only since Linux 5.14.
fn forbid_symlinks(tree: &OwnedFd) -> io::Result<()> {
    // A remount clears the restrictions that it does not repeat. statvfs(3) uses the same bits.
    let current = MsFlags::from_bits_retain(rustix::fs::fstatvfs(tree)?.f_flag.bits() as _);
    let restrictions =
        MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MS_NOSYMFOLLOW | (current & restrictions);
    Ok(mount(NONE, &by_fd(tree), NONE, flags, NONE)?)
}

/// Mounts a new filesystem. It is first mounted at the trusted host directory `scratch`, so that
/// the opened descriptor is certain to be that mount.
fn mount_new(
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

/// Allows only procfs at /proc, and only the [`REPLACEABLE`] files as mount points inside it.
fn check_target(path: &Path, target: &OwnedFd, brings_procfs: bool) -> io::Result<()> {
    if path == Path::new("/proc") {
        return match brings_procfs {
            true => Ok(()),
            false => Err(io::Error::other("only a procfs can be mounted there")),
        };
    }
    let replaceable = REPLACEABLE.iter().any(|file| path == Path::new(file));
    match is_procfs(target.as_fd())? && !replaceable {
        true => Err(inside_procfs_error()),
        false => Ok(()),
    }
}

/// Opens an existing mount target.
fn open_existing(root: &Root, path: &Path) -> io::Result<OwnedFd> {
    match is_kernel_path(path) {
        true => {
            root.open_no_symlinks(path, OFlags::PATH).map_err(|error| match error.raw_os_error() {
                Some(libc::ELOOP) => image_symlink_error(),
                _ => error,
            })
        }
        false => root.open(path, OFlags::PATH),
    }
}

/// Resolves and opens a mount point. Returns its descriptor and its symlink-free path. A missing
/// mount point is created, as a file if `is_file` is set.
fn open_mount_point(
    root: &Root,
    tracker: &mut MountTracker,
    path: &Path,
    is_file: bool,
) -> io::Result<(OwnedFd, PathBuf)> {
    let open = |tracker: &MountTracker, resolved: &MountPoint| match resolved.is_link {
        true => {
            let (outer, rest) = tracker.within(root, &resolved.path)?;
            outer.open_no_symlinks(&rest, OFlags::PATH | OFlags::NOFOLLOW)
        }
        false => open_target(root, tracker, &resolved.path, is_file),
    };
    let (target, resolved) = tracker.claim_mount_point(root, path, is_file, open)?;
    if tracker.has_shared {
        propagation::check_not_shared(target.as_fd())?;
    }
    Ok((target, resolved))
}

/// Opens a resolved mount point, creating it and its parents if necessary.
fn open_target(
    root: &Root,
    tracker: &MountTracker,
    resolved: &Path,
    is_file: bool,
) -> io::Result<OwnedFd> {
    let (root, path) = tracker.within_for_create(root, resolved)?;
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
        return root.open_no_symlinks(&path, OFlags::PATH);
    };

    let explain_symlink = |error: io::Error| match error.raw_os_error() {
        Some(libc::ELOOP) => image_symlink_error(),
        _ => error,
    };
    let dir = root.create_dir_all(dir).map_err(explain_symlink)?;

    let no_symlinks = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    let parent = SafeDir::from(dir.try_clone()?);
    let open =
        || parent.resolve(Path::new(name), OFlags::PATH, no_symlinks).map_err(explain_symlink);
    match open() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        other => return other,
    }

    let create = || match is_file {
        true => {
            let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
            openat(&dir, name, flags, Mode::from_bits_truncate(0o644)).map(drop)
        }
        false => mkdirat(&dir, name, Mode::from_bits_truncate(0o755)),
    };
    match root.create_in(&dir, create)? {
        Ok(()) | Err(Errno::EEXIST) => open(),
        Err(error) => Err(root.creation_error(error)),
    }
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

/// Creates /.dockerenv and /etc/mtab in the rootfs, as Docker does, unless the image already has
/// them.
fn create_marker_files(root: &Root) -> io::Result<()> {
    let ignore_exists = |created: nix::Result<()>| match created {
        Ok(()) | Err(Errno::EEXIST) => Ok(()),
        Err(error) => Err(io::Error::from(error)),
    };
    let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
    let mode = Mode::from_bits_truncate(0o755);
    ignore_exists(openat(root.as_fd(), ".dockerenv", flags, mode).map(drop))?;
    let dir = root.create_dir_all(Path::new("/etc"))?;
    ignore_exists(symlinkat(MTAB_TARGET, &dir, "mtab"))
}

/// Creates the default devices and symlinks (runtime-spec, config-linux.md, "Default Devices").
/// /dev is a private tmpfs unless the spec mounts something else there.
fn create_default_devices(root: &Root, tracker: &MountTracker) -> io::Result<()> {
    let (root, rest) = tracker.within(root, Path::new("/dev"))?;
    let dev = root.open_no_symlinks(&rest, OFlags::PATH | OFlags::DIRECTORY)?;
    for (name, major, minor) in [
        ("null", 1, 3),
        ("zero", 1, 5),
        ("full", 1, 7),
        ("random", 1, 8),
        ("urandom", 1, 9),
        ("tty", 5, 0),
    ] {
        let mode = Mode::from_bits_truncate(0o666);
        root.create_in(&dev, || {
            create_node(&dev, name, SFlag::S_IFCHR, mode, makedev(major, minor))
        })??;
    }

    for (name, target) in [
        ("fd", "/proc/self/fd"),
        ("stdin", "/proc/self/fd/0"),
        ("stdout", "/proc/self/fd/1"),
        ("stderr", "/proc/self/fd/2"),
        ("ptmx", "pts/ptmx"),
    ] {
        match root.create_in(&dev, || symlinkat(target, &dev, name))? {
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Creates the node for a host device. An existing file, such as /dev/null, is kept.
fn create_device(
    root: &Root,
    tracker: &MountTracker,
    device: &LinuxDevice,
    ids: Option<IdRange>,
) -> io::Result<()> {
    let path = device.path();
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::Error::from(io::ErrorKind::InvalidInput));
    };
    let (outer, dir) = tracker.within_for_create(root, &tracker.resolve(root, dir)?)?;
    let dir = outer.create_dir_all(&dir)?;

    let kind = match device.typ() {
        LinuxDeviceType::B => SFlag::S_IFBLK,
        _ => SFlag::S_IFCHR,
    };
    let mode = Mode::from_bits_truncate(device.file_mode().unwrap_or(0o600) & 0o777);
    let number = makedev(device.major() as u64, device.minor() as u64);
    let is_new = root.create_in(&dir, || create_node(&dir, name, kind, mode, number))??;
    if !is_new {
        return Ok(());
    }

    // Verify the node before changing its owner, because the directory may be a shared volume.
    let created =
        openat(&dir, name, OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, NO_MODE)?;
    let stat = fstat(&created)?;
    if stat.st_mode & SFlag::S_IFMT.bits() != kind.bits() || stat.st_rdev != number {
        return Err(io::Error::other("the device node was replaced by another container"));
    }

    let owner = (device.uid().unwrap_or(0), device.gid().unwrap_or(0));
    let (uid, gid) = ids.map_or(owner, |ids| ids.to_host(owner));
    let empty_path = nix::fcntl::AtFlags::AT_EMPTY_PATH;
    Ok(nix::unistd::fchownat(&created, "", Some(uid.into()), Some(gid.into()), empty_path)?)
}

/// Creates a device node with exactly `mode`. Returns false if the name exists. A later chmod by
/// name would be unsafe, because the directory may be a shared volume where an attacker can swap in
/// a symlink.
fn create_node(
    dir: &OwnedFd,
    name: impl AsRef<OsStr>,
    kind: SFlag,
    mode: Mode,
    number: u64,
) -> io::Result<bool> {
    let saved_umask = umask(NO_MODE);
    let created = mknodat(dir, name.as_ref(), kind, mode, number);
    umask(saved_umask);
    match created {
        Ok(()) => Ok(true),
        Err(Errno::EEXIST) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Pivots into the new root. `pivot_root(".", ".")` stacks the old root on top, from where it is
/// detached, so no temporary directory is needed (pivot_root(2), "Notes").
pub(super) fn switch_root(root: &Root) -> Result<(), SetupError> {
    let switch = || {
        nix::unistd::fchdir(root)?;
        nix::unistd::pivot_root(".", ".")?;
        umount2(".", MntFlags::MNT_DETACH)?;
        nix::unistd::chdir("/")
    };
    switch().context("pivot_root")
}

/// Bind-mounts the terminal at /dev/console by descriptor, because its path could have been
/// replaced (CVE-2025-52565).
pub(super) fn mount_console(
    root: &Root,
    tracker: &MountTracker,
    terminal: &OwnedFd,
) -> io::Result<()> {
    let target = open_target(root, tracker, Path::new("/dev/console"), true)?;
    attach_mount(clone_opened(terminal.as_fd(), false)?.as_fd(), target.as_fd())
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

//! A container's view of the file system: its root, and the mounts of its spec.
//!
//! All is done before the root is switched, with no process of the container's about, and on
//! descriptors: each place is opened below the new root ([`Root`]) and mounted over as what it is.
//! Below /proc, /sys and /dev no link is followed at all, so that what is hidden there is hidden
//! where the container looks for it.
//!
//! The root's own folders may be moved meanwhile, with what is mounted on them: another container can have kept the
//! mount of an earlier run, by a descriptor that it was sent. So every mount is held, and what is in it is opened from
//! there ([`Nesting`]), never from the root.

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
use shoal_files::Folder;
use shoal_files::MountEntry;
use shoal_files::traced_path::open_plain;

use super::mount_options::Options;
use super::nested_mounts::{Nesting, Place, inside_procfs, is_kernels, linked_by_the_image};
use super::{hooks, idmap, image_mount, propagation, shared_memory, shared_procfs};
use crate::init_config::{IdRange, Plan, Rootfs};
use crate::launch::namespace_fds::Joined;
use crate::rootfs::root_dir::{Root, is_procfs};
use crate::spec::is_shared_memory;
use crate::sys::{attach_mount, clone_mount, clone_opened, map_owners, restrict_mount};

/// Where /etc/mtab leads.
pub(crate) const MOUNTS: &str = "/proc/mounts";
const NONE: Option<&str> = None;
const NO_MODE: Mode = Mode::empty();
/// Files of /proc that others may be shown at the place of: what tells of the host's size (lxcfs).
/// Whatever else is mounted in there would take writes that are for the kernel (CVE-2019-16884).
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

/// Mounts everything below the container's folder; returns the root that it is to have, and its mounts.
pub(super) fn set_up(
    dir: &Path,
    plan: &Plan,
    user: Option<BorrowedFd<'_>>,
    joined: Joined,
) -> Result<(Root, Nesting), String> {
    let say = |entry: &Mount, error: io::Error| {
        let target = entry.destination().display();
        match entry.source() {
            Some(source) => format!("mount {} at {target}: {error}", source.display()),
            None => format!("mount {target}: {error}"),
        }
    };
    let entries = || plan.spec.mounts().iter().flatten();
    // Copied while they still hear of the host's mounts, which `rslave` and `rshared` ask for.
    let trees = entries().map(|entry| {
        let options = Options::of(entry);
        let copy = || {
            if let (Some(source), Some(wanted)) = (entry.source(), options.propagation) {
                propagation::check(source, wanted)?;
            }
            clone_source(entry)
        };
        let is_procfs = entry.typ().as_deref() == Some("proc");
        let tree = match (&joined.shared_memory, &joined.processes, &joined.pids) {
            (Some(mounts), ..) if is_shared_memory(entry) => Some(shared_memory::of(mounts)),
            (_, Some(mounts), Some(pids)) if is_procfs => Some(shared_procfs::of(mounts, pids)),
            _ => options.is_bind(entry).then(copy),
        };
        tree.transpose().map_err(|error| say(entry, error))
    });
    let mut trees: Vec<Option<OwnedFd>> = trees.collect::<Result<_, _>>()?;
    drop(joined);
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)
        .map_err(|error| format!("make mounts private: {error}"))?;
    let at = dir.join("rootfs");
    for ((number, entry), tree) in entries().enumerate().zip(&mut trees) {
        if image_mount::is_one(entry) {
            let mapped = dir.join(format!("image-{number}"));
            let image = image_mount::tree(entry, &at, &mapped, user);
            *tree = Some(image.map_err(|error| say(entry, error))?);
        }
    }
    let root = mount_root(&at, &plan.rootfs, &dir.join("layers"), plan.ids.zip(user))?;
    make_marks(&root).map_err(|error| format!("make /.dockerenv and /etc/mtab: {error}"))?;
    let mut nesting = Nesting::of(entries().map(|entry| entry.destination().clone()));
    for (entry, tree) in entries().zip(trees) {
        let mounted = match tree {
            Some(tree) => attach(&root, &mut nesting, entry, &tree, user),
            None => mount_new(&root, &mut nesting, entry, plan, dir),
        };
        mounted.map_err(|error| say(entry, error))?;
    }
    if nesting.has_shared {
        check_later_places(&root, &nesting, plan)?;
    }
    make_devices(&root, &nesting).map_err(|error| format!("make /dev: {error}"))?;
    let linux = plan.spec.linux().as_ref();
    for device in linux.and_then(|linux| linux.devices().as_ref()).into_iter().flatten() {
        make_device(&root, &nesting, device, plan.ids)
            .map_err(|error| format!("make device {}: {error}", device.path().display()))?;
    }
    hooks::run(dir, &plan.spec)?;
    Ok((root, nesting))
}

/// What is hidden or write-protected, and the console, is mounted later; an image's link may have put a shared mount there.
fn check_later_places(root: &Root, nesting: &Nesting, plan: &Plan) -> Result<(), String> {
    let linux = plan.spec.linux().iter();
    let paths = linux.flat_map(|linux| linux.masked_paths().iter().chain(linux.readonly_paths()));
    let console = plan.terminal.then_some("/dev/console");
    for path in paths.flatten().map(String::as_str).chain(console) {
        // It may be made meanwhile.
        let checked = nesting.within(root, Path::new(path)).and_then(|(outer, rest)| {
            let mut nearest = rest.ancestors().flat_map(|way| outer.open_plain(way, OFlags::PATH));
            nearest.next().map_or(Ok(()), |place| propagation::check_place(place.as_fd()))
        });
        checked.map_err(|error| format!("mount at {path}: {error}"))?;
    }
    Ok(())
}

/// Mounts a container's layers. For one with `users` of its own they are first shown with mapped owners below `mapped`,
/// and all that this process makes from then on is the container's root's.
pub(crate) fn mount_root(
    at: &Path,
    rootfs: &Rootfs,
    mapped: &Path,
    users: Option<(IdRange, BorrowedFd<'_>)>,
) -> Result<Root, String> {
    match users {
        Some((ids, user)) => {
            let mapped = idmap::map_layers(rootfs, mapped, user)?;
            idmap::make_as(ids)?;
            mount_overlay(at, &mapped)?;
        }
        None => mount_overlay(at, rootfs)?,
    }
    let root = Root::at(at).map_err(|error| format!("open {}: {error}", at.display()))?;
    Ok(root.with_users(users.map(|(ids, _)| ids)))
}

pub(crate) fn mount_overlay(root: &Path, rootfs: &Rootfs) -> Result<(), String> {
    let Rootfs::Overlay { lower, upper, work, is_volatile } = rootfs;
    // Whatever the kernel's defaults are: all that has changed is in the upper folder, so that it can be
    // told, copied and made a layer of. With an index, any login that keeps an ended container's mounts would keep it from starting.
    let mut writable = ",redirect_dir=off,metacopy=off,index=off".to_owned();
    writable += &format!(",upperdir={},workdir={}", upper.display(), work.display());
    if *is_volatile {
        writable += ",volatile";
    }
    mount_layers(root, lower, &writable)
}

/// Layers, the topmost first, read-only unless further options say where changes go. Overlay options are one page at
/// most, so layers are named from their common folder.
pub(crate) fn mount_layers(root: &Path, lower: &[PathBuf], further: &str) -> Result<(), String> {
    let common = common_folder(lower);
    let names = lower.iter().map(|layer| layer.strip_prefix(&common).unwrap_or(layer));
    let names: Vec<String> = names.map(|name| name.display().to_string()).collect();
    let options = format!("lowerdir={}{further}", names.join(":"));
    let page = 4096;
    if options.len() >= page {
        return Err(format!("the image has too many layers ({}) to mount", lower.len()));
    }
    std::env::set_current_dir(&common)
        .map_err(|error| format!("enter {}: {error}", common.display()))?;
    mount(Some("overlay"), root, Some("overlay"), MsFlags::empty(), Some(options.as_str()))
        .map_err(|error| format!("mount the overlay of {} layers: {error}", lower.len()))?;
    std::env::set_current_dir("/").map_err(|error| format!("leave {}: {error}", common.display()))
}

pub(super) fn common_folder(paths: &[PathBuf]) -> PathBuf {
    let first = paths.first().and_then(|path| path.parent()).unwrap_or(Path::new("/"));
    let shared = |folder: &&Path| paths.iter().all(|path| path.starts_with(folder));
    first.ancestors().find(shared).unwrap_or(Path::new("/")).to_owned()
}

/// A target by descriptor, as a path that `mount` takes.
pub(super) fn by_fd(fd: &impl AsRawFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", fd.as_raw_fd()))
}

/// A copy of what is to be seen in the container.
fn clone_source(entry: &Mount) -> io::Result<OwnedFd> {
    let source = entry.source().as_deref().ok_or(io::ErrorKind::InvalidInput)?;
    let options = Options::of(entry);
    let is_recursive = options.flags.contains(MsFlags::MS_REC);
    let opened = match &options.part {
        None if options.is_plain => open_plain(source)?,
        None => return clone_mount(source, is_recursive),
        Some(part) => open_part(source, part, &options)?,
    };
    clone_opened(opened.as_fd(), is_recursive)
}

/// Others may have what it is a part of, and put a link to the host there.
pub(super) fn open_part(source: &Path, part: &Path, options: &Options) -> io::Result<OwnedFd> {
    let resolve = ResolveFlags::BENEATH | options.refused_links;
    let opened = match options.is_plain {
        true => shoal_files::resolve(open_plain(source)?, part, OFlags::PATH, resolve),
        false => Folder::at(source)?.resolve(part, OFlags::PATH, resolve),
    };
    opened.map_err(|error| match error.raw_os_error() {
        Some(libc::ELOOP) if options.refused_links == ResolveFlags::NO_SYMLINKS => {
            io::Error::other(format!("a link has come on the way to {}", part.display()))
        }
        Some(libc::EXDEV | libc::ELOOP) => {
            io::Error::other(format!("{} leads out of it", part.display()))
        }
        Some(libc::ENOENT | libc::ENOTDIR) => {
            io::Error::other(format!("there is no {} in it", part.display()))
        }
        _ => error,
    })
}

pub(super) fn is_folder(opened: &OwnedFd) -> io::Result<bool> {
    Ok(fstat(opened)?.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFDIR.bits())
}

/// Shows a file or folder of the host's below the root of a container that does not run. A tmpfs has nothing then but the
/// places of further mounts: it is returned, to be made read-only after those.
pub(crate) fn bind(
    root: &Root,
    nesting: &mut Nesting,
    entry: &Mount,
    user: Option<BorrowedFd<'_>>,
) -> io::Result<Option<OwnedFd>> {
    if entry.typ().as_deref() != Some("tmpfs") {
        return attach(root, nesting, entry, &clone_source(entry)?, user).map(|()| None);
    }
    let (target, place) = place(root, nesting, entry.destination(), false)?;
    let context = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let tree = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    attach_mount(tree.as_fd(), target.as_fd())?;
    nesting.add_own(entry.destination(), place, tree.try_clone()?, false);
    Ok(Some(tree))
}

fn attach(
    root: &Root,
    nesting: &mut Nesting,
    entry: &Mount,
    tree: &OwnedFd,
    user: Option<BorrowedFd<'_>>,
) -> io::Result<()> {
    let options = Options::of(entry);
    let is_folder = is_folder(tree)?;
    let (target, place) = place(root, nesting, entry.destination(), !is_folder)?;
    check_target(entry.destination(), &target, is_procfs(tree.as_fd())?)?;
    if let Some(user) = user.filter(|_| options.map_owners) {
        map_owners(tree.as_fd(), user)?;
    }
    attach_mount(tree.as_fd(), target.as_fd())?;
    if is_folder {
        // What may be mapped is a volume, and no folder of the host's.
        let has_mounts = options.flags.contains(MsFlags::MS_REC) && !options.map_owners;
        nesting.add(entry.destination(), place, tree, has_mounts)?;
    }
    let propagation = options.propagation.unwrap_or(MsFlags::MS_PRIVATE | MsFlags::MS_REC);
    mount(NONE, &by_fd(tree), NONE, propagation, NONE)?;
    // Without MS_REC those below it stay as they are on the host.
    let is_apart =
        propagation.contains(MsFlags::MS_REC) && !propagation.contains(MsFlags::MS_SHARED);
    nesting.has_shared |= !is_apart;
    let restrictions = options.flags - MsFlags::MS_BIND - MsFlags::MS_REC;
    if !restrictions.is_empty() {
        let is_recursive = options.flags.contains(MsFlags::MS_REC) && !options.top_alone;
        restrict_mount(tree.as_fd(), restrictions, is_recursive)?;
    }
    Ok(())
}

/// Mounts a file system of the container's own: first at `aside`, a folder of the host's, where it is certain that what is
/// opened is that mount.
fn mount_new(
    root: &Root,
    nesting: &mut Nesting,
    entry: &Mount,
    plan: &Plan,
    aside: &Path,
) -> io::Result<()> {
    let kind = entry.typ().as_deref().unwrap_or_default();
    let options = Options::of(entry);
    let mut data = options.data;
    if kind == "tmpfs" && !data.iter().any(|option| option.starts_with("mode=")) {
        // As with runc: it has the rights of the folder that it hides.
        match open_existing(root, entry.destination()) {
            Ok(hidden) => data.push(format!("mode={:o}", fstat(&hidden)?.st_mode & 0o7777)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    let (target, place) = place(root, nesting, entry.destination(), false)?;
    check_target(entry.destination(), &target, kind == "proc")?;
    if !is_folder(&target)? {
        return Err(Errno::ENOTDIR.into());
    }
    let data = (!data.is_empty()).then(|| data.join(","));
    let source = entry.source().as_deref().unwrap_or(Path::new(kind));
    match kind {
        "cgroup" => mount_cgroups(aside, plan, options.flags)?,
        _ => mount(Some(source), aside, Some(kind), options.flags, data.as_deref())?,
    }
    let tree = Root::at(aside)?.as_fd().try_clone_to_owned()?;
    attach_mount(tree.as_fd(), target.as_fd())?;
    nesting.add_own(entry.destination(), place, tree, kind == "cgroup");
    Ok(())
}

/// At /proc there is the kernel's or nothing, and little in it can be replaced.
fn check_target(path: &Path, target: &OwnedFd, brings_procfs: bool) -> io::Result<()> {
    if path == Path::new("/proc") {
        return match brings_procfs {
            true => Ok(()),
            false => Err(io::Error::other("only a procfs can be mounted there")),
        };
    }
    let replaceable = REPLACEABLE.iter().any(|own| path == Path::new(own));
    match is_procfs(target.as_fd())? && !replaceable {
        true => Err(inside_procfs()),
        false => Ok(()),
    }
}

/// Opens a target that is there.
fn open_existing(root: &Root, path: &Path) -> io::Result<OwnedFd> {
    match is_kernels(path) {
        true => root.open_plain(path, OFlags::PATH).map_err(|error| match error.raw_os_error() {
            Some(libc::ELOOP) => linked_by_the_image(),
            _ => error,
        }),
        false => root.open(path, OFlags::PATH),
    }
}

/// Where a mount of the spec goes: opened, and as a path without links.
fn place(
    root: &Root,
    nesting: &mut Nesting,
    path: &Path,
    is_file: bool,
) -> io::Result<(OwnedFd, PathBuf)> {
    let open = |nesting: &Nesting, place: &Place| match place.is_link {
        true => {
            let (outer, rest) = nesting.within(root, &place.path)?;
            outer.open_plain(&rest, OFlags::PATH | OFlags::NOFOLLOW)
        }
        false => open_target(root, nesting, &place.path, is_file),
    };
    let (target, place) = nesting.take_place(root, path, is_file, open)?;
    if nesting.has_shared {
        propagation::check_place(target.as_fd())?;
    }
    Ok((target, place))
}

/// Opens a place, made with its parents when it is missing.
fn open_target(root: &Root, nesting: &Nesting, place: &Path, is_file: bool) -> io::Result<OwnedFd> {
    let (root, path) = nesting.way_to(root, place)?;
    let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
        return root.open_plain(&path, OFlags::PATH);
    };
    let linked = |error: io::Error| match error.raw_os_error() {
        Some(libc::ELOOP) => linked_by_the_image(),
        _ => error,
    };
    let folder = root.make_folder(folder).map_err(linked)?;
    let plain = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    let within = Folder::from(folder.try_clone()?);
    let open = || within.resolve(Path::new(name), OFlags::PATH, plain).map_err(linked);
    match open() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        other => return other,
    }
    let make = || match is_file {
        true => {
            let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
            openat(&folder, name, flags, Mode::from_bits_truncate(0o644)).map(drop)
        }
        false => mkdirat(&folder, name, Mode::from_bits_truncate(0o755)),
    };
    match root.make(&folder, make)? {
        Ok(()) | Err(Errno::EEXIST) => open(),
        Err(error) => Err(root.refusal(error)),
    }
}

/// Shows the container its own cgroups, mostly read-only.
fn mount_cgroups(at: &Path, plan: &Plan, flags: MsFlags) -> io::Result<()> {
    // From the host's cgroup namespace a mount sets the hierarchy's options for all, `nsdelegate` for one (cgroups(7)).
    let hosts = if plan.cgroup_namespace { None } else { MountEntry::of_kind("cgroup2")? };
    let unified = hosts.map(|mount| unified_options(&mount.options)).unwrap_or_default();
    if plan.cgroup_v1.is_empty() {
        return Ok(mount(Some("cgroup"), at, Some("cgroup2"), flags, Some(&*unified))?);
    }
    let mode = Some("mode=755,size=64k");
    let writable = flags - MsFlags::MS_RDONLY;
    mount(Some("tmpfs"), at, Some("tmpfs"), writable, mode)?;
    for (name, options) in &plan.cgroup_v1 {
        let at = at.join(name);
        nix::unistd::mkdir(&at, Mode::from_bits_truncate(0o755))?;
        let (kind, data) =
            if options.is_empty() { ("cgroup2", &unified) } else { ("cgroup", options) };
        mount(Some("cgroup"), &at, Some(kind), flags, Some(data.as_str()))?;
    }
    let remount = flags | MsFlags::MS_REMOUNT | MsFlags::MS_BIND;
    Ok(mount(NONE, at, NONE, remount, NONE)?)
}

/// Those of a mount's that the v2 hierarchy has of its own.
fn unified_options(options: &str) -> String {
    let of_any_mount = |option: &&str| {
        ["ro", "rw", "nosuid", "nodev", "noexec", "nosymfollow", "seclabel"].contains(option)
            || option.ends_with("time")
    };
    options.split(',').filter(|option| !of_any_mount(option)).collect::<Vec<_>>().join(",")
}

/// What programs know a container by, and where older ones look for mounts: as Docker has it, below all that is mounted.
/// What the image has there stays.
fn make_marks(root: &Root) -> io::Result<()> {
    let there_or = |made: nix::Result<()>| match made {
        Ok(()) | Err(Errno::EEXIST) => Ok(()),
        Err(error) => Err(io::Error::from(error)),
    };
    let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
    let mode = Mode::from_bits_truncate(0o755);
    there_or(openat(root.as_fd(), ".dockerenv", flags, mode).map(drop))?;
    let folder = root.make_folder(Path::new("/etc"))?;
    there_or(symlinkat(MOUNTS, &folder, "mtab"))
}

/// The devices and links that every container has (runtime-spec, config-linux.md, "Default
/// Devices"). /dev is a tmpfs of the container's own by now, unless somebody asked for another.
fn make_devices(root: &Root, nesting: &Nesting) -> io::Result<()> {
    let (root, rest) = nesting.within(root, Path::new("/dev"))?;
    let dev = root.open_plain(&rest, OFlags::PATH | OFlags::DIRECTORY)?;
    for (name, major, minor) in [
        ("null", 1, 3),
        ("zero", 1, 5),
        ("full", 1, 7),
        ("random", 1, 8),
        ("urandom", 1, 9),
        ("tty", 5, 0),
    ] {
        let mode = Mode::from_bits_truncate(0o666);
        root.make(&dev, || make_node(&dev, name, SFlag::S_IFCHR, mode, makedev(major, minor)))??;
    }
    for (name, target) in [
        ("fd", "/proc/self/fd"),
        ("stdin", "/proc/self/fd/0"),
        ("stdout", "/proc/self/fd/1"),
        ("stderr", "/proc/self/fd/2"),
        ("ptmx", "pts/ptmx"),
    ] {
        match root.make(&dev, || symlinkat(target, &dev, name))? {
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// A device of the host's. One that is there already, as /dev/null is, stays.
fn make_device(
    root: &Root,
    nesting: &Nesting,
    device: &LinuxDevice,
    ids: Option<IdRange>,
) -> io::Result<()> {
    let path = device.path();
    let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::Error::from(io::ErrorKind::InvalidInput));
    };
    let (outer, folder) = nesting.way_to(root, &nesting.find_place(root, folder)?)?;
    let folder = outer.make_folder(&folder)?;
    let kind = match device.typ() {
        LinuxDeviceType::B => SFlag::S_IFBLK,
        _ => SFlag::S_IFCHR,
    };
    let mode = Mode::from_bits_truncate(device.file_mode().unwrap_or(0o600) & 0o777);
    let number = makedev(device.major() as u64, device.minor() as u64);
    if !root.make(&folder, || make_node(&folder, name, kind, mode, number))?? {
        return Ok(());
    }
    let made =
        openat(&folder, name, OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, NO_MODE)?;
    let found = fstat(&made)?;
    if found.st_mode & SFlag::S_IFMT.bits() != kind.bits() || found.st_rdev != number {
        return Err(io::Error::other("another container has put something else there"));
    }
    let owner = (device.uid().unwrap_or(0), device.gid().unwrap_or(0));
    let (uid, gid) = ids.map_or(owner, |ids| ids.outside(owner));
    let itself = nix::fcntl::AtFlags::AT_EMPTY_PATH;
    Ok(nix::unistd::fchownat(&made, "", Some(uid.into()), Some(gid.into()), itself)?)
}

/// Makes a device with exactly these rights; false: there is something already. The folder may be a
/// volume of others', who put a link to the host there a moment later: nothing is done by its name after.
fn make_node(
    folder: &OwnedFd,
    name: impl AsRef<OsStr>,
    kind: SFlag,
    mode: Mode,
    number: u64,
) -> io::Result<bool> {
    let before = umask(NO_MODE);
    let made = mknodat(folder, name.as_ref(), kind, mode, number);
    umask(before);
    match made {
        Ok(()) => Ok(true),
        Err(Errno::EEXIST) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Makes the root this process's. `pivot_root(".", ".")` puts the old one over it, from where that is
/// detached (pivot_root(2), "Notes"): no folder for the old root is needed.
pub(super) fn switch_root(root: &Root) -> Result<(), String> {
    let switch = || {
        nix::unistd::fchdir(root)?;
        nix::unistd::pivot_root(".", ".")?;
        umount2(".", MntFlags::MNT_DETACH)?;
        nix::unistd::chdir("/")
    };
    switch().map_err(|error: Errno| format!("switch the root: {error}"))
}

/// Shows an open terminal at /dev/console: the file that is open, whatever its name leads to by now
/// (CVE-2025-52565).
pub(super) fn show_console(root: &Root, nesting: &Nesting, terminal: &OwnedFd) -> io::Result<()> {
    let target = open_target(root, nesting, Path::new("/dev/console"), true)?;
    attach_mount(clone_opened(terminal.as_fd(), false)?.as_fd(), target.as_fd())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_cgroups_keep_their_options() {
        let options = "rw,seclabel,nsdelegate,memory_recursiveprot";
        assert_eq!(unified_options(options), "nsdelegate,memory_recursiveprot");
        assert_eq!(unified_options(""), "");
    }
}

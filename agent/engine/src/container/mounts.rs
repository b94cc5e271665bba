//! Converts a container spec's mounts to OCI mounts and prepares its volumes.

use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
use oci_spec::image::ImageConfiguration;
use oci_spec::runtime::Mount as OciMount;
use rustix::fs::FileType;
use shoal_files::symlink_safe_path::TracedPath;
use shoal_files::{device, kind, remove_tree};
use shoal_image::Snapshot;
use shoal_proto::spec::host_path::looks_like_file;
pub(crate) use shoal_proto::spec::settings::mounts::clean;
use shoal_proto::spec::settings::mounts::{by_target, check_options, normalize_target};
use shoal_proto::spec::volume::Kind;
use shoal_proto::v1::{ContainerSpec, Mount, MountType};
use shoal_runtime::{PopulateMode, Rootfs, StoppedFiles, VolumeFiles, spec};

use super::docker_socket::SocketMounts;
use super::mount_sources::{MountSources, normalize};
use super::nested_volumes::{self, mounts_of, stat_in_image};
use super::{image_mounts, secret_config_paths};
use crate::node::Node;
use crate::span;
use crate::volume::Volumes;

/// Returns the spec's mounts plus an anonymous volume for each image VOLUME that they do not cover.
/// Targets are normalized, and parents precede nested mounts.
///
/// # Errors
///
/// Returns an error if a target is invalid or duplicated.
pub(crate) fn effective_mounts(
    spec: &ContainerSpec,
    image: &ImageConfiguration,
) -> anyhow::Result<Vec<Mount>> {
    let mut mounts = by_target(spec)?;

    let volumes = image.config().as_ref().and_then(|config| config.volumes().clone());
    for text in volumes.unwrap_or_default() {
        let target =
            normalize_target(&text).map_err(|error| anyhow!("the image's volume: {error}"))?;
        // The default mount is a volume without a source, which makes it anonymous.
        mounts.entry(target).or_default();
    }

    let mut mounts: Vec<(PathBuf, Mount)> = mounts.into_iter().collect();
    mounts.sort_by_key(|(target, _)| target.components().count());
    let with_normalized_target = |(target, mount): (PathBuf, Mount)| {
        let target = target.to_string_lossy().into_owned();
        Mount { target, ..mount }
    };
    Ok(mounts.into_iter().map(with_normalized_target).collect())
}

/// Returns whether the container may write to a volume or a host path, which outlive it.
pub(crate) fn has_writable_storage(spec: &ContainerSpec, image: &ImageConfiguration) -> bool {
    let Ok(mounts) = effective_mounts(spec, image) else { return true };
    let is_storage = |mount: &Mount| matches!(mount.r#type(), MountType::Volume | MountType::Bind);
    mounts.iter().any(|mount| is_storage(mount) && !mount.read_only)
}

/// Returns the name of a mount's volume, or `None` for other mount types.
pub(crate) fn volume(volumes: &Volumes, container: &str, mount: &Mount) -> Option<String> {
    match (mount.r#type(), mount.source.as_str()) {
        (MountType::Volume, "") => Some(volumes.anonymous_at(container, &mount.target)),
        (MountType::Volume, name) => Some(name.to_owned()),
        (MountType::Bind | MountType::Tmpfs | MountType::Image, _) => None,
    }
}

/// Converts a snapshot to the runtime's overlay rootfs.
pub(crate) fn rootfs(snapshot: Snapshot) -> Rootfs {
    let Snapshot { lower, upper, work, is_volatile } = snapshot;
    Rootfs::Overlay { lower, upper, work, is_volatile }
}

/// Creates missing volumes, mounts externally backed ones until `holder` releases them, and resumes
/// any interrupted population. For a new container, empty volumes are populated from the image,
/// even if they are mounted read-only.
pub(crate) async fn prepare_volumes(
    node: &Node,
    id: &str,
    holder: &str,
    spec: &ContainerSpec,
    image: &ImageConfiguration,
    rootfs: Rootfs,
    is_new: bool,
) -> anyhow::Result<()> {
    let all = mounts_of(&node.volumes, id, spec, image)?;
    if all.iter().all(|mount| mount.r#type() != MountType::Volume) {
        return Ok(());
    }

    let node = node.clone();
    let id = id.to_owned();
    let holder = holder.to_owned();
    let spec = spec.clone();
    let provide = move || {
        let volumes = acquire_volumes(&node, &id, &holder, &all)?;
        let sources = MountSources::resolve(&node, &id, &all, &spec)?;
        sources.record(&id)?;
        populate_volumes(&node, &id, &spec, volumes, &sources, &rootfs, is_new)
    };
    let provided = span::spawn_blocking(provide).await;
    provided.unwrap_or_else(|error| Err(anyhow!("preparing volumes failed unexpectedly: {error}")))
}

/// A volume that exists and is mounted on the host.
struct AcquiredVolume<'a> {
    mount: &'a Mount,
    name: String,
    /// The directory with the volume's data.
    files: PathBuf,
}

/// Acquires the volumes among `mounts` for `holder`, creating those that are missing.
fn acquire_volumes<'a>(
    node: &Node,
    id: &str,
    holder: &str,
    mounts: &'a [Mount],
) -> anyhow::Result<Vec<AcquiredVolume<'a>>> {
    let mut acquired = Vec::new();
    for mount in mounts {
        let Some(name) = volume(&node.volumes, id, mount) else { continue };
        let existed = node.volumes.dir(&name).exists();
        let files = node.volumes.acquire(&name, mount, holder)?;
        if !existed {
            node.events.add_volume("create", &name, &[]);
        }
        acquired.push(AcquiredVolume { mount, name, files });
    }
    Ok(acquired)
}

/// Records the container as a user of `volumes`, and populates the writable ones from its image.
fn populate_volumes(
    node: &Node,
    id: &str,
    spec: &ContainerSpec,
    volumes: Vec<AcquiredVolume<'_>>,
    sources: &MountSources<'_>,
    rootfs: &Rootfs,
    is_new: bool,
) -> anyhow::Result<()> {
    let in_userns = uses_userns(node, spec);
    // Keeps the descriptors open for as long as their /proc/self/fd paths are in use.
    let mut open_sources = Vec::new();
    let mut provided = Vec::new();
    let mut blank = Vec::new();

    for AcquiredVolume { mount, name, mut files } in volumes {
        // Populate through an open descriptor of the verified source directory.
        if let Some(source) = sources.find(mount)? {
            let opened = source.open().map_err(|error| anyhow!("volume {name}: {error}"))?;
            files = format!("/proc/self/fd/{}", opened.as_raw_fd()).into();
            open_sources.push(opened);
        }

        let source = node.volumes.source(&name)?;
        let recorded = node.volumes.add_user(&name, id, mount);
        recorded.map_err(|error| anyhow!("volume {name}: {error}"))?;
        if source.is_read_only() {
            continue;
        }

        // A subpath must already exist, so it is never populated.
        let is_exempt = mount.no_copy || !mount.subpath.is_empty();
        // Files meant for the container's root would be owned by the host's root.
        let would_get_wrong_owner = || in_userns && node.volumes.is_host_visible(&name);
        let populate = if is_exempt || would_get_wrong_owner() {
            PopulateMode::Never
        } else if is_new {
            PopulateMode::IfEmpty
        } else {
            PopulateMode::IfInterrupted
        };
        let is_populated = matches!(populate, PopulateMode::IfEmpty) && source.kind == Kind::Dir;
        if is_populated && node.volumes.is_blank(&name) {
            blank.push(name.clone());
        }
        provided.push(VolumeFiles {
            files,
            state_dir: node.volumes.content_dir(&name),
            target: PathBuf::from(&mount.target),
            populate,
            is_private: source.is_private(),
        });
    }

    node.runtime.populate_volumes(rootfs, &provided, remove_tree)?;
    for name in blank {
        node.volumes.record_image_files(&name, id);
    }
    Ok(())
}

/// Returns whether the container runs in a user namespace.
pub(super) fn uses_userns(node: &Node, spec: &ContainerSpec) -> bool {
    matches!(node.userns.range(spec), Ok(Some(_)))
}

/// Creates and populates a new container's volumes. As in Docker, this happens at creation, so a
/// volume that is emptied later stays empty.
pub(crate) async fn create_volumes(
    node: &Node,
    id: &str,
    spec: &ContainerSpec,
    image: &ImageConfiguration,
    snapshot: &Snapshot,
) -> anyhow::Result<()> {
    for mount in effective_mounts(spec, image)? {
        let is_missing = mount.r#type() == MountType::Bind && !Path::new(&mount.source).exists();
        if is_missing && node.docker_sockets.role(&mount).is_none() {
            check_target_is_no_file(snapshot, &mount)?;
        }
    }

    let holder = id;
    let is_new = true;
    prepare_volumes(node, id, holder, spec, image, rootfs(snapshot.clone()), is_new).await?;
    nested_volumes::create_dirs(node, spec, image, snapshot).await
}

/// Fails if the image has a file at the target of `mount`, whose source is missing and would be
/// created as a directory.
pub(super) fn check_target_is_no_file(snapshot: &Snapshot, mount: &Mount) -> anyhow::Result<()> {
    let Mount { source, target, .. } = mount;
    if is_file(snapshot, target) {
        bail!(
            "bind mount: {source} does not exist on this node, and {target} is a file in the image"
        );
    }
    Ok(())
}

/// Returns whether the image has a regular file at `target`.
fn is_file(snapshot: &Snapshot, target: &str) -> bool {
    stat_in_image(snapshot, target).is_some_and(|found| kind(&found) == FileType::RegularFile)
}

/// Returns the filesystem view of a stopped container: its layers, volumes and bind mounts. Image
/// mounts and the Docker socket exist only while it runs.
pub(crate) fn stopped_files(
    node: &Node,
    id: &str,
    spec: &ContainerSpec,
    image: &ImageConfiguration,
    rootfs: Rootfs,
) -> anyhow::Result<StoppedFiles> {
    let mut all = mounts_of(&node.volumes, id, spec, image)?;
    SocketMounts::extract(node, &mut all);

    let is_persistent =
        |mount: &Mount| !matches!(mount.r#type(), MountType::Tmpfs | MountType::Image);
    let kept = all.iter().filter_map(|mount| {
        if is_persistent(mount) {
            return Some(mount.clone());
        }
        // Keep hiding whatever this mount covers in a volume or bind mount.
        let hides = all.iter().any(|outer| {
            is_persistent(outer) && Path::new(&mount.target).starts_with(&outer.target)
        });
        let target = mount.target.clone();
        hides.then(|| Mount { r#type: MountType::Tmpfs.into(), target, ..Mount::default() })
    });
    let mounts: Vec<Mount> = kept.collect();

    // A symlink in the image can redirect any remaining target into one of those mounts.
    let others = all.iter().filter(|mount| mounts.iter().all(|kept| kept.target != mount.target));
    let covered = others
        .map(|mount| PathBuf::from(&mount.target))
        .chain(secret_config_paths::targets(spec))
        .collect();

    let users = super::userns::stopped_id_mapping(node, id, spec)?;
    let sources = prepare_sources(node, id, &mounts, &all, spec)?;
    let mounts = build(node, id, &mounts, &sources)?;
    Ok(StoppedFiles { rootfs, mounts, covered, read_only: spec.read_only, users })
}

/// Adds the injected files to `mounts`. They go last, so that no volume hides them, even through a
/// symlink. An injected directory still precedes the mounts nested in it.
pub(super) fn with_files(mut mounts: Vec<OciMount>, files: &[OciMount]) -> Vec<OciMount> {
    let contains_another_mount = |dir: &OciMount| {
        let mut destinations = mounts.iter().chain(files).map(OciMount::destination);
        destinations.any(|destination| {
            destination != dir.destination() && destination.starts_with(dir.destination())
        })
    };
    let (dirs, last): (Vec<_>, Vec<_>) = files.iter().cloned().partition(contains_another_mount);
    mounts.extend(dirs);
    mounts.sort_by_key(|mount| mount.destination().components().count());
    mounts.extend(last);
    mounts
}

/// Adds the generated /etc files to `mounts`. They go on top of a mount at /etc, unless it is
/// read-only and lacks them, and underneath all other mounts.
pub(super) fn with_etc_files(mut mounts: Vec<OciMount>, mut files: Vec<OciMount>) -> Vec<OciMount> {
    let etc = mounts.iter().position(|mount| mount.destination() == Path::new("/etc"));
    if etc.is_some() {
        files.iter_mut().for_each(|file| spec::add_option(file, spec::OPTIONAL));
    }
    let index = etc.map_or(0, |etc| etc + 1);
    mounts.splice(index..index, files);
    mounts
}

/// Creates the missing bind sources in `requested`, then resolves the sources of `all` mounts. A
/// missing directory would not be recognized as container-writable, and a replica could plant a
/// symlink in it before it is mounted.
pub(super) fn prepare_sources<'a>(
    node: &'a Node,
    container: &str,
    requested: &[Mount],
    all: &'a [Mount],
    spec: &ContainerSpec,
) -> anyhow::Result<MountSources<'a>> {
    let mut binds: Vec<&Mount> =
        requested.iter().filter(|mount| mount.r#type() == MountType::Bind).collect();
    // Create outer directories first, because a host symlink may point to one.
    binds.sort_by_key(|mount| Path::new(&mount.source).components().count());

    for mount in binds {
        let path = normalize(PathBuf::from(&mount.source));
        // Do not create the target of a dangling symlink, which may be on an unmounted disk.
        let nearest = path.ancestors().find(|ancestor| ancestor.symlink_metadata().is_ok());
        let Some(nearest) = nearest else { continue };
        let is_present = nearest == path;
        let is_below_dangling_symlink = || !nearest.exists();
        if is_present || is_below_dangling_symlink() {
            continue;
        }

        let source = MountSources::resolve(node, container, all, spec)?.find(mount)?;
        check_creatable(node, mount)?;
        let source = source.ok_or_else(|| missing(mount))?;
        source.create_dirs().map_err(|error| anyhow!("{}: {error}", mount.source))?;
    }

    MountSources::resolve(node, container, all, spec)
}

/// Fails unless the missing source of a bind mount may be created as a directory.
pub(super) fn check_creatable(node: &Node, mount: &Mount) -> anyhow::Result<()> {
    if !mount.create_host_path {
        return Err(match docker_data_hint(node, mount) {
            Some(hint) => anyhow!("{}; {hint}", missing(mount)),
            None => missing(mount),
        });
    }
    if looks_like_file(&mount.source) || looks_like_file(&mount.target) {
        bail!(
            "{}; not creating a directory because the path looks like a file: create it with \
             \"touch\" or \"mkdir -p\"",
            missing(mount)
        );
    }
    Ok(())
}

/// Creates the source of one of the spec's bind mounts if it is missing and the mount allows that.
pub(crate) fn create_bind_source(
    node: &Node,
    container: &str,
    mount: Mount,
    spec: &ContainerSpec,
) -> anyhow::Result<()> {
    let all = effective_mounts(spec, &ImageConfiguration::default())?;
    let target = normalize_target(&mount.target)?.to_string_lossy().into_owned();
    prepare_sources(node, container, &[Mount { target, ..mount }], &all, spec).map(drop)
}

fn missing(mount: &Mount) -> anyhow::Error {
    anyhow!("bind source path does not exist: {}", mount.source)
}

/// Names the alternative to a bind mount of Docker's data directory, or returns `None` for any other
/// mount.
pub(crate) fn docker_data_hint(node: &Node, mount: &Mount) -> Option<String> {
    let rest = Path::new(&mount.source).strip_prefix("/var/lib/docker").ok()?;
    let (what, path) = match rest.iter().next().and_then(|first| first.to_str()) {
        Some("volumes") => ("volumes", node.data_dir.join(rest)),
        Some("containers") => ("logs, in its own format,", node.data_dir.join("logs")),
        _ => ("its data", node.data_dir.clone()),
    };
    Some(format!(
        "{} belongs to Docker, and Shoal keeps {what} in {}",
        mount.source,
        path.display()
    ))
}

/// Converts the mounts in `requested` to OCI mounts.
pub(super) fn build(
    node: &Node,
    container: &str,
    requested: &[Mount],
    sources: &MountSources<'_>,
) -> anyhow::Result<Vec<OciMount>> {
    requested.iter().map(|mount| build_mount(node, container, mount, sources)).collect()
}

fn build_mount(
    node: &Node,
    container: &str,
    mount: &Mount,
    sources: &MountSources<'_>,
) -> anyhow::Result<OciMount> {
    let host_source = sources.find(mount)?;
    let is_device = host_source
        .as_ref()
        .is_some_and(|traced| is_harmless_device(&clean(&traced.resolved.join(&mount.subpath))));
    let access = if mount.read_only || is_device { "ro" } else { "rw" };

    let mut built = match mount.r#type() {
        MountType::Volume => volume_mount(node, container, mount, host_source, access, sources)?,
        MountType::Bind => bind_mount(mount, host_source, access, sources)?,
        MountType::Tmpfs => tmpfs_mount(mount, access)?,
        MountType::Image => return image_mounts::mount(node, container, mount),
    };

    if is_device && !mount.read_only {
        spec::add_option(&mut built, spec::PRIVATE_DEVICE);
    }
    if mount.r#type() == MountType::Bind && !sources.is_strict {
        spec::add_option(&mut built, spec::TRUSTED_SYMLINKS);
    }
    Ok(built)
}

fn volume_mount(
    node: &Node,
    container: &str,
    mount: &Mount,
    host_source: Option<TracedPath>,
    access: &str,
    sources: &MountSources<'_>,
) -> anyhow::Result<OciMount> {
    let name = volume(&node.volumes, container, mount).unwrap_or_default();
    let backing = node.volumes.source(&name)?;

    let depth = if backing.is_non_recursive_bind() { "bind" } else { "rbind" };
    let mut options = vec![depth, "rprivate", access];
    match host_source {
        // Do not idmap host directories, where the container's root would act as the host's root.
        Some(_) => options.extend(backing.restrictions()),
        None if node.volumes.is_host_visible(&name) => {}
        None => options.push("idmap"),
    }

    let data_dir = node.volumes.path(&name);
    let (source, extra) = match host_source {
        Some(traced) => sources.source_and_options(mount, traced)?,
        None => (data_dir.clone(), sources.subpath_options(mount, &data_dir)?),
    };
    oci_bind(&source, mount, &options, &extra)
}

fn bind_mount(
    mount: &Mount,
    host_source: Option<TracedPath>,
    access: &str,
    sources: &MountSources<'_>,
) -> anyhow::Result<OciMount> {
    let traced =
        host_source.filter(|traced| traced.resolved.exists()).ok_or_else(|| missing(mount))?;

    check_options(mount)?;
    let propagation = if mount.propagation.is_empty() { "rprivate" } else { &mount.propagation };
    let mut options = match mount.recursive.as_str() {
        "disabled" => vec!["bind", access],
        "writable" => vec!["rbind", access, spec::NON_RECURSIVE_READ_ONLY],
        _ => vec!["rbind", access],
    };
    options.push(propagation);

    let (source, extra) = sources.source_and_options(mount, traced)?;
    oci_bind(&source, mount, &options, &extra)
}

/// Returns an OCI bind mount of `source` at the target of `mount`.
fn oci_bind(
    source: &Path,
    mount: &Mount,
    options: &[&str],
    extra: &[String],
) -> anyhow::Result<OciMount> {
    let all: Vec<&str> = options.iter().copied().chain(extra.iter().map(String::as_str)).collect();
    Ok(spec::mount("bind", source, Path::new(&mount.target), &all)?)
}

pub(super) fn tmpfs_mount(mount: &Mount, access: &str) -> anyhow::Result<OciMount> {
    check_options(mount)?;

    // Apply Docker's default options unless they are explicitly negated.
    let defaults = ["nosuid", "nodev", "noexec"].into_iter();
    let is_not_negated = |option: &&str| {
        let opposite = option.strip_prefix("no");
        mount.tmpfs_options.iter().all(|requested| opposite != Some(requested.as_str()))
    };
    let mut options: Vec<String> =
        defaults.filter(is_not_negated).chain([access]).map(str::to_owned).collect();

    options.extend(mount.tmpfs_options.iter().cloned());
    if mount.tmpfs_size_bytes > 0 {
        options.push(format!("size={}", mount.tmpfs_size_bytes));
    }
    if mount.tmpfs_mode > 0 {
        options.push(format!("mode={:o}", mount.tmpfs_mode));
    }

    let options: Vec<&str> = options.iter().map(String::as_str).collect();
    Ok(spec::mount("tmpfs", Path::new("tmpfs"), Path::new(&mount.target), &options)?)
}

/// Returns whether `path` is a harmless device such as /dev/null. These are mounted read-only to
/// protect their owner and mode, which still permits writing to the device.
fn is_harmless_device(path: &Path) -> bool {
    rustix::fs::stat(path).is_ok_and(|found| device::is_harmless(kind(&found), found.st_rdev))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_injected_files_last_except_parent_dirs() {
        let at =
            |destination| spec::mount("bind", Path::new("/"), Path::new(destination), &[]).unwrap();
        let mounts = with_files(
            ["/app/data", "/usr/src/web"].map(at).to_vec(),
            &["/web/conf", "/app"].map(at),
        );
        let destinations: Vec<_> =
            mounts.iter().filter_map(|mount| mount.destination().to_str()).collect();
        assert_eq!(destinations, ["/app", "/app/data", "/usr/src/web", "/web/conf"]);
    }

    #[test]
    fn adds_image_volumes_at_unmounted_targets() {
        let image = |volumes: &[&str]| {
            let own = oci_spec::image::ConfigBuilder::default()
                .volumes(volumes.iter().map(|&path| path.to_owned()).collect::<Vec<_>>())
                .build();
            let mut image = ImageConfiguration::default();
            image.set_config(own.ok());
            image
        };
        let mount = |source: &str, target: &str| Mount {
            source: source.to_owned(),
            target: target.to_owned(),
            ..Mount::default()
        };
        let spec = ContainerSpec {
            mounts: vec![mount("in", "/data/in/"), mount("pg", "/data//")],
            ..ContainerSpec::default()
        };
        let shown = |spec: &ContainerSpec, volumes: &[&str]| {
            let mounts = effective_mounts(spec, &image(volumes))?.into_iter();
            anyhow::Ok(
                mounts
                    .map(|mount| format!("{}:{}", mount.source, mount.target))
                    .collect::<Vec<_>>(),
            )
        };
        let all: Vec<String> = shown(&spec, &["/data", "/log/./", "/a"]).unwrap();
        assert_eq!(all, [":/a", "pg:/data", ":/log", "in:/data/in"]);
        // Anonymous volume names must not depend on order.
        let own = |volumes: &[&str]| -> Vec<String> {
            let mounts = effective_mounts(&ContainerSpec::default(), &image(volumes)).unwrap();
            mounts.iter().map(|mount| Volumes::anonymous("id", &mount.target)).collect()
        };
        assert_eq!(own(&["/b", "/a/"]), own(&["/a", "/b"]));
        let twice = ContainerSpec {
            mounts: vec![mount("a", "/x"), mount("b", "/y/../x")],
            ..ContainerSpec::default()
        };
        assert_eq!(shown(&twice, &[]).unwrap_err().to_string(), "Duplicate mount point: /x");
        assert!(shown(&ContainerSpec::default(), &["data"]).is_err());
        assert!(shown(&ContainerSpec::default(), &["/a\0b"]).is_err());
        assert!(shown(&ContainerSpec::default(), &[&"/a".repeat(2048)]).is_err());
    }

    #[test]
    fn does_not_follow_image_symlinks_to_host() {
        let dir = tempfile::tempdir().unwrap();
        let layer = dir.path().join("layer");
        std::fs::create_dir_all(layer.join("etc")).unwrap();
        for file in ["outside", "layer/etc/own"] {
            std::fs::write(dir.path().join(file), "").unwrap();
        }
        std::os::unix::fs::symlink(dir.path(), layer.join("link")).unwrap();
        let (upper, work) = (PathBuf::new(), PathBuf::new());
        let snapshot = Snapshot { lower: vec![layer], upper, work, is_volatile: false };
        let found = ["/etc/own", "/link/outside", "/link", "/etc"].map(|at| is_file(&snapshot, at));
        assert_eq!(found, [true, false, false, false]);
    }

    #[test]
    fn targets_are_cleaned_and_stay_below_the_root() {
        for (path, cleaned) in [("/x/../y", "/y"), ("/a/./b//c/", "/a/b/c"), ("/../..", "/")] {
            assert_eq!(clean(Path::new(path)), Path::new(cleaned));
        }
    }
}

//! Protects host mount sources from symlink attacks.
//!
//! A container that can write to a directory, or whose image populates it, can plant a symlink that
//! redirects a mount source to any host path. Each source is therefore resolved once, and its
//! symlinks are checked against the directories writable by this container or by any earlier one on
//! the node. The resolved path is then created, populated and mounted without following symlinks.
//!
//! An untrusted symlink in a host path is an error under `strict-mounts` and otherwise a warning.
//! In a volume subpath it is always an error.

mod untrusted_symlink;
mod writable_dirs;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use shoal_files::MountTable;
use shoal_files::shared_dirs::{SharedDirs, is_system_dir};
use shoal_files::symlink_safe_path::{Symlink, TracedPath};
use shoal_files::writable_dirs::WritableDirs;
use shoal_proto::spec::label::STRICT_MOUNTS_LABEL;
use shoal_proto::v1::{ContainerSpec, Mount, MountType};
use shoal_runtime::spec;

use super::mounts::{clean, uses_userns, volume};
use super::secret_config_paths;
use crate::node::Node;
use crate::volume::Volumes;
use untrusted_symlink::UntrustedSymlink;
pub(crate) use untrusted_symlink::check_symlinks;

/// Files injected into every container.
const ETC_FILES: [&str; 3] = ["/etc/hostname", "/etc/hosts", "/etc/resolv.conf"];

/// The sources of one container's mounts.
pub(super) struct MountSources<'a> {
    node: &'a Node,
    all: &'a [Mount],
    /// Sources of the mounts that are backed by a host path.
    host_sources: Vec<HostSource<'a>>,
    /// Directories in which the container can create symlinks, including their aliases.
    writable: SharedDirs,
    /// Aliases of the writable directories: other host paths at which all or part of them is
    /// mounted.
    aliases: SharedDirs,
    host: MountTable,
    /// Container paths of host submounts that a non-recursive bind (`o=bind`) omits.
    omitted: Vec<PathBuf>,
    /// Container paths of the injected files.
    files: Vec<PathBuf>,
    in_userns: bool,
    /// See [`is_strict`].
    pub(super) is_strict: bool,
    /// Approved paths that contain symlinks, with their resolved targets.
    allowed: RefCell<BTreeSet<(String, String)>>,
}

/// The host path of one mount.
struct HostSource<'a> {
    mount: &'a Mount,
    path: PathBuf,
    /// The resolved but unchecked path. A resolution error is reported only when the source is
    /// used.
    traced: anyhow::Result<TracedPath>,
}

impl HostSource<'_> {
    /// Returns the directory in which this mount lets the container create symlinks. Host system
    /// directories are exempt, but their subpaths are not.
    fn writable_dir(&self) -> Option<PathBuf> {
        let traced = self.traced.as_ref().ok().filter(|_| can_plant_symlinks(self.mount))?;
        let location = if traced.is_magic {
            traced.resolved.canonicalize().ok()?
        } else {
            traced.resolved.clone()
        };
        [location.clone(), location.join(&self.mount.subpath)]
            .into_iter()
            .find(|dir| !is_system_dir(dir))
    }
}

impl<'a> MountSources<'a> {
    /// Resolves the sources of `all` of a container's mounts. Their volumes must exist.
    ///
    /// # Errors
    ///
    /// Returns an error if the host's mount table cannot be read.
    pub(super) fn resolve(
        node: &'a Node,
        container: &str,
        all: &'a [Mount],
        spec: &ContainerSpec,
    ) -> anyhow::Result<Self> {
        let source = |mount: &'a Mount| {
            let path = normalize(match mount.r#type() {
                MountType::Bind => PathBuf::from(&mount.source),
                _ => node.volumes.bind_source(&volume(&node.volumes, container, mount)?)?,
            });
            Some(HostSource { mount, traced: walk(&path), path })
        };
        let host_sources: Vec<HostSource<'_>> = all.iter().filter_map(source).collect();

        let dirs: Vec<PathBuf> = host_sources.iter().filter_map(HostSource::writable_dir).collect();
        let may_plant_symlinks = !dirs.is_empty() || all.iter().any(is_listed);
        let host = if may_plant_symlinks { MountTable::read() } else { Ok(MountTable::default()) };
        let host = host.map_err(|error| anyhow!("cannot read {}: {error}", MountTable::FILE))?;
        let canonical_dirs = dirs.iter().filter_map(|dir| dir.canonicalize().ok());
        let aliases: Vec<PathBuf> =
            canonical_dirs.flat_map(|dir| mount_aliases(&host, &dir)).collect();

        let files =
            secret_config_paths::targets(spec).chain(ETC_FILES.map(PathBuf::from)).collect();
        let is_non_recursive = |mount: &Mount| {
            let source =
                volume(&node.volumes, container, mount).map(|name| node.volumes.source(&name));
            source.is_some_and(|source| source.is_ok_and(|source| source.is_non_recursive_bind()))
        };
        let non_recursive = host_sources.iter().filter(|source| is_non_recursive(source.mount));
        let omitted = non_recursive
            .flat_map(|source| mounts_below(&host, &source.path, source.mount))
            .collect();

        Ok(Self {
            node,
            all,
            host_sources,
            writable: SharedDirs::from_paths(dirs.iter().chain(&aliases)),
            aliases: SharedDirs::from_paths(aliases),
            host,
            omitted,
            files,
            in_userns: uses_userns(node, spec),
            is_strict: is_strict(node, spec),
            allowed: RefCell::default(),
        })
    }

    /// Returns the checked source path of a mount, or `None` if it has no host path.
    ///
    /// # Errors
    ///
    /// Returns an error if the path cannot be resolved, or under `strict-mounts` if a symlink that a
    /// container could have created points beyond that container's access.
    pub(super) fn find(&self, mount: &Mount) -> anyhow::Result<Option<TracedPath>> {
        // Also compare the source, because a CDI mount may have the same target.
        let is_same_mount =
            |other: &Mount| (&other.target, &other.source) == (&mount.target, &mount.source);
        let source = self.host_sources.iter().find(|source| is_same_mount(source.mount));
        let checked = source.map(|source| match &source.traced {
            Ok(traced) => self.check(&source.path, traced.clone()),
            Err(error) => Err(anyhow!("{error}")),
        });
        checked.transpose().map_err(|message| anyhow!("bind mount: {message}"))
    }

    /// Resolves and checks any other host path passed to the container.
    ///
    /// # Errors
    ///
    /// See [`Self::find`].
    pub(super) fn check_path(&self, path: &Path) -> anyhow::Result<TracedPath> {
        self.check(path, walk(path)?)
    }

    /// Rejects a path with an untrusted symlink, but only under `strict-mounts`.
    fn check(&self, path: &Path, traced: TracedPath) -> anyhow::Result<TracedPath> {
        match self.untrusted_symlink(path, &traced) {
            Some(link) if self.is_strict => Err(anyhow!("{link}")),
            _ => Ok(traced),
        }
    }

    /// Returns the first symlink on `path` with which a container could gain access.
    fn untrusted_symlink(&self, path: &Path, traced: &TracedPath) -> Option<UntrustedSymlink> {
        let mut links = traced.links.iter();
        let planted_by_self =
            links.find_map(|link| Some((link, self.check_own_symlink(&link.path, traced)?)));
        let (link, reason) =
            planted_by_self.or_else(|| self.check_foreign_symlinks(path, traced))?;
        let target = link.path.canonicalize().unwrap_or_else(|_| link.target.clone());
        Some(UntrustedSymlink { link: link.path.clone(), target, reason })
    }

    /// Returns the reason to reject a symlink that this container could have created. This also
    /// covers replicas on other nodes, which the node's list does not.
    fn check_own_symlink(&self, link: &Path, traced: &TracedPath) -> Option<String> {
        let mut writable_ancestors =
            link.ancestors().skip(1).filter(|dir| self.writable.contains(dir));
        let dir = writable_ancestors.next()?;
        let shown = dir.display();
        if traced.is_magic || !traced.resolved.starts_with(dir) {
            return Some(format!(
                "a symlink points outside {shown}, which the container can write to"
            ));
        }

        // With nested mounts or a user namespace, the container may have less access to the
        // directory than its mount suggests.
        let is_nested = writable_ancestors.next().is_some();
        (is_nested || self.aliases.contains(dir) || self.in_userns || self.has_guarded_part(dir))
            .then(|| {
                format!(
                    "the path contains a symlink in {shown}, which the container can only partly \
                 write to"
                )
            })
    }

    /// Returns a symlink that any container on the node could have created, and why it is unsafe.
    /// Approval of a source and its target is permanent, so that a container can restart after a
    /// reboot even if others have since mounted the parent directory.
    fn check_foreign_symlinks<'t>(
        &self,
        path: &Path,
        traced: &'t TracedPath,
    ) -> Option<(&'t Symlink, String)> {
        let entry =
            pair(path, &traced.resolved).filter(|_| !traced.is_magic && !traced.links.is_empty());
        let escape = self.node.writable_dirs.with(|list| {
            // Remember approvals so that the result is stable while the list grows. Everything that
            // is mounted is then also listed.
            let is_known =
                |entry| list.sources.contains(entry) || self.allowed.borrow().contains(entry);
            let is_known = entry.as_ref().is_some_and(is_known);
            traced
                .links
                .iter()
                .filter(|_| !is_known)
                .find_map(|link| Some((link, escaped_dir(list, link, traced)?)))
        });

        let Some((link, dir)) = escape else {
            self.allowed.borrow_mut().extend(entry);
            return None;
        };
        let reason = format!(
            "a container has had write access to {}, and a symlink in it points outside it or to \
             a part hidden from that container",
            dir.display()
        );
        Some((link, reason))
    }

    /// Returns the source path and mount options for a resolved source.
    ///
    /// # Errors
    ///
    /// See [`Self::subpath_options`].
    pub(super) fn source_and_options(
        &self,
        mount: &Mount,
        traced: TracedPath,
    ) -> anyhow::Result<(PathBuf, Vec<String>)> {
        let mut options = self.subpath_options(mount, &traced.resolved)?;
        options.extend((!traced.is_magic).then(|| spec::PLAIN_SOURCE.to_owned()));
        Ok((traced.resolved, options))
    }

    /// Returns the mount options for a volume's subpath, if any. `files` is the volume's root.
    ///
    /// # Errors
    ///
    /// Returns an error if a symlink points outside the volume, or could have been created by a
    /// container with access to only part of it.
    pub(super) fn subpath_options(
        &self,
        mount: &Mount,
        files: &Path,
    ) -> anyhow::Result<Vec<String>> {
        if mount.subpath.is_empty() || mount.r#type() != MountType::Volume {
            return Ok(Vec::new());
        }
        let refuse =
            |reason: &str| anyhow!("volume at {}: {} {reason}", mount.target, mount.subpath);
        let top = walk(files)?.resolved;

        let traced = TracedPath::trace(&top.join(&mount.subpath));
        let traced = traced
            .map_err(|error| refuse(&format!("cannot be resolved in the volume: {error}")))?;
        let part = traced.resolved.strip_prefix(&top).ok().filter(|_| !traced.is_magic);
        let part = part.ok_or_else(|| refuse("resolves outside the volume"))?;

        let is_own =
            traced.links.iter().any(|link| self.is_writable_via_other_mount(&link.path, mount));
        if is_own || self.check_foreign_symlinks(&top.join(&mount.subpath), &traced).is_some() {
            return Err(refuse(
                "contains a symlink in a container-writable directory; if you trust the symlink, \
                 specify its target instead",
            ));
        }

        if mount.create_host_path && !traced.resolved.exists() {
            traced.create_dirs().map_err(|error| refuse(&format!("cannot be created: {error}")))?;
        }
        let part =
            part.to_str().ok_or_else(|| refuse("resolves to a path that is not valid UTF-8"))?;
        Ok(spec::subpath_option(part).into_iter().chain([spec::NO_SYMLINKS.to_owned()]).collect())
    }

    /// Returns whether the container could have created `link` in this mount's volume through
    /// another mount.
    fn is_writable_via_other_mount(&self, link: &Path, mount: &Mount) -> bool {
        let is_same =
            |other: &&Mount| (other.r#type, &other.source) == (mount.r#type, &mount.source);
        let mut same = self.all.iter().filter(is_same);
        let others = self.host_sources.iter().filter(|other| other.mount.target != mount.target);
        let others = SharedDirs::from_paths(others.filter_map(HostSource::writable_dir));
        same.any(|other| other.target != mount.target && can_plant_symlinks(other))
            || link.ancestors().skip(1).any(|dir| others.contains(dir))
    }

    /// Returns whether part of a writable directory is hidden from the container. A symlink within
    /// the directory could redirect another mount to that part.
    fn has_guarded_part(&self, dir: &Path) -> bool {
        let dir = SharedDirs::from_paths([dir]);
        let within = self
            .host_sources
            .iter()
            .filter(|source| source.traced.iter().any(|traced| dir.is_traversed_by(traced)));
        // A read-only volume counts as fully protected, although it can contain the image's
        // symlinks.
        let is_only_populated = |outer| can_plant_symlinks(outer) && !is_writable(outer);
        let mut within = within.map(|source| source.mount);
        within.any(|outer| is_only_populated(outer) || !self.guarded_parts(outer).is_empty())
    }

    /// Returns the relative paths in a mount's source that other mounts hide from the container. An
    /// empty path means that they cannot be determined.
    fn guarded_parts(&self, outer: &Mount) -> Vec<PathBuf> {
        if !outer.recursive.is_empty() || !outer.subpath.is_empty() {
            return vec![PathBuf::new()];
        }
        // Targets are normalized, so prefilter with a string comparison, which is much faster than
        // comparing components.
        let others = self.all.iter().filter(|other| {
            other.target != outer.target && other.target.starts_with(&outer.target)
        });
        let injected_or_omitted = self.files.iter().chain(&self.omitted).map(PathBuf::as_path);
        let locations = others.map(|other| Path::new(&other.target)).chain(injected_or_omitted);
        locations
            .filter_map(|location| Some(location.strip_prefix(&outer.target).ok()?.to_owned()))
            .collect()
    }
}

/// Returns whether `strict-mounts` applies: the node has the setting, or a deployer chose the mounts.
fn is_strict(node: &Node, spec: &ContainerSpec) -> bool {
    node.strict_mounts || spec.labels.contains_key(STRICT_MOUNTS_LABEL)
}

/// Resolves a host path that the agent itself reads or replaces.
///
/// # Errors
///
/// Fails if a container could have redirected the path, even without `strict-mounts`.
pub(crate) fn trusted_path(node: &Node, path: &Path) -> anyhow::Result<TracedPath> {
    let path = normalize(path.to_owned());
    let spec = ContainerSpec::default();
    let traced = walk(&path)?;
    match MountSources::resolve(node, "", &[], &spec)?.check_foreign_symlinks(&path, &traced) {
        Some((link, reason)) => Err(anyhow!(
            "cannot follow the symlink {}: {reason}; mount its target instead",
            link.path.display()
        )),
        None => Ok(traced),
    }
}

fn walk(path: &Path) -> anyhow::Result<TracedPath> {
    TracedPath::trace(path).map_err(|error| anyhow!("{}: {error}", path.display()))
}

/// Returns the container-writable directory that holds `link`, if the path resolves beyond what
/// that container could access.
fn escaped_dir(list: &WritableDirs, link: &Symlink, traced: &TracedPath) -> Option<PathBuf> {
    // Anonymous volumes and their hidden parts are not listed, so never trust symlinks in them.
    let is_anonymous =
        |dir: &&Path| dir.file_name().and_then(|name| Volumes::owner(name.to_str()?)).is_some();
    if let Some(volume) = link.path.ancestors().skip(1).find(is_anonymous) {
        return Some(volume.to_owned());
    }
    let predates_write_access =
        pair(&link.path, &link.target).is_some_and(|entry| list.prior_links.contains(&entry));
    let stays_inside = !traced.is_magic && list.allows_symlink(&link.path, &traced.resolved);
    list.enclosing_dir(&link.path)
        .filter(|_| !predates_write_access && !stays_inside)
        .map(Path::to_owned)
}

/// Converts two paths to a list entry. Returns `None` unless both are UTF-8.
fn pair(first: &Path, second: &Path) -> Option<(String, String)> {
    Some((first.to_str()?.to_owned(), second.to_str()?.to_owned()))
}

/// Returns the host source of each mount, for checks during a copy.
pub(crate) fn origins(
    node: &Node,
    container: &str,
    spec: &ContainerSpec,
) -> shoal_runtime::MountSources {
    let origin = |mount: &Mount| {
        let source = match volume(&node.volumes, container, mount) {
            Some(name) => {
                node.volumes.bind_source(&name).unwrap_or_else(|| node.volumes.path(&name))
            }
            None => (mount.r#type() == MountType::Bind).then(|| PathBuf::from(&mount.source))?,
        };
        Some((PathBuf::from(&mount.target), clean(&source).join(&mount.subpath)))
    };
    let mounts = spec.mounts.iter().filter_map(origin).collect();
    let binds = spec.mounts.iter().filter(|mount| mount.r#type() == MountType::Bind);
    let unconfined =
        binds.filter(|_| !is_strict(node, spec)).map(|mount| PathBuf::from(&mount.target));
    let writable_dirs_file = node.writable_dirs.copy_path().to_owned();
    shoal_runtime::MountSources { writable_dirs_file, mounts, unconfined: unconfined.collect() }
}

/// Normalizes an absolute path lexically. As in Docker, `project/deploy/..` is `project` even if
/// `deploy` is a symlink.
pub(super) fn normalize(path: PathBuf) -> PathBuf {
    if path.is_absolute() { clean(&path) } else { path }
}

/// Returns whether the container can create symlinks in a named volume or host path through this
/// mount.
fn is_listed(mount: &Mount) -> bool {
    can_plant_symlinks(mount) && !mount.source.is_empty()
}

/// Returns whether the container can put symlinks in the mount. An empty volume receives the
/// image's symlinks even if it is read-only.
fn can_plant_symlinks(mount: &Mount) -> bool {
    let is_filled =
        mount.r#type() == MountType::Volume && !mount.no_copy && mount.subpath.is_empty();
    is_filled || is_writable(mount)
}

/// Returns the other host directories at which `dir` is mounted, except for system directories.
fn mount_aliases(host: &MountTable, dir: &Path) -> Vec<PathBuf> {
    let mut locations = host.aliases(dir);
    locations.retain(|location| location.is_dir() && !is_system_dir(location));
    locations
}

/// Returns the container paths that the host's submounts under `dir` would have.
fn mounts_below(host: &MountTable, dir: &Path, mount: &Mount) -> Vec<PathBuf> {
    let Ok(dir) = dir.canonicalize() else { return Vec::new() };
    let others = host.entries().iter().filter(|entry| entry.mount_point != dir);
    let parts = others.filter_map(|entry| entry.mount_point.strip_prefix(&dir).ok());
    parts.map(|part| Path::new(&mount.target).join(part)).collect()
}

fn is_writable(mount: &Mount) -> bool {
    // Mounts propagated from the host later are not read-only.
    let follows_host = !matches!(mount.propagation.as_str(), "" | "private" | "rprivate");
    !mount.read_only || mount.recursive == "writable" || follows_host
}

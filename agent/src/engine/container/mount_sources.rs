//! Protects host mount sources from symlink attacks.
//!
//! A container that can write to a directory, or whose image populates it, can plant a symlink that
//! redirects a mount source to any host path. Each source is therefore resolved once, and its
//! symlinks are checked against the directories writable by this container or by any earlier one on
//! the node. The resolved path is then created, populated and mounted without following symlinks.

mod writable_dirs;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use shoal_files::MountTable;
use shoal_files::shared_dirs::{Shared, is_hosts_own};
use shoal_files::traced_path::{Link, Way};
use shoal_files::writable_dirs::Written;
use shoal_proto::v1::{ContainerSpec, Mount, MountType};
use shoal_runtime::{Origins, spec};

use super::mounts::{clean, has_own_users, volume};
use super::payloads;
use crate::engine::node::{Node, Volumes};

/// Files injected into every container.
const OWN_FILES: [&str; 3] = ["/etc/hostname", "/etc/hosts", "/etc/resolv.conf"];

/// The sources of one container's mounts.
pub(super) struct Sources<'a> {
    node: &'a Node,
    all: &'a [Mount],
    /// Sources of the mounts that are backed by a host path.
    of_host: Vec<Source<'a>>,
    /// Directories in which the container can create symlinks, including their aliases.
    writable: Shared,
    /// Aliases of the writable directories: other host paths at which all or part of them is
    /// mounted.
    elsewhere: Shared,
    host: MountTable,
    /// Container paths of host submounts that a non-recursive bind (`o=bind`) omits.
    left_out: Vec<PathBuf>,
    /// Container paths of the injected files.
    files: Vec<PathBuf>,
    has_own_users: bool,
    /// Approved paths that contain symlinks, with their resolved targets.
    allowed: RefCell<BTreeSet<(String, String)>>,
}

/// The host path of one mount.
struct Source<'a> {
    mount: &'a Mount,
    path: PathBuf,
    /// The resolved but unchecked path. A resolution error is reported only when the source is
    /// used.
    way: Result<Way, String>,
}

impl Source<'_> {
    /// Returns the directory in which this mount lets the container create symlinks. Host system
    /// directories are exempt, but their subpaths are not.
    fn writable_folder(&self) -> Option<PathBuf> {
        let way = self.way.as_ref().ok().filter(|_| takes_links(self.mount))?;
        let place = if way.is_magic { way.place.canonicalize().ok()? } else { way.place.clone() };
        [place.clone(), place.join(&self.mount.subpath)].into_iter().find(|one| !is_hosts_own(one))
    }
}

impl<'a> Sources<'a> {
    /// Resolves the sources of `all` of a container's mounts. Their volumes must exist.
    ///
    /// # Errors
    ///
    /// Returns an error if the host's mount table cannot be read.
    pub(super) fn of(
        node: &'a Node,
        container: &str,
        all: &'a [Mount],
        spec: &ContainerSpec,
    ) -> Result<Self, String> {
        let source = |mount: &'a Mount| {
            let path = plain(match mount.r#type() {
                MountType::Bind => PathBuf::from(&mount.source),
                _ => node.volumes.bound(&volume(&node.volumes, container, mount)?)?,
            });
            Some(Source { mount, way: walk(&path), path })
        };
        let of_host: Vec<Source<'_>> = all.iter().filter_map(source).collect();
        let folders: Vec<PathBuf> = of_host.iter().filter_map(Source::writable_folder).collect();
        let leaves_links = !folders.is_empty() || all.iter().any(is_listed);
        let host = if leaves_links { MountTable::read() } else { Ok(MountTable::default()) };
        let host = host.map_err(|error| format!("cannot read {}: {error}", MountTable::FILE))?;
        let real = folders.iter().filter_map(|folder| folder.canonicalize().ok());
        let elsewhere: Vec<PathBuf> =
            real.flat_map(|folder| other_places(&host, &folder)).collect();
        let files = payloads::targets(spec).chain(OWN_FILES.map(PathBuf::from)).collect();
        let is_top_alone = |mount: &Mount| {
            let source =
                volume(&node.volumes, container, mount).map(|name| node.volumes.source(&name));
            source.is_some_and(|source| source.is_ok_and(|source| source.is_top_alone()))
        };
        let tops = of_host.iter().filter(|one| is_top_alone(one.mount));
        let left_out = tops.flat_map(|one| mounts_below(&host, &one.path, one.mount)).collect();
        Ok(Self {
            node,
            all,
            of_host,
            writable: Shared::of(folders.iter().chain(&elsewhere)),
            elsewhere: Shared::of(elsewhere),
            host,
            left_out,
            files,
            has_own_users: has_own_users(node, spec),
            allowed: RefCell::default(),
        })
    }

    /// Returns the checked source path of a mount, or `None` if it has no host path.
    ///
    /// # Errors
    ///
    /// Returns an error if the path cannot be resolved, or if a symlink that a container could have
    /// created points beyond that container's access.
    pub(super) fn find(&self, mount: &Mount) -> Result<Option<Way>, String> {
        // Also compare the source, because a CDI mount may have the same target.
        let is_it = |one: &Mount| (&one.target, &one.source) == (&mount.target, &mount.source);
        let source = self.of_host.iter().find(|one| is_it(one.mount));
        let judged = source.map(|source| self.judge(&source.path, source.way.clone()?));
        judged.transpose().map_err(|words| format!("bind mount: {words}"))
    }

    /// Resolves and checks any other host path passed to the container.
    ///
    /// # Errors
    ///
    /// See [`Self::find`].
    pub(super) fn at(&self, path: &Path) -> Result<Way, String> {
        self.judge(path, walk(path)?)
    }

    fn judge(&self, path: &Path, way: Way) -> Result<Way, String> {
        let own = way.links.iter().find_map(|link| self.against_own(&link.path, &way));
        let Some(why) = own.or_else(|| self.against_others(path, &way)) else { return Ok(way) };
        Err(format!("{}: {why}; if you trust the symlink, specify its target instead", path.display()))
    }

    /// Returns the reason to reject a symlink that this container could have created. This also
    /// covers replicas on other nodes, which the node's list does not.
    fn against_own(&self, link: &Path, way: &Way) -> Option<String> {
        let mut around = link.ancestors().skip(1).filter(|folder| self.writable.has(folder));
        let folder = around.next()?;
        let shown = folder.display();
        if way.is_magic || !way.place.starts_with(folder) {
            return Some(format!("a symlink points outside {shown}, which the container can write to"));
        }
        // With nested mounts or a user namespace, the container may have less access to the
        // directory than its mount suggests.
        let is_nested = around.next().is_some();
        (is_nested
            || self.elsewhere.has(folder)
            || self.has_own_users
            || self.has_guarded_part(folder))
        .then(|| {
            format!(
                "the path contains a symlink in {shown}, which the container can only partly \
                 write to"
            )
        })
    }

    /// Returns the reason to reject symlinks that any container on the node could have created.
    /// Approval of a source and its target is permanent, so that a container can restart after a
    /// reboot even if others have since mounted the parent directory.
    fn against_others(&self, path: &Path, way: &Way) -> Option<String> {
        let entry = pair(path, &way.place).filter(|_| !way.is_magic && !way.links.is_empty());
        let folder = self.node.written.ask(|list| {
            // Remember approvals so that the result is stable while the list grows. Everything that
            // is mounted is then also listed.
            let is_known =
                |entry| list.sources.contains(entry) || self.allowed.borrow().contains(entry);
            let is_known = entry.as_ref().is_some_and(is_known);
            way.links.iter().filter(|_| !is_known).find_map(|link| overstepped(list, link, way))
        });
        let Some(folder) = folder else {
            self.allowed.borrow_mut().extend(entry);
            return None;
        };
        Some(format!(
            "a container has had write access to {}, and a symlink in it points outside it or to \
             a part hidden from that container",
            folder.display()
        ))
    }

    /// Returns the source path and mount options for a resolved source.
    ///
    /// # Errors
    ///
    /// See [`Self::part`].
    pub(super) fn mounted(
        &self,
        mount: &Mount,
        way: Way,
    ) -> Result<(PathBuf, Vec<String>), String> {
        let mut options = self.part(mount, &way.place)?;
        options.extend((!way.is_magic).then(|| spec::PLAIN_SOURCE.to_owned()));
        Ok((way.place, options))
    }

    /// Returns the mount options for a volume's subpath, if any. `files` is the volume's root.
    ///
    /// # Errors
    ///
    /// Returns an error if a symlink points outside the volume, or could have been created by a
    /// container with access to only part of it.
    pub(super) fn part(&self, mount: &Mount, files: &Path) -> Result<Vec<String>, String> {
        if mount.subpath.is_empty() || mount.r#type() != MountType::Volume {
            return Ok(Vec::new());
        }
        let refuse = |why: &str| format!("volume at {}: {} {why}", mount.target, mount.subpath);
        let top = walk(files)?.place;
        let way = Way::of(&top.join(&mount.subpath));
        let way = way.map_err(|error| refuse(&format!("cannot be resolved in the volume: {error}")))?;
        let part = way.place.strip_prefix(&top).ok().filter(|_| !way.is_magic);
        let part = part.ok_or_else(|| refuse("resolves outside the volume"))?;
        let is_own = way.links.iter().any(|link| self.is_of_another_mount(&link.path, mount));
        if is_own || self.against_others(&top.join(&mount.subpath), &way).is_some() {
            return Err(refuse(
                "contains a symlink in a container-writable directory; if you trust the symlink, \
                 specify its target instead",
            ));
        }
        let part = part.to_str().ok_or_else(|| refuse("resolves to a path that is not valid UTF-8"))?;
        Ok(spec::part(part).into_iter().chain([spec::NO_LINKS.to_owned()]).collect())
    }

    /// Returns whether the container could have created `link` in this mount's volume through
    /// another mount.
    fn is_of_another_mount(&self, link: &Path, mount: &Mount) -> bool {
        let is_same = |one: &&Mount| (one.r#type, &one.source) == (mount.r#type, &mount.source);
        let mut same = self.all.iter().filter(is_same);
        let others = self.of_host.iter().filter(|one| one.mount.target != mount.target);
        let others = Shared::of(others.filter_map(Source::writable_folder));
        same.any(|one| one.target != mount.target && takes_links(one))
            || link.ancestors().skip(1).any(|folder| others.has(folder))
    }

    /// Returns whether part of a writable directory is hidden from the container. A symlink within
    /// the directory could redirect another mount to that part.
    fn has_guarded_part(&self, folder: &Path) -> bool {
        let folder = Shared::of([folder]);
        let within = self.of_host.iter().filter(|one| one.way.iter().any(|way| folder.is_on(way)));
        // A read-only volume counts as fully protected, although it can contain the image's
        // symlinks.
        let is_filled_alone = |outer| takes_links(outer) && !is_writable(outer);
        let mut within = within.map(|one| one.mount);
        within.any(|outer| is_filled_alone(outer) || !self.guarded_parts(outer).is_empty())
    }

    /// Returns the relative paths in a mount's source that other mounts hide from the container. An
    /// empty path means that they cannot be determined.
    fn guarded_parts(&self, outer: &Mount) -> Vec<PathBuf> {
        if !outer.recursive.is_empty() || !outer.subpath.is_empty() {
            return vec![PathBuf::new()];
        }
        // Targets are normalized, so prefilter with a string comparison, which is much faster than
        // comparing components.
        let others = self
            .all
            .iter()
            .filter(|one| one.target != outer.target && one.target.starts_with(&outer.target));
        let further = self.files.iter().chain(&self.left_out).map(PathBuf::as_path);
        let places = others.map(|one| Path::new(&one.target)).chain(further);
        places
            .filter_map(|place| Some(place.strip_prefix(&outer.target).ok()?.to_owned()))
            .collect()
    }
}

fn walk(path: &Path) -> Result<Way, String> {
    Way::of(path).map_err(|error| format!("{}: {error}", path.display()))
}

/// Returns the container-writable directory that holds `link`, if the path resolves beyond what
/// that container could access.
fn overstepped(list: &Written, link: &Link, way: &Way) -> Option<PathBuf> {
    // Anonymous volumes and their hidden parts are not listed, so never trust symlinks in them.
    let is_anonymous = |folder: &&Path| {
        folder.file_name().and_then(|name| Volumes::owner(name.to_str()?)).is_some()
    };
    if let Some(volume) = link.path.ancestors().skip(1).find(is_anonymous) {
        return Some(volume.to_owned());
    }
    let is_prior =
        pair(&link.path, &link.target).is_some_and(|one| list.prior_links.contains(&one));
    let is_within = !way.is_magic && list.lets_lead(&link.path, &way.place);
    list.around(&link.path).filter(|_| !is_prior && !is_within).map(Path::to_owned)
}

/// Converts two paths to a list entry. Returns `None` unless both are UTF-8.
fn pair(first: &Path, second: &Path) -> Option<(String, String)> {
    Some((first.to_str()?.to_owned(), second.to_str()?.to_owned()))
}

/// Returns the host source of each mount, for checks during a copy.
pub(crate) fn origins(node: &Node, container: &str, spec: &ContainerSpec) -> Origins {
    let origin = |mount: &Mount| {
        let source = match volume(&node.volumes, container, mount) {
            Some(name) => node.volumes.bound(&name).unwrap_or_else(|| node.volumes.path(&name)),
            None => (mount.r#type() == MountType::Bind).then(|| PathBuf::from(&mount.source))?,
        };
        Some((PathBuf::from(&mount.target), clean(&source).join(&mount.subpath)))
    };
    let mounts = spec.mounts.iter().filter_map(origin).collect();
    Origins { list: node.written.copy().to_owned(), mounts }
}

/// Normalizes an absolute path lexically. As in Docker, `project/deploy/..` is `project` even if
/// `deploy` is a symlink.
pub(super) fn plain(path: PathBuf) -> PathBuf {
    if path.is_absolute() { clean(&path) } else { path }
}

/// Returns whether the container can create symlinks in a named volume or host path through this
/// mount.
fn is_listed(mount: &Mount) -> bool {
    takes_links(mount) && !mount.source.is_empty()
}

/// Returns whether the container can put symlinks in the mount. An empty volume receives the
/// image's symlinks even if it is read-only.
fn takes_links(mount: &Mount) -> bool {
    let is_filled =
        mount.r#type() == MountType::Volume && !mount.no_copy && mount.subpath.is_empty();
    is_filled || is_writable(mount)
}

fn other_places(host: &MountTable, folder: &Path) -> Vec<PathBuf> {
    let mut places = host.other_places(folder);
    places.retain(|place| place.is_dir() && !is_hosts_own(place));
    places
}

/// Returns the container paths that the host's submounts under `folder` would have.
fn mounts_below(host: &MountTable, folder: &Path, mount: &Mount) -> Vec<PathBuf> {
    let Ok(folder) = folder.canonicalize() else { return Vec::new() };
    let others = host.entries().iter().filter(|one| one.place != folder);
    let parts = others.filter_map(|one| one.place.strip_prefix(&folder).ok());
    parts.map(|part| Path::new(&mount.target).join(part)).collect()
}

fn is_writable(mount: &Mount) -> bool {
    // Mounts propagated from the host later are not read-only.
    let follows_host = !matches!(mount.propagation.as_str(), "" | "private" | "rprivate");
    !mount.read_only || mount.recursive == "writable" || follows_host
}

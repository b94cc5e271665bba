//! What a container mounts of the host's. Whoever can write to a folder, or has his image fill it, could put a link to anything of
//! the host's on the way to a source. So the path of each is walked once, its links are judged by what this container can write to
//! and by what any on the node has been able to, and the place that it has led to is made, filled and mounted by no link.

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

/// Files that every container is given.
const OWN_FILES: [&str; 3] = ["/etc/hostname", "/etc/hosts", "/etc/resolv.conf"];

/// The sources of one container's mounts.
pub(super) struct Sources<'a> {
    node: &'a Node,
    all: &'a [Mount],
    /// Of those that are made of something of the host's.
    of_host: Vec<Source<'a>>,
    /// The folders that it can leave links in, also at their second places.
    writable: Shared,
    /// Those second places: where else the host shows such a folder, or a part of it.
    elsewhere: Shared,
    host: MountTable,
    /// Places in the container where the host has a mount that does not come along (`o=bind`).
    left_out: Vec<PathBuf>,
    /// Places in the container of the files that it is given.
    files: Vec<PathBuf>,
    has_own_users: bool,
    /// Paths with links that were let through, each with its place.
    allowed: RefCell<BTreeSet<(String, String)>>,
}

/// One of them.
struct Source<'a> {
    mount: &'a Mount,
    path: PathBuf,
    /// Not judged yet. Why it leads nowhere counts only when it is asked for.
    way: Result<Way, String>,
}

impl Source<'_> {
    /// The folder that the container can leave links in by it. The host's own do not count, but parts of them do.
    fn writable_folder(&self) -> Option<PathBuf> {
        let way = self.way.as_ref().ok().filter(|_| takes_links(self.mount))?;
        let place = if way.is_magic { way.place.canonicalize().ok()? } else { way.place.clone() };
        [place.clone(), place.join(&self.mount.subpath)].into_iter().find(|one| !is_hosts_own(one))
    }
}

impl<'a> Sources<'a> {
    /// `all` are the container's mounts, whose volumes are there.
    ///
    /// # Errors
    /// The host's mounts can't be read.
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
        let host = host.map_err(|error| format!("read {}: {error}", MountTable::FILE))?;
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

    /// The way to that of a mount; none where it is nothing of the host's.
    ///
    /// # Errors
    /// It leads nowhere, or by a link that may be a container's further than that could go itself.
    pub(super) fn find(&self, mount: &Mount) -> Result<Option<Way>, String> {
        // A device's description may have a mount at the same place.
        let is_it = |one: &Mount| (&one.target, &one.source) == (&mount.target, &mount.source);
        let source = self.of_host.iter().find(|one| is_it(one.mount));
        let judged = source.map(|source| self.judge(&source.path, source.way.clone()?));
        judged.transpose().map_err(|words| format!("bind mount: {words}"))
    }

    /// The same to any path of the host's that the container is given.
    ///
    /// # Errors
    /// As [`Self::find`].
    pub(super) fn at(&self, path: &Path) -> Result<Way, String> {
        self.judge(path, walk(path)?)
    }

    fn judge(&self, path: &Path, way: Way) -> Result<Way, String> {
        let own = way.links.iter().find_map(|link| self.against_own(&link.path, &way));
        let Some(why) = own.or_else(|| self.against_others(path, &way)) else { return Ok(way) };
        Err(format!("{}: {why}; if the link is yours, name what it leads to", path.display()))
    }

    /// What speaks against a link that the container itself may have made. Replicas on other nodes are in no list here.
    fn against_own(&self, link: &Path, way: &Way) -> Option<String> {
        let mut around = link.ancestors().skip(1).filter(|folder| self.writable.has(folder));
        let folder = around.next()?;
        let shown = folder.display();
        if way.is_magic || !way.place.starts_with(folder) {
            return Some(format!("a link leads out of {shown}, which the container can write to"));
        }
        // The outer one of two may be less open to the container than its mount says, and with users of its own any is.
        let is_nested = around.next().is_some();
        (is_nested
            || self.elsewhere.has(folder)
            || self.has_own_users
            || self.has_guarded_part(folder))
        .then(|| {
            format!(
                "there is a link on the way in {shown}, of which the container can write to a part"
            )
        })
    }

    /// What speaks against links that any container of the node may have made. A source that was let lead to a place does so for good:
    /// what has run starts again after a reboot, whoever has had the folder around it since.
    fn against_others(&self, path: &Path, way: &Way) -> Option<String> {
        let entry = pair(path, &way.place).filter(|_| !way.is_magic && !way.links.is_empty());
        let folder = self.node.written.ask(|list| {
            // The answer stays the same while the list grows: what is mounted is also listed.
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
            "a link leads out of {}, which a container has had, or to a part of it that was kept from one",
            folder.display()
        ))
    }

    /// What the runtime takes for a mount of what a way has led to: a source, and options.
    ///
    /// # Errors
    /// As [`Self::part`].
    pub(super) fn mounted(
        &self,
        mount: &Mount,
        way: Way,
    ) -> Result<(PathBuf, Vec<String>), String> {
        let mut options = self.part(mount, &way.place)?;
        options.extend((!way.is_magic).then(|| spec::PLAIN_SOURCE.to_owned()));
        Ok((way.place, options))
    }

    /// The options for the part of a volume that is asked for, if any; `files` are all of that.
    ///
    /// # Errors
    /// A link leads out of the volume, or may be of a container that has had only a part of it.
    pub(super) fn part(&self, mount: &Mount, files: &Path) -> Result<Vec<String>, String> {
        if mount.subpath.is_empty() || mount.r#type() != MountType::Volume {
            return Ok(Vec::new());
        }
        let refuse = |why: &str| format!("volume at {}: {} {why}", mount.target, mount.subpath);
        let top = walk(files)?.place;
        let way = Way::of(&top.join(&mount.subpath));
        let way = way.map_err(|error| refuse(&format!("can't be reached in it: {error}")))?;
        let part = way.place.strip_prefix(&top).ok().filter(|_| !way.is_magic);
        let part = part.ok_or_else(|| refuse("leads out of it"))?;
        let is_own = way.links.iter().any(|link| self.is_of_another_mount(&link.path, mount));
        if is_own || self.against_others(&top.join(&mount.subpath), &way).is_some() {
            return Err(refuse(
                "has a link on the way, where a container can write; if it is yours, name what it leads to",
            ));
        }
        let part = part.to_str().ok_or_else(|| refuse("leads to a name that is no text"))?;
        Ok(spec::part(part).into_iter().chain([spec::NO_LINKS.to_owned()]).collect())
    }

    /// Whether the container can have made a link in that mount's volume by another mount, of whatever kind.
    fn is_of_another_mount(&self, link: &Path, mount: &Mount) -> bool {
        let is_same = |one: &&Mount| (one.r#type, &one.source) == (mount.r#type, &mount.source);
        let mut same = self.all.iter().filter(is_same);
        let others = self.of_host.iter().filter(|one| one.mount.target != mount.target);
        let others = Shared::of(others.filter_map(Source::writable_folder));
        same.any(|one| one.target != mount.target && takes_links(one))
            || link.ancestors().skip(1).any(|folder| others.has(folder))
    }

    /// Whether the container is kept from a part of a folder that it can write to. A link that stays within the folder could lead
    /// a further mount there.
    fn has_guarded_part(&self, folder: &Path) -> bool {
        let folder = Shared::of([folder]);
        let within = self.of_host.iter().filter(|one| one.way.iter().any(|way| folder.is_on(way)));
        // What it may only read is all guarded, though the image's links are there.
        let is_filled_alone = |outer| takes_links(outer) && !is_writable(outer);
        let mut within = within.map(|one| one.mount);
        within.any(|outer| is_filled_alone(outer) || !self.guarded_parts(outer).is_empty())
    }

    /// What it is kept from of a mount's source, as paths from that: by what is mounted over them. An empty one stands for parts that
    /// can't be named.
    fn guarded_parts(&self, outer: &Mount) -> Vec<PathBuf> {
        if !outer.recursive.is_empty() || !outer.subpath.is_empty() {
            return vec![PathBuf::new()];
        }
        // Targets are clean, and their text is compared far faster than their parts.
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

/// The folder in which a container may have left a link, if the way leads to more than that one had.
fn overstepped(list: &Written, link: &Link, way: &Way) -> Option<PathBuf> {
    // Those are not listed, nor is what was covered in them.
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

/// As the list has them.
fn pair(first: &Path, second: &Path) -> Option<(String, String)> {
    Some((first.to_str()?.to_owned(), second.to_str()?.to_owned()))
}

/// What a copy has to know of the mounts that were asked for.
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

/// As in Docker: `project/deploy/..` is the project, whatever becomes of `deploy`.
pub(super) fn plain(path: PathBuf) -> PathBuf {
    if path.is_absolute() { clean(&path) } else { path }
}

/// Whether it can leave links in something that has a name.
fn is_listed(mount: &Mount) -> bool {
    takes_links(mount) && !mount.source.is_empty()
}

/// An empty volume gets the image's links, also where it is only read.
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

/// The host's mounts in a folder, by the places that they would have in a container that has the folder.
fn mounts_below(host: &MountTable, folder: &Path, mount: &Mount) -> Vec<PathBuf> {
    let Ok(folder) = folder.canonicalize() else { return Vec::new() };
    let others = host.entries().iter().filter(|one| one.place != folder);
    let parts = others.filter_map(|one| one.place.strip_prefix(&folder).ok());
    parts.map(|part| Path::new(&mount.target).join(part)).collect()
}

fn is_writable(mount: &Mount) -> bool {
    // What the host mounts there later comes as it is.
    let follows_host = !matches!(mount.propagation.as_str(), "" | "private" | "rprivate");
    !mount.read_only || mount.recursive == "writable" || follows_host
}

//! What a container mounts of the host's. Where it can write to a folder by one mount, or its image fills that, it could put a link to anything of
//! the host's on the way to another's source: such a source is opened beneath that folder, and so is it made and filled.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{OFlags, ResolveFlags};
use shoal_files::MountTable;
use shoal_files::shared::{Entrance, Shared, is_hosts_own, is_within, leads_out};
use shoal_files::written::Written;
use shoal_proto::v1::{ContainerSpec, Mount, MountType};
use shoal_runtime::{Origins, spec};

use super::mounts::{clean, has_own_users, volume};
use crate::node::Node;
use crate::task::payloads;

/// Files that every container is given.
const OWN_FILES: [&str; 3] = ["/etc/hostname", "/etc/hosts", "/etc/resolv.conf"];

/// The sources of one container's mounts.
pub(super) struct Sources<'a> {
    all: &'a [Mount],
    /// Of those that are made of something of the host's.
    paths: Vec<(&'a Mount, PathBuf)>,
    writable: Shared,
    /// Those that it can write to, by their numbers in `paths`.
    written: Vec<usize>,
    /// Where else the host shows those, or parts of them.
    elsewhere: Vec<PathBuf>,
    host: MountTable,
    /// Places in the container where the host has a mount that does not come along (`o=bind`).
    left_out: Vec<PathBuf>,
    /// Places in the container of the files that it is given.
    files: Vec<PathBuf>,
    has_own_users: bool,
}

/// One of them.
pub(super) enum Source {
    /// The container has no say in where it leads.
    Apart(PathBuf),
    /// With the links that are refused although they stay in the folder.
    Within(Entrance, ResolveFlags),
}

impl<'a> Sources<'a> {
    /// `all` are the container's mounts, whose volumes are there.
    ///
    /// # Errors
    /// The host's mounts can't be read.
    pub(super) fn of(
        node: &Node,
        container: &str,
        all: &'a [Mount],
        spec: &ContainerSpec,
    ) -> Result<Self, String> {
        let path = |mount: &Mount| match mount.r#type() {
            MountType::Bind => Some(PathBuf::from(&mount.source)),
            _ => node.volumes.bound(&volume(&node.volumes, container, mount)?),
        };
        let paths: Vec<_> = all.iter().filter_map(|one| Some((one, plain(path(one)?)))).collect();
        let is_written = |number: &usize| {
            let (one, path) = &paths[*number];
            takes_links(one) && !is_hosts_own(path)
        };
        let written: Vec<usize> = (0..paths.len()).filter(is_written).collect();
        let leaves_links = !written.is_empty() || all.iter().any(is_listed);
        let host = if leaves_links { MountTable::read() } else { Ok(MountTable::default()) };
        let host = host.map_err(|error| format!("read {}: {error}", MountTable::FILE))?;
        let folders = written.iter().map(|one| &paths[*one].1);
        // The host's own folders do not count, but parts of them do.
        let of_own = paths.iter().filter(|(one, path)| is_writable(one) && is_hosts_own(path));
        let parts = of_own.map(|(one, path)| path.join(&one.subpath));
        let parts: Vec<PathBuf> = parts.filter(|part| !is_hosts_own(part)).collect();
        let folders = folders.chain(&parts);
        let real = folders.clone().filter_map(|folder| folder.canonicalize().ok());
        let elsewhere: Vec<PathBuf> =
            real.flat_map(|folder| other_places(&host, &folder)).collect();
        let writable = Shared::of(&folders.chain(&elsewhere).collect::<Vec<_>>());
        let files = payloads::targets(spec).chain(OWN_FILES.map(PathBuf::from)).collect();
        let is_top_alone = |mount: &Mount| {
            let source =
                volume(&node.volumes, container, mount).map(|name| node.volumes.source(&name));
            source.is_some_and(|source| source.is_ok_and(|source| source.is_top_alone()))
        };
        let tops = paths.iter().filter(|(mount, _)| is_top_alone(mount));
        let left_out =
            tops.flat_map(|(mount, folder)| mounts_below(&host, folder, mount)).collect();
        Ok(Self {
            all,
            paths,
            writable,
            written,
            elsewhere,
            host,
            left_out,
            files,
            has_own_users: has_own_users(node, spec),
        })
    }

    /// That of a mount; none where it is nothing of the host's.
    ///
    /// # Errors
    /// It leads out of a folder that the container can write to.
    pub(super) fn find(&self, mount: &Mount) -> Result<Option<Source>, String> {
        let Some((_, path)) = self.paths.iter().find(|(one, _)| one.target == mount.target) else {
            return Ok(None);
        };
        self.at(path).map(Some).map_err(|words| format!("bind mount: {words}"))
    }

    /// Any path of the host's that the container is given.
    ///
    /// # Errors
    /// As [`Self::find`].
    pub(super) fn at(&self, path: &Path) -> Result<Source, String> {
        let refuse = |folder: &str| {
            let path = path.display();
            format!(
                "by a link {path} leads out of {folder}, which the container can write to; if the link is \
                 yours, name what it leads to"
            )
        };
        let entrance = self.writable.entrance(path).map_err(|_| refuse("a folder"))?;
        let Some(entrance) = entrance else {
            return Ok(Source::Apart(path.to_owned()));
        };
        // The runtime sees to it. This is for the words.
        if entrance.open(OFlags::PATH, ResolveFlags::empty()).is_err_and(|error| leads_out(&error))
        {
            return Err(refuse(&entrance.folder.to_string_lossy()));
        }
        // The outer one of two may be less open to the container than its mount says, and with users of its own any is.
        let is_nested = self.writable.entrances(path).nth(1).is_some();
        let is_elsewhere = self.elsewhere.contains(&entrance.folder);
        let refused = match is_nested
            || is_elsewhere
            || self.has_own_users
            || self.has_guarded_part(&entrance.folder)
        {
            true => ResolveFlags::NO_SYMLINKS,
            false => ResolveFlags::empty(),
        };
        Ok(Source::Within(entrance, refused))
    }

    /// Whether it is of a part of a volume that the container can write to by another mount too, of whatever kind, which may be of the part
    /// around it: a link there would lead to all the rest.
    pub(super) fn is_part_of_writable(&self, mount: &Mount) -> bool {
        let is_same = |one: &&Mount| (one.r#type, &one.source) == (mount.r#type, &mount.source);
        let mut same = self.all.iter().filter(is_same);
        let is_on_the_way = |path: &Path| {
            let written = self.written.iter().map(|one| &self.paths[*one]);
            let others = written.filter(|(one, _)| one.target != mount.target);
            let others: Vec<&PathBuf> = others.map(|(_, folder)| folder).collect();
            Shared::of(&others).entrances(path).next().is_some()
        };
        let of_host = self.paths.iter().find(|(one, _)| one.target == mount.target);
        !mount.subpath.is_empty()
            && (same.any(|one| one.target != mount.target && takes_links(one))
                || of_host.is_some_and(|(_, path)| is_on_the_way(&path.join(&mount.subpath))))
    }

    /// Whether the container is kept from a part of a folder that it can write to. A link that stays within the folder could lead
    /// a further mount there.
    fn has_guarded_part(&self, folder: &Path) -> bool {
        let mut within = self.paths.iter().filter(|(_, path)| is_within(path, folder));
        // What it may only read is all guarded, though the image's links are there.
        let is_filled_alone = |outer| takes_links(outer) && !is_writable(outer);
        within.any(|(outer, _)| is_filled_alone(outer) || !self.guarded_parts(outer).is_empty())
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

    /// Adds the folders in which it can leave links to the node's list, as far as they are there.
    ///
    /// # Errors
    /// There is no room for that.
    pub(super) fn list(&self, node: &Node, container: &str) -> Result<(), String> {
        let listed = node.written.add(&self.written(node, container));
        listed.map_err(|error| format!("can't note the folders that it writes to: {error}"))
    }

    fn written(&self, node: &Node, container: &str) -> Written {
        let mut written = Written::default();
        for mount in self.all.iter().filter(|one| takes_links(one)) {
            let of_host = self.find(mount).ok().flatten();
            // No file names the folder of an anonymous one, and an image may have a thousand.
            if of_host.is_none() && mount.source.is_empty() {
                continue;
            }
            let mut parts = self.guarded_parts(mount);
            // It is kept from all that its root may not read.
            parts.extend((self.has_own_users && of_host.is_some()).then(PathBuf::new));
            let mut below = PathBuf::from(&mount.subpath);
            let folders = match (of_host, volume(&node.volumes, container, mount)) {
                (Some(Source::Apart(path)), _) => vec![path],
                // A link may lead it to any other place in the one around it.
                (Some(Source::Within(Entrance { folder, rest }, _)), _) => {
                    below = rest.join(below);
                    parts
                        .iter_mut()
                        .for_each(|part| *part = clean(&folder.join(&rest).join(&part)));
                    vec![folder]
                }
                (None, Some(name)) => node.volumes.folders_of(&name),
                (None, None) => Vec::new(),
            };
            let real = folders.iter().filter_map(|folder| folder.canonicalize().ok());
            let real = real.flat_map(|folder| self.with_inner(folder, &below, mount));
            let (files, real): (Vec<_>, Vec<_>) = real.partition(|path| path.is_file());
            written.files.extend(files.iter().flat_map(|file| self.host.other_places(file)));
            written.files.extend(files);
            // A part of an overlay's upper folder is made by the first write.
            let is_folder = |path: &Path| path.is_dir() || !path.exists();
            for folder in
                real.into_iter().filter(|folder| is_folder(folder) && !is_hosts_own(folder))
            {
                written.guarded.extend(parts.iter().map(|part| place_in(&folder, part)));
                let others = other_places(&self.host, &folder);
                written.guarded.extend(others.iter().filter(|_| !parts.is_empty()).cloned());
                written.folders.extend(others.into_iter().chain([folder]));
            }
        }
        written
    }

    /// A folder, and those in it that a mount is really of. Who reads the list may trust the outer one: it is his project.
    fn with_inner(&self, folder: PathBuf, below: &Path, mount: &Mount) -> Vec<PathBuf> {
        let inner = place_in(&folder, below);
        let mounts = self.host.entries().iter().filter(|_| mount.recursive == "writable");
        let places = mounts.map(|one| one.place.clone()).filter(|one| one.starts_with(&inner));
        let mut all: Vec<PathBuf> = places.collect();
        all.extend([inner, folder]);
        all.dedup();
        all
    }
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

/// Where a mount at a part of a folder lands. A link that leads out of it here may lead to any part in a container.
fn place_in(folder: &Path, part: &Path) -> PathBuf {
    let path = clean(&folder.join(part));
    let place = path.canonicalize().unwrap_or(path);
    if place.starts_with(folder) { place } else { folder.to_owned() }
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
    !mount.read_only || mount.recursive == "writable"
}

impl Source {
    pub(super) fn exists(&self) -> bool {
        match self {
            Self::Apart(path) => path.exists(),
            Self::Within(entrance, _) => entrance.folder.join(&entrance.rest).exists(),
        }
    }

    /// Makes it a folder. Its path was `there` so far before it was judged; no link that has come since is followed.
    pub(super) fn make(&self, there: &Path) -> io::Result<()> {
        match self {
            Self::Apart(path) => {
                let rest = path.strip_prefix(there).map_err(io::Error::other)?.to_owned();
                Entrance { folder: there.canonicalize()?, rest }
                    .make_folders(ResolveFlags::NO_SYMLINKS)
            }
            Self::Within(entrance, refused) => entrance.make_folders(*refused),
        }
    }

    /// Holds what it is now.
    pub(super) fn open(&self) -> io::Result<OwnedFd> {
        match self {
            Self::Apart(path) => Ok(rustix::fs::open(
                path,
                OFlags::PATH | OFlags::CLOEXEC,
                rustix::fs::Mode::empty(),
            )?),
            Self::Within(entrance, refused) => entrance.open(OFlags::PATH, *refused),
        }
    }

    /// A part of it, or all, as the runtime takes it: a source, and options. `no_links`: on the way to that part.
    pub(super) fn mounted(self, subpath: &str, no_links: bool) -> (PathBuf, Vec<String>) {
        let (source, rest, refused) = match self {
            Self::Apart(path) => (path, PathBuf::new(), ResolveFlags::empty()),
            Self::Within(Entrance { folder, rest }, refused) => (folder, rest, refused),
        };
        let part = match subpath {
            "" => rest.to_string_lossy().into_owned(),
            _ => rest.join(subpath).to_string_lossy().into_owned(),
        };
        let no_links = no_links || !refused.is_empty();
        let options =
            spec::part(&part).into_iter().chain(no_links.then(|| spec::NO_LINKS.to_owned()));
        (source, options.collect())
    }
}

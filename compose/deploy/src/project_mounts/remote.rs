//! Stores project paths in the cluster when the project is not on a node.
//!
//! A writable path becomes a volume that is filled once, and then receives changed files (see
//! [`super::merge`]). A path keeps its volume even if a node deploys it later, and keeps its
//! directory on a node even if another machine deploys it later.

use std::io::{self, Write};
use std::path::Path;

use sha2::{Digest, Sha256};
use shoal_compose::{Errors, ProjectPath, Stack};
use shoal_proto::v1::{ClusterVolume, SourceMount, VolumeState};
use shoal_proto::volume::{PROJECT_VERSION_BYTES, is_project_version};

use super::plan::{Delivery, Location};
use super::{Cluster, Seed, is_global, mount_of, service_of};
use crate::stored_source::{absolute, below, relative};
use crate::{ProjectSource, TreeError};

/// Maximum length of the part of a volume name that repeats the path.
const MAX_SLUG_LEN: usize = 40;

/// Changes the deliveries of the paths that the cluster holds or must hold. Returns the volumes to
/// fill.
pub(super) fn store_paths(
    source: &impl ProjectSource,
    stack: &Stack,
    cluster: &Cluster<'_>,
    plan: &mut [(ProjectPath, Delivery)],
) -> Result<Vec<Seed>, Errors> {
    let written = written_paths(stack, plan);
    let finder = Finder { source, stack, cluster, dir: source.load_options(None).working_dir };
    let existing = finder.existing_data(&written);

    let mut seeds: Vec<Seed> = Vec::new();
    for (path, delivery) in plan {
        let is_shared = mount_of(&stack.spec, path).is_some_and(|mount| mount.shared_storage);
        if is_shared || !matches!(delivery, Delivery::Direct { .. } | Delivery::EachNode) {
            continue;
        }

        let written_root = outermost(&written, &path.path);
        let is_per_node = matches!(delivery, Delivery::EachNode);
        let is_too_large =
            matches!(delivery, Delivery::Direct { copy_obstacle: Some(TreeError::TooLarge) });
        let (location, seed) = match (written_root, nearest(&existing, &path.path)) {
            // An empty node ID means that every node has its own directory.
            (Some(_), Some(Location::Host { path, .. })) if is_per_node => {
                (Location::Host { path, node_id: String::new() }, None)
            }
            // The cluster already has the data.
            (Some(_), Some(location)) => (location, None),
            // The deploying node can mount the path itself.
            _ if cluster.project_node.is_some() => continue,
            // A written path without data gets a new volume, which the paths inside it share.
            (Some(root), None) => {
                check_not_hidden(path, &existing)?;
                finder.check_not_renamed(path)?;
                let seed = Seed { volume: finder.volume_name(root), path: root.to_owned() };
                let rest = below(root, &path.path).unwrap_or_default();
                let location = finder.volume_location(seed.volume.clone(), root).join(rest);
                let needs_seed = !is_per_node && source.is_dir(root).is_ok();
                (location, needs_seed.then_some(seed))
            }
            _ if is_too_large => {
                let kept = finder.unchanged_snapshot(path).map_err(|error| {
                    path.diagnostic(format!("cannot read {}: {error}", path.path))
                })?;
                *delivery = kept.map_or(Delivery::ImageCopy, Delivery::Stored);
                continue;
            }
            _ => continue,
        };

        seeds.extend(seed.filter(|seed| !seeds.contains(seed)));
        *delivery = Delivery::Stored(location);
    }
    Ok(seeds)
}

/// Returns the paths that services write to, except for copies and shared storage. A read-only
/// directory around such a path counts too, because its tasks must see those writes.
fn written_paths(stack: &Stack, plan: &[(ProjectPath, Delivery)]) -> Vec<ProjectPath> {
    let written = plan.iter().filter(|(path, delivery)| {
        let mount = mount_of(&stack.spec, path);
        mount.is_some_and(|mount| !mount.read_only && !mount.shared_storage)
            && !matches!(delivery, Delivery::Copy(_))
    });
    let mut written: Vec<ProjectPath> = written.map(|(path, _)| path.clone()).collect();

    let mut enclosing = Vec::new();
    for (path, delivery) in plan {
        let sees_writes = match delivery {
            Delivery::Direct { copy_obstacle: Some(TreeError::WrittenByService { .. }) } => true,
            // A single node tries no copy, so it names no obstacle.
            Delivery::Direct { copy_obstacle: None } => !path.live,
            _ => false,
        };
        let contains_written = written.iter().any(|inner| below(&path.path, &inner.path).is_some());
        if sees_writes && contains_written && outermost(&written, &path.path).is_none() {
            enclosing.push(path.clone());
        }
    }
    written.extend(enclosing);
    written
}

/// Returns the outermost of `roots` that contains `path`.
fn outermost<'a>(roots: &'a [ProjectPath], path: &str) -> Option<&'a str> {
    roots
        .iter()
        .map(|root| root.path.as_str())
        .filter(|root| below(root, path).is_some())
        .min_by_key(|root| root.len())
}

/// Returns the location of `path` within the innermost path that has data.
fn nearest(existing: &[(String, Location)], path: &str) -> Option<Location> {
    let outer = existing.iter().filter_map(|(root, location)| Some((below(root, path)?, location)));
    outer.min_by_key(|(rest, _)| rest.len()).map(|(rest, location)| location.clone().join(rest))
}

/// Fails if a new volume for `path` would lack the data that is stored for a path inside it.
fn check_not_hidden(path: &ProjectPath, existing: &[(String, Location)]) -> Result<(), Errors> {
    let Some((inner, _)) = existing.iter().find(|(inner, _)| below(&path.path, inner).is_some())
    else {
        return Ok(());
    };
    Err(Errors::from(path.diagnostic(format!(
        "a new volume for {} would hide the data that the cluster has for {inner}; mount the \
         subdirectories separately",
        path.path
    ))))
}

impl Location {
    fn join(mut self, rest: &str) -> Self {
        let (Self::Volume { subpath: path, .. }
        | Self::Snapshot { subpath: path, .. }
        | Self::Host { path, .. }) = &mut self;
        if !path.is_empty() && !rest.is_empty() {
            path.push('/');
        }
        path.push_str(rest);
        self
    }
}

/// Returns whether `volume` holds data. A failed import leaves a new volume without users.
pub(super) fn is_in_use(volume: &ClusterVolume) -> bool {
    match volume.state() {
        VolumeState::Removed => false,
        VolumeState::New => volume.users.iter().any(|user| !user.former),
        _ => true,
    }
}

/// Looks up where the cluster holds project paths, and names the volumes for new paths.
struct Finder<'a, S> {
    source: &'a S,
    stack: &'a Stack,
    cluster: &'a Cluster<'a>,
    /// The project directory.
    dir: &'a str,
}

impl<S: ProjectSource> Finder<'_, S> {
    /// Returns the project paths for which the cluster has data, the most reliable match first.
    fn existing_data(&self, written: &[ProjectPath]) -> Vec<(String, Location)> {
        let mut found = Vec::new();
        // A relocation that failed or was rolled back leaves a volume with outdated data.
        let movable = written.iter().filter(|path| !self.stays_on_node(&path.path));
        let ancestors = movable.flat_map(|path| Path::new(&path.path).ancestors());
        for root in ancestors.filter_map(Path::to_str) {
            let name = self.volume_name(root);
            if self.cluster.has_volume(&name) {
                found.push((root.to_owned(), self.volume_location(name, root)));
            }
        }

        let previous = self.cluster.previous.iter().filter(|old| !old.read_only);
        found.extend(
            previous
                .filter_map(|old| Some((absolute(self.dir, &old.path), self.location_of(old)?))),
        );
        found.extend(
            written
                .iter()
                .filter_map(|path| Some((path.path.clone(), self.find_by_service(path)?))),
        );

        // A node mounts its own checkout, and the managers check that this leaves no data behind.
        if self.cluster.project_node.is_some() || self.cluster.relocates {
            found.retain(|(_, location)| !matches!(location, Location::Host { .. }));
        }
        found
    }

    /// Returns whether `path` overlaps a path that services must keep writing to in a node's checkout.
    fn stays_on_node(&self, path: &str) -> bool {
        let mut written = self.cluster.previous.iter().filter(|old| !old.read_only);
        let overlaps = |other: &str| below(other, path).or(below(path, other)).is_some();
        !self.cluster.relocates
            && written
                .any(|old| !old.node_id.is_empty() && overlaps(&absolute(self.dir, &old.path)))
    }

    /// Returns the writable mount that the same service has at the same target.
    fn previous_mount(&self, path: &ProjectPath) -> Option<&SourceMount> {
        let service = &service_of(&self.stack.spec, path)?.name;
        let mut written = self.cluster.previous.iter().filter(|old| !old.read_only);
        written.find(|old| old.service == *service && old.target == path.target)
    }

    /// Fails if a new volume for `path` would replace the data of another path. Renaming a local
    /// directory does not move the data in the cluster.
    fn check_not_renamed(&self, path: &ProjectPath) -> Result<(), Errors> {
        let old = self.previous_mount(path).filter(|old| self.location_of(old).is_some());
        // A commit cannot pass a flag. The leader holds it for approval instead.
        let is_allowed = self.cluster.relocates || self.source.git_sync().is_some();
        let Some(old) = old.filter(|_| !is_allowed) else { return Ok(()) };

        let place = match old.volume.as_str() {
            "" => format!("{} on its node", old.host_path),
            name => format!("volume {name}"),
        };
        Err(Errors::from(path.diagnostic(format!(
            "service {} has its data in {place}, and would start over with a copy of {}; mount \
             {:?} as before, or run \"ctl stack deploy --relocate-paths\" to leave the data \
             behind",
            old.service, path.path, old.path
        ))))
    }

    /// Returns where the data of the previous mount `old` is, or `None` if it has no host path and
    /// no volume in use.
    fn location_of(&self, old: &SourceMount) -> Option<Location> {
        let SourceMount { host_path: path, node_id, volume: name, subpath, .. } = old.clone();
        match path.is_empty() {
            true => self.cluster.has_volume(&name).then_some(Location::Volume { name, subpath }),
            false => Some(Location::Host { path, node_id }),
        }
    }

    /// Finds data by the service that mounted it. This covers removed stacks, and paths outside the
    /// project directory, which differ between machines.
    fn find_by_service(&self, path: &ProjectPath) -> Option<Location> {
        let service = &service_of(&self.stack.spec, path)?.name;
        let is_outside = below(self.dir, &path.path).is_none();
        if let Some(old) = self.previous_mount(path) {
            // Within the project directory, another path is a deliberate change.
            return self.location_of(old).filter(|_| is_outside || old.path.starts_with('/'));
        }

        let prefix = format!("{}_", self.stack.spec.name);
        let suffix = format!("/{}", relative(self.dir, &path.path));
        let candidates = self.cluster.volumes.iter().filter(|volume| {
            let is_seeded = volume.name.starts_with(&self.volume_prefix());
            let is_host_path = volume.name.starts_with('/');
            let is_outside_volume = is_outside && is_seeded;
            is_in_use(volume) && (is_host_path || is_outside_volume)
        });

        let uses =
            candidates.flat_map(|volume| volume.users.iter().map(move |user| (volume, user)));
        let ranked = uses.filter_map(|(volume, user)| {
            let is_same_mount = user.service == *service && user.target == path.target;
            let has_same_path = volume.name.ends_with(&suffix);
            let is_renamed = has_same_path && user.former && user.service.starts_with(&prefix);
            let version = volume.meta.map(|meta| meta.version);
            // The criteria for the best match, most important first.
            let is_current_user = !user.former;
            let rank = (is_current_user, is_same_mount, has_same_path, version);
            (is_same_mount || is_renamed).then_some((rank, volume))
        });

        let (_, volume) = ranked.max_by_key(|(rank, _)| *rank)?;
        Some(match volume.name.starts_with('/') {
            true => Location::Host { path: volume.name.clone(), node_id: volume.node_id.clone() },
            false => self.volume_location(volume.name.clone(), &path.path),
        })
    }

    fn volume_prefix(&self) -> String {
        format!("{}_project-", self.stack.spec.name)
    }

    /// Returns a name that is the same in every checkout, and distinct for each path.
    fn volume_name(&self, path: &str) -> String {
        let prefix = self.volume_prefix();
        let path = relative(self.dir, path);
        let words = path.split(|letter: char| !letter.is_ascii_alphanumeric());
        let mut slug = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-");
        slug.truncate(MAX_SLUG_LEN);
        // Different paths can have the same slug, so a hash is added unless the slug is the path
        // itself.
        match slug == path {
            true => format!("{prefix}{slug}"),
            false => format!("{prefix}{slug}.{}", hex::encode(&Sha256::digest(&path)[..4])),
        }
    }

    /// Returns where `root` is in its own volume: a file keeps its name.
    fn subpath(&self, root: &str) -> String {
        let is_file = self.source.is_dir(root).is_ok_and(|is_dir| !is_dir);
        root.rsplit('/').next().filter(|_| is_file).unwrap_or_default().to_owned()
    }

    fn volume_location(&self, name: String, root: &str) -> Location {
        Location::Volume { name, subpath: self.subpath(root) }
    }

    /// Returns the volume in which release 0.2 has stored a large read-only path, if the files are
    /// unchanged. Moving them to an image would replace the tasks.
    fn unchanged_snapshot(&self, path: &ProjectPath) -> io::Result<Option<Location>> {
        let service = service_of(&self.stack.spec, path).filter(|service| !is_global(service));
        let Some(service) = service else { return Ok(None) };

        let old = self.cluster.previous.iter().find(|old| {
            old.service == service.name
                && old.target == path.target
                && is_project_version(&self.stack.spec.name, &old.volume)
        });
        let Some(old) = old else { return Ok(None) };

        let name = self.snapshot_name(&path.path)?;
        let is_unchanged = name == old.volume && self.cluster.has_volume(&name);
        Ok(is_unchanged.then(|| Location::Snapshot { name, subpath: self.subpath(&path.path) }))
    }

    /// Returns the name of the volume that has the present contents of `path`.
    fn snapshot_name(&self, path: &str) -> io::Result<String> {
        let mut hasher = HashWriter(Sha256::new());
        let with_times = false;
        let write_archive = self.source.archive(self.stack, path, with_times)?;
        write_archive(&mut hasher)?;

        let version = hex::encode(&hasher.0.finalize()[..PROJECT_VERSION_BYTES]);
        Ok(format!("{}.{version}", self.volume_name(path)))
    }
}

pub(crate) struct HashWriter(pub(crate) Sha256);

impl Write for HashWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

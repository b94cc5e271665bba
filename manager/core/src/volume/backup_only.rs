//! Gives a record to data that a backup policy covers but that no task claims: shared storage,
//! read-only project paths, system paths, and the host paths of global services.
//!
//! Such a record pins no task. Its node is the node that runs the backups. Shared storage also has a
//! record without a policy, to remember the image that has written it.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;

use shoal_proto::spec::pinning::{is_system_path, is_system_storage};
use shoal_proto::spec::volume::{self, Kind};
use shoal_proto::v1::{Mount, MountType, NodeState, TaskState, VolumeState};
use shoal_proto::{NodeId, VolumeId};

use super::mounts::{self, FIRST_SLOT};
use super::user_images;
use super::written_sources::{SlotSources, WrittenSources};
use crate::clock_random::Context;
use crate::store::{Changes, Object, Service, Store, Volume};

/// Where the data of a name is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Location {
    /// On storage that several nodes can reach.
    Shared,
    /// In a project's directory on this node.
    Project(NodeId),
    /// In a system path, or a global service's host path, on this node.
    PerNode(NodeId),
}

/// The services that mount some data, each with its mount.
type Users<'a> = Vec<(&'a Service, &'a Mount)>;

/// Returns the records as they should be, and deletes those that are of no further use.
pub(super) fn records(
    store: &Store,
    is_covered: impl Fn(&Volume) -> bool,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Vec<Volume> {
    let mut records = BTreeMap::new();
    let mut names = BTreeSet::new();
    for ((name, location), users) in unclaimed_data(store) {
        let Some(mut volume) = build_record(store, &name, location, &users) else { continue };
        if !names.insert(volume.unique_name()) {
            continue;
        }
        // An image is no reason to take over the record of local data with the same name.
        let is_needed = match store.volume(volume.id) {
            Some(old) => old.storage.backup_only,
            None => has_pinned_writer(&volume, &users),
        };
        if !is_needed && !is_covered(&volume) {
            continue;
        }

        if volume.copy_id.is_empty() {
            let new = Volume::new(&name, context);
            (volume.id, volume.copy_id) = (new.id, new.copy_id);
        }
        records.insert(volume.id, volume);
    }

    for old in store.volumes().filter(|volume| volume.storage.backup_only && !volume.is_unwritten())
    {
        if records.contains_key(&old.id) || old.running_operation().is_some() {
            continue;
        }
        let remembers_image =
            old.users.iter().any(|user| !user.image.is_empty()) && old.storage.shared;
        if old.operation.is_none() && old.backup.succeeded_at.is_none() && !remembers_image {
            changes.delete(&Object::Volume(Arc::clone(old)));
            continue;
        }

        let mut volume = (**old).clone();
        volume.users.iter_mut().for_each(|user| user.former = true);
        records.insert(volume.id, volume);
    }

    records.into_values().collect()
}

/// Returns whether the record has the image of a service that writes to the data.
fn has_pinned_writer(volume: &Volume, users: &Users<'_>) -> bool {
    users.iter().any(|(service, mount)| {
        let user = volume.user(&service.spec.name);
        volume.storage.shared && !mount.read_only && user.is_some_and(|user| !user.image.is_empty())
    })
}

/// Returns the data that services mount but no task claims, by name and location.
fn unclaimed_data(store: &Store) -> BTreeMap<(String, Location), Users<'_>> {
    let mut data: BTreeMap<_, Users<'_>> = BTreeMap::new();
    let mut sources = WrittenSources::default();
    for service in store.services().filter(|service| !service.removing) {
        let written = LazyCell::new(|| sources.get(store, service, FIRST_SLOT));
        for mount in mounts::of_service(service).filter(|mount| !mount.disposable) {
            let Some(name) = mounts::source(service, mount, FIRST_SLOT) else { continue };
            for location in locations(store, service, mount, &name, &written) {
                data.entry((name.clone(), location)).or_default().push((service, mount));
            }
        }
    }
    data
}

/// Returns where a mount's data is, or nothing if its tasks claim it or it holds no data.
fn locations(
    store: &Store,
    service: &Service,
    mount: &Mount,
    name: &str,
    written: &impl Deref<Target = SlotSources>,
) -> BTreeSet<Location> {
    let is_dataless = is_system_path(name) && !is_system_storage(name);
    if name.is_empty() || is_dataless || mounts::has_slot_template(service, mount) {
        return BTreeSet::new();
    }

    let is_written =
        || written.overlapping(name).iter().any(|outer| Path::new(name).starts_with(outer));
    let location = match mount.r#type() {
        MountType::Volume => is_network_volume(store, mount, name).then_some(Location::Shared),
        MountType::Bind if is_system_path(name) => return on_each_node(store, service),
        MountType::Bind if mount.shared_storage => Some(Location::Shared),
        MountType::Bind if !mount.node_id.is_empty() && !is_written() => {
            project_node(store, service, mount, name).map(Location::Project)
        }
        MountType::Bind if service.is_global() && !mount.read_only => {
            return on_each_node(store, service);
        }
        MountType::Bind | MountType::Tmpfs | MountType::Image => None,
    };
    location.into_iter().collect()
}

fn on_each_node(store: &Store, service: &Service) -> BTreeSet<Location> {
    task_nodes(store, service).map(|(node, _)| Location::PerNode(node)).collect()
}

fn is_network_volume(store: &Store, mount: &Mount, name: &str) -> bool {
    let declared = mount.volume.as_ref().and_then(|own| volume::source(&own.options).ok());
    match declared.map_or(Kind::Dir, |source| source.kind) {
        Kind::Shared => true,
        Kind::Memory => false,
        Kind::Bind | Kind::Device => mount.shared_storage,
        Kind::Dir => {
            let mut copies = store.copies(name).map(|(_, copy)| copy).peekable();
            copies.peek().is_some()
                && copies
                    .all(|copy| copy.external_storage && (copy.portable || mount.shared_storage))
        }
    }
}

/// Returns the node that a project was deployed on or, if that is lost, the node of its record.
fn project_node(store: &Store, service: &Service, mount: &Mount, name: &str) -> Option<NodeId> {
    let host = store.host(&mount.node_id).map(|node| node.id);
    let recorded = || {
        let users = store
            .volumes_named(name)
            .filter_map(|volume| Some((volume.user(&service.spec.name)?.former, volume.node?)));
        // A record that the service still uses sorts before one that it used formerly.
        users.min().map(|(_, node)| node)
    };
    host.filter(|node| is_ready(store, *node)).or_else(recorded).or(host)
}

fn is_ready(store: &Store, node: NodeId) -> bool {
    store.node(node).is_some_and(|node| node.status.state() == NodeState::Ready)
}

/// Returns the nodes on which the service's tasks have started, and whether each task is live.
fn task_nodes(store: &Store, service: &Service) -> impl Iterator<Item = (NodeId, bool)> {
    let tasks = store.service_tasks(service.id);
    let started = tasks
        .filter(|task| task.state() >= TaskState::Running && task.state() != TaskState::Rejected);
    started.filter_map(|task| Some((task.node?, task.is_live())))
}

/// Returns the record of some data, which has no copy ID if it is new. Returns `None` if no node is
/// known to reach the data, or if it has a record that tasks claim.
fn build_record(
    store: &Store,
    name: &str,
    location: Location,
    users: &Users<'_>,
) -> Option<Volume> {
    let (old, node) = match location {
        Location::Project(node) | Location::PerNode(node) => (store.volume_on(name, node), node),
        Location::Shared => locate_shared(store, name, users)?,
    };

    let mut volume = match old {
        Some(old) if old.storage.backup_only => (**old).clone(),
        // The mount has become read-only or shared since a task claimed the record.
        Some(old) if is_abandoned(store, old, users) => (**old).clone(),
        Some(_) => return None,
        None => Volume::with_id(VolumeId::from_bits(0), name),
    };

    volume.users.iter_mut().for_each(|user| user.former = true);
    for (service, mount) in users {
        volume.add_user(&service.spec.name, None, &mount.target);
    }
    if location == Location::Shared {
        user_images::observe(store, &mut volume);
    }
    if volume.running_operation().is_some() {
        return Some(volume);
    }

    if let Some(node) = store.node(node) {
        volume.node_name.clone_from(&node.spec.name);
    }
    volume.node = Some(node);
    volume.state = VolumeState::Ready;
    volume.source.clone_from(&users.first()?.1.source);
    volume.per_node = matches!(location, Location::PerNode(_));

    let mut declared = users.iter().filter_map(|(_, mount)| mount.volume.as_ref());
    let declared = declared.find(|own| !own.options.is_empty());
    volume.storage.options = declared.map(|own| own.options.clone()).unwrap_or_default();
    volume.storage.backup_only = true;
    volume.storage.shared = location == Location::Shared;
    Some(volume)
}

/// Returns the existing record of shared storage, and the best node to run its backups.
fn locate_shared<'a>(
    store: &'a Store,
    name: &'a str,
    users: &Users<'_>,
) -> Option<(Option<&'a Arc<Volume>>, NodeId)> {
    let old = store.volumes_named(name).find(|volume| volume.storage.shared);
    let current = old.and_then(|old| old.node);

    // Only the users on the record's node can be paused.
    let nodes = users.iter().flat_map(|(service, mount)| {
        task_nodes(store, service).map(move |(node, live)| (node, live && !mount.read_only))
    });
    let (node, _) = nodes
        .chain(current.map(|node| (node, false)))
        .max_by_key(|(node, writes)| (is_ready(store, *node), *writes, Some(*node) == current))?;

    let old = store.volume_on(name, node).or(old).or_else(|| store.volume_by_name(name));
    Some((old, node))
}

/// Returns whether a record has no claims, and none of its services will claim it again.
fn is_abandoned(store: &Store, volume: &Volume, users: &Users<'_>) -> bool {
    let never_claims = |name: &str| {
        let mut own = users.iter().filter(|(service, _)| service.spec.name == name);
        own.any(|(_, mount)| volume.is_path() && mount.read_only)
    };
    volume.services().all(never_claims)
        && volume.running_operation().is_none()
        && store.volume_tasks(volume.id).next().is_none()
}

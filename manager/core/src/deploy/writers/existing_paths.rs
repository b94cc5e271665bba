//! Places a service that begins to write to a host path on the node where that path has data.
//!
//! The API asks the nodes before the deploy. The deploy then records the path as adopted, and the
//! scheduler follows that record like any other.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_proto::NodeId;
use shoal_proto::spec::template::has_placeholders;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    Mount, MountType, NodeAvailability, NodeState, ServiceSpec, VolumeReplicas, VolumeState,
};

use super::changed_services;
use crate::clock_random::Context;
use crate::deploy::DeployError;
use crate::rules::placement::PlacementRules;
use crate::rules::version;
use crate::store::{Changes, Node, Service, Store, Volume};
use crate::volume::{claim, describe, mounts, node_names};

/// The first protocol version whose nodes look for host paths.
const FIRST_PROTOCOL: u32 = 12;

/// The nodes' answers about new host paths.
#[derive(Debug, Clone, Default)]
pub struct PathSurvey {
    /// The paths that the nodes were asked for.
    pub paths: BTreeSet<String>,
    /// For each node that has answered, its paths with data, and the identity of each.
    pub answers: BTreeMap<NodeId, BTreeMap<String, String>>,
    /// The node on which the user runs the command, unless the client is remote.
    pub deploying_node: Option<NodeId>,
}

/// Returns the host paths that the `requested` specs begin to write to, if their node is a choice.
#[must_use]
pub fn new_host_paths(store: &Store, requested: &[&ServiceSpec]) -> BTreeSet<String> {
    if store.nodes().nth(1).is_none() {
        return BTreeSet::new();
    }
    let mut paths = BTreeSet::new();
    for spec in requested {
        let old = store.service_by_name(&spec.name).filter(|old| !old.removing);
        let known: Vec<String> =
            old.iter().flat_map(|old| written_paths(&old.spec)).map(|(path, _)| path).collect();
        paths
            .extend(written_paths(spec).map(|(path, _)| path).filter(|path| !known.contains(path)));
    }
    paths
}

/// Returns the normalized absolute paths that all tasks of `spec` write to on one node.
fn written_paths(spec: &ServiceSpec) -> impl Iterator<Item = (String, &Mount)> {
    let mode = spec.mode.and_then(|mode| mode.mode);
    let is_global = matches!(mode, Some(Mode::Global(_) | Mode::GlobalJob(_)));
    let written = mounts::of_task(spec.task()).filter(move |mount| {
        let is_per_task =
            mount.replicas() == VolumeReplicas::Separate || has_placeholders(&mount.source);
        let is_free_path = mount.r#type() == MountType::Bind && mount.node_id.is_empty();
        is_free_path && mount.is_node_local() && !mount.read_only && !is_per_task && !is_global
    });
    written.map(|mount| {
        let path: PathBuf = Path::new(&mount.source).components().collect();
        (path.to_string_lossy().into_owned(), mount)
    })
}

/// Adds a record to `changes` for each surveyed path of a changed service that has data on a node.
/// Returns warnings about nodes that are too old to answer.
///
/// # Errors
///
/// Returns an error if several nodes have data and none is preferred, if no node has all of it, or if
/// the data may be on a node that has not answered.
pub fn adopt_existing_paths(
    store: &Store,
    survey: &PathSurvey,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<Vec<String>, DeployError> {
    if survey.paths.is_empty() {
        return Ok(Vec::new());
    }
    let mut adoption = Adoption { store, survey, records: Vec::new(), warnings: Vec::new() };
    for service in changed_services(changes) {
        adoption.place(&service, context)?;
    }

    adoption.records.into_iter().for_each(|record| changes.put(context, record));
    Ok(adoption.warnings)
}

struct Adoption<'a> {
    store: &'a Store,
    survey: &'a PathSurvey,
    records: Vec<Volume>,
    warnings: Vec<String>,
}

/// The nodes that have data under each volume name or host path of a service.
type Locations = BTreeMap<String, BTreeSet<NodeId>>;

impl Adoption<'_> {
    /// Records the surveyed paths of `service` on the node that has their data.
    fn place(&mut self, service: &Service, context: &mut Context<'_>) -> Result<(), DeployError> {
        let store = self.store;
        let rules = PlacementRules::ignoring_image(service, service.spec.task());
        let eligible = store.nodes().filter(|node| rules.violation(node).is_none());
        let eligible: Vec<&Node> = eligible.map(|node| &**node).collect();

        let mut locations = self.recorded_locations(service, &eligible);
        let mut found = Vec::new();
        for (path, mount) in written_paths(&service.spec) {
            let is_new = self.survey.paths.contains(&path) && !locations.contains_key(&path);
            if !is_new || self.is_known(service, &path, &eligible) {
                continue;
            }
            let holders = self.holders(service, &path, &eligible)?;
            if !holders.is_empty() {
                locations.insert(path.clone(), holders);
                found.push((path, mount));
            }
        }
        if found.is_empty() {
            return Ok(());
        }

        let node = self.choose(service, &locations, &eligible)?;
        for (path, mount) in found {
            // The path may have been shared storage until now.
            let mut record = match store.volume_on(&path, node.id) {
                Some(old) if old.storage.backup_only => {
                    Volume { per_node: false, ..claim::from_backup_record(old) }
                }
                _ => Volume::new(&path, context),
            };
            record.source.clone_from(&mount.source);
            record.relocate(node, record.next_copy_id(node, context), VolumeState::Adopting);
            record.add_user(&service.spec.name, None, &mount.target);
            self.records.push(record);
        }
        Ok(())
    }

    /// Returns where records and project paths already put the data that `service` writes to.
    fn recorded_locations(&self, service: &Service, eligible: &[&Node]) -> Locations {
        let is_eligible = |id: &NodeId| eligible.iter().any(|node| node.id == *id);
        let mut locations = Locations::new();
        for mount in mounts::of_service(service).filter(|mount| mount.is_node_local()) {
            let Some(name) = mounts::source(service, mount, mounts::FIRST_SLOT) else { continue };
            let stored = self.store.volumes_named(&name).map(|record| &**record);
            let records = stored.chain(self.records.iter().filter(|record| record.name == name));
            let written =
                records.filter(|record| !record.is_unwritten() && !record.storage.backup_only);

            let project_node = self.store.host(&mount.node_id).map(|node| node.id);
            let nodes = written.filter_map(|record| record.node).chain(project_node);
            let nodes: BTreeSet<NodeId> = nodes.filter(is_eligible).collect();
            if !nodes.is_empty() {
                locations.insert(name, nodes);
            }
        }
        locations
    }

    /// Returns whether the scheduler has a record or a node's report to place `path` by.
    fn is_known(&self, service: &Service, path: &str, eligible: &[&Node]) -> bool {
        let is_on_removed_node =
            |record: &Volume| record.node.is_some_and(|node| self.store.node(node).is_none());
        let pins_tasks = |record: &&Arc<Volume>| !record.storage.shared;
        let mut records = self.store.volumes_named(path).filter(pins_tasks);
        records
            .any(|record| record.user(&service.spec.name).is_some() || is_on_removed_node(record))
            || eligible.iter().any(|node| {
                self.store.volume_on(path, node.id).filter(pins_tasks).is_some()
                    || node.copy(path).is_some_and(|copy| !copy.stale)
            })
    }

    /// Returns the nodes to which the data of `path` restricts the service, or none if it does not.
    fn holders(
        &mut self,
        service: &Service,
        path: &str,
        eligible: &[&Node],
    ) -> Result<BTreeSet<NodeId>, DeployError> {
        let mut holders = BTreeSet::new();
        let mut identities = BTreeSet::new();
        let mut silent = Vec::new();
        for node in eligible {
            let Some(answer) = self.survey.answers.get(&node.id) else {
                silent.push(*node);
                continue;
            };
            // An operator has given up a stale copy.
            let identity = answer.get(path).filter(|_| node.copy(path).is_none());
            holders.extend(identity.map(|_| node.id));
            identities.insert(identity);
        }

        if holders.is_empty() && !silent.is_empty() && eligible.len() > 1 {
            // Refusing for a node that is too old would block such deploys for a whole upgrade.
            let unchecked = silent.iter().find(|node| {
                node.status.state() != NodeState::Ready || version::supports(node, FIRST_PROTOCOL)
            });
            if let Some(node) = unchecked {
                return Err(DeployError::PathUnchecked {
                    service: service.spec.name.clone(),
                    path: path.to_owned(),
                    node: node.spec.name.clone(),
                });
            }
            self.warnings.push(format!(
                "service {} starts with an empty {path}, which could not be looked for on {}; if the \
                 data is there, run \"ctl volume adopt {path} --node NODE\"",
                service.spec.name,
                node_names(self.store, silent.iter().map(|node| node.id))
            ));
        }
        let is_one_directory = holders.len() > 1 && identities.len() == 1;
        Ok(if is_one_directory { BTreeSet::new() } else { holders })
    }

    /// Returns the only node that has all of the data, or else the deploying node if it has.
    fn choose<'n>(
        &self,
        service: &Service,
        locations: &Locations,
        eligible: &[&'n Node],
    ) -> Result<&'n Node, DeployError> {
        let has_all = |node: &&Node| locations.values().all(|nodes| nodes.contains(&node.id));
        let candidates: Vec<&Node> = eligible.iter().copied().filter(has_all).collect();
        let is_preferred = |node: &&Node| {
            let is_deploying = self.survey.deploying_node == Some(node.id);
            candidates.len() == 1
                || (is_deploying && node.spec.availability() == NodeAvailability::Active)
        };

        candidates.iter().copied().find(is_preferred).ok_or_else(|| {
            let described = locations.iter().map(|(name, nodes)| {
                let nodes = node_names(self.store, nodes.iter().copied());
                format!("{} has data on {nodes}", describe(name))
            });
            DeployError::PathsUndecided {
                service: service.spec.name.clone(),
                locations: described.collect(),
            }
        })
    }
}

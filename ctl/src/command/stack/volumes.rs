//! Finds and removes a stack's volumes for `ctl stack rm -v`.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use shoal_docker::filter::wildcard;
use shoal_proto::v1::{
    ClusterVolume, ClusterVolumeRequest, GetInfoRequest, ListNodesRequest, ListTasksRequest,
    ListVolumesRequest, NodeState, StackSpec, Volume, VolumeCopy, VolumeRequest,
};
use shoal_proto::volume::{anonymous_creator, copy_id};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use crate::client::Client;
use crate::command::volume::records;
use crate::stream_resume::RETRY_INTERVAL;
use crate::ui::batch_errors::{Batch, concurrently};
use crate::ui::output;

/// How long to retry while the node still considers a volume in use by the removed tasks.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// Label that the managers set on everything a stack creates.
const STACK_LABEL: &str = "com.docker.stack.namespace";
/// Precedes the number in the name of a copy that a node has set aside.
const STALE_MARKER: &str = ".stale-";

/// The volumes that belong to one stack.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct StackVolumes {
    stack: String,
    /// Full names of the stack's services.
    services: Vec<String>,
    /// Volume name patterns, with template placeholders replaced by `*`.
    names: Vec<String>,
    /// Patterns to keep: external volumes, even if this stack once created them, and volumes of
    /// other stacks.
    external: Vec<String>,
    /// The volumes that were filled when the stack was cloned.
    copied: Vec<String>,
    /// Names of the anonymous volumes of the stack's tasks, by node ID.
    anonymous: BTreeMap<String, BTreeSet<String>>,
}

/// The data that the removal of a stack's volumes deletes, as lines for a prompt.
pub(super) struct DeletedData {
    pub(super) named: Vec<String>,
    pub(super) anonymous: Vec<String>,
}

/// A stack's volumes on one node.
struct NodeVolumes {
    name: String,
    is_local: bool,
    /// `None` if the node is unreachable. `volumes` then has only the names that it last reported.
    client: Option<Client>,
    volumes: Vec<Volume>,
    /// Names of the anonymous volumes, some of which the node may have deleted already.
    anonymous: BTreeSet<String>,
}

impl StackVolumes {
    /// Collects the volumes of `stack`, which is one of `specs`. Call it before removing the stack.
    /// The stacks in `removed_before` will be gone by then, so they do not keep a volume that they
    /// share.
    pub(super) async fn load(
        client: &mut Client,
        specs: &[StackSpec],
        stack: &str,
        removed_before: &[String],
    ) -> Result<Self, Status> {
        let (matching, others): (Vec<&StackSpec>, Vec<_>) = specs
            .iter()
            .filter(|spec| !removed_before.contains(&spec.name))
            .partition(|spec| spec.name == stack);
        let Some(spec) = matching.first() else { return Ok(Self::default()) };

        let mut volumes = Self::created_by(spec, &others);
        let request =
            ListTasksRequest { stack: stack.to_owned(), omit_specs: true, ..Default::default() };
        for task in client.list(request).await? {
            let names = task.status.unwrap_or_default().anonymous_volumes;
            volumes.anonymous.entry(task.node_id).or_default().extend(names);
        }

        // No task knows the copies that a move or a restore has made.
        let mut recorded = records::list(client).await?;
        recorded.retain(|record| volumes.is_own_anonymous(record));
        for record in recorded {
            let stale = record.stale_copies.into_iter().map(|copy| copy.node_id);
            for node in stale.chain([record.node_id]) {
                volumes.anonymous.entry(node).or_default().insert(record.name.clone());
            }
        }
        Ok(volumes)
    }

    /// Selects the stack's non-external volumes that no other stack declares. The label alone is
    /// not enough, because it names the last stack that mounted the volume.
    fn created_by(spec: &StackSpec, others: &[&StackSpec]) -> Self {
        let names = |external: bool| {
            let matching = spec.volumes.iter().filter(|volume| volume.external == external);
            matching.map(|volume| pattern(&volume.name)).collect::<Vec<_>>()
        };

        // Use other stacks' names literally, because their patterns would match too much.
        let shared =
            others.iter().flat_map(|other| &other.volumes).map(|volume| volume.name.clone());
        let external = names(true).into_iter().chain(shared).collect();

        let services =
            spec.services.iter().map(|service| format!("{}_{}", spec.name, service.name));
        Self {
            stack: spec.name.clone(),
            services: services.collect(),
            names: names(false),
            external,
            copied: spec.clone_origin.iter().flat_map(|origin| origin.volumes.clone()).collect(),
            anonymous: BTreeMap::new(),
        }
    }

    fn matches_name(&self, name: &str) -> bool {
        let fits =
            |pattern: &String| wildcard(pattern, name) || wildcard(pattern, source_name(name));
        self.names.iter().any(fits) && !self.external.iter().any(fits)
    }

    /// Returns whether `volume` belongs to the stack, by both name and label.
    fn owns(&self, volume: &Volume) -> bool {
        // A volume that was filled from a project path or by a clone has no label until a task mounts
        // it. Neither has the stale copy that a restore makes of it.
        let name = without_suffix(&volume.name, STALE_MARKER).to_owned();
        let is_project_path =
            name.starts_with(&format!("{}_project-", self.stack)) && self.names.contains(&name);
        let is_seeded = is_project_path || self.copied.contains(&name);
        self.matches_name(&volume.name)
            && volume.labels.get(STACK_LABEL).map_or(is_seeded, |owner| *owner == self.stack)
    }

    fn is_own_anonymous(&self, record: &ClusterVolume) -> bool {
        anonymous_creator(&record.name).is_some()
            && record.anonymous_mounts.iter().any(|entry| entry.stack == self.stack)
    }

    /// Returns whether `volume` is an unused anonymous volume that a service of the stack has left.
    fn has_left(&self, volume: &Volume) -> bool {
        let is_unused = volume.used_by.is_empty() && volume.services.is_empty();
        volume.anonymous && is_unused && volume.labels.get(STACK_LABEL) == Some(&self.stack)
    }

    /// Returns the stack's volumes on each node, and the records of those whose node was removed.
    async fn find(
        &self,
        client: &mut Client,
    ) -> anyhow::Result<(Vec<NodeVolumes>, Vec<ClusterVolume>)> {
        let local_node_id = client.control.get_info(GetInfoRequest {}).await?.into_inner().node_id;
        let nodes = client.list(ListNodesRequest::default()).await?;

        let mut used_records = records::list(client).await?;
        used_records.retain(|record| {
            (self.matches_name(&record.name) || self.is_own_anonymous(record))
                && record.users.iter().any(|user| self.services.contains(&user.service))
                && !records::is_path(record)
        });
        let mut on_removed_nodes = used_records.clone();
        on_removed_nodes.retain(|record| nodes.iter().all(|node| node.id != record.node_id));

        let mut found = Vec::new();
        for node in nodes {
            // Start from the node's last report, and replace it below if the node responds.
            let copies = node.description.unwrap_or_default().volumes;
            let reported = copies.keys().filter(|name| self.matches_name(name)).cloned();
            let mut volumes: Vec<_> =
                reported.map(|name| Volume { name, ..Volume::default() }).collect();

            let mut anonymous = self.anonymous.get(&node.id).cloned().unwrap_or_default();

            let is_ready = node.status.is_some_and(|status| status.state() == NodeState::Ready);
            let is_local = node.id == local_node_id;
            let mut client = match is_local {
                true => Some(client.clone()),
                false if is_ready => Some(client.for_node(&node.id)),
                false => None,
            };

            if let Some(reachable) = &mut client {
                let request = ListVolumesRequest { sizes: false, ..Default::default() };
                match reachable.volumes.list_volumes(request).await {
                    Ok(listed) => {
                        volumes = listed.into_inner().volumes;
                        let left = volumes.iter().filter(|volume| self.has_left(volume));
                        anonymous.extend(left.map(|volume| volume.name.clone()));
                        volumes.retain(|volume| {
                            self.owns(volume)
                                || copies
                                    .get(&volume.name)
                                    .is_some_and(|copy| is_former_standby(copy, &used_records))
                        });
                    }
                    Err(_) => client = None,
                }
            }

            if !is_local && volumes.is_empty() && anonymous.is_empty() {
                continue;
            }
            let name = node.spec.unwrap_or_default().name;
            found.push(NodeVolumes { name, is_local, client, volumes, anonymous });
        }
        Ok((found, on_removed_nodes))
    }

    /// Describes what [`Self::remove`] would delete.
    pub(super) async fn describe(&self, client: &mut Client) -> anyhow::Result<DeletedData> {
        let (nodes, on_removed_nodes) = self.find(client).await?;
        let mut named: Vec<String> = on_removed_nodes.iter().map(records::describe).collect();
        let mut anonymous = Vec::new();
        for node in &nodes {
            named.extend(node.volumes.iter().map(|volume| {
                let kind = if volume.stale { "stale copy of" } else { "volume" };
                let users = records::used_by(&volume.services);
                format!("{kind} {} on {}{users}", volume.name, node.name)
            }));
            if !node.anonymous.is_empty() {
                anonymous.push(format!("anonymous volumes of {} on {}", self.stack, node.name));
            }
        }
        Ok(DeletedData { named, anonymous })
    }

    /// Removes the volumes from all nodes once they are unused. Volumes on unreachable nodes are
    /// reported and cause a failure exit code.
    pub(super) async fn remove(&self, client: &mut Client) -> anyhow::Result<ExitCode> {
        let (nodes, on_removed_nodes) = self.find(client).await?;
        let mut outcome = Batch::new();
        for node in nodes {
            let Some(client) = &node.client else {
                output::note(format!(
                    "error: cannot remove volumes from unreachable node {}; run this there \
                     later: ctl volume rm {}",
                    node.name,
                    self.removal_arguments(&node)
                ));
                outcome.code = ExitCode::FAILURE;
                continue;
            };

            let from = if node.is_local { String::new() } else { format!(" from {}", node.name) };
            let names = node.volumes.iter().map(|volume| &volume.name).chain(&node.anonymous);
            let delete = |name: String| async move {
                let removed = remove(&mut client.clone(), &name).await;
                (name, removed)
            };
            concurrently(names.cloned(), delete, |(name, removed)| {
                let removed = match removed {
                    // The node deletes empty anonymous volumes with their tasks.
                    Err(status) if status.code() == Code::NotFound => return Ok(()),
                    removed => removed.map_err(|status| {
                        Status::new(
                            status.code(),
                            format!("node {}: {}", node.name, status.message()),
                        )
                    }),
                };
                outcome.add(removed, |()| format!("Removing volume {name}{from}"))
            })
            .await?;
        }

        for record in on_removed_nodes {
            let request = ClusterVolumeRequest { volume: record.id };
            match client.control.remove_cluster_volume(request).await {
                // The leader has already dropped the record of a volume that was never created.
                Err(status) if status.code() == Code::NotFound => {}
                removed => outcome.add(removed, |_| format!("Removing volume {}", record.name))?,
            }
        }
        Ok(outcome.code)
    }

    /// Returns the arguments with which `ctl volume rm` deletes the volumes of an unreachable node.
    fn removal_arguments(&self, node: &NodeVolumes) -> String {
        let mut arguments: Vec<String> =
            node.volumes.iter().map(|volume| volume.name.clone()).collect();
        // Suggest the names only if the stack declares each literally; otherwise select by label.
        if !arguments.iter().all(|name| self.names.contains(name)) {
            arguments = vec![format!("$(ctl volume ls -q -f label={STACK_LABEL}={})", self.stack)];
        }
        arguments.extend(node.anonymous.iter().cloned());
        arguments.join(" ")
    }
}

/// Returns whether `copy` began as the standby of one of `records`. Such a copy has no stack label
/// until a task mounts it.
fn is_former_standby(copy: &VolumeCopy, records: &[ClusterVolume]) -> bool {
    let is_unlabeled_mirror = copy.mirror.is_some() && copy.stack.is_empty();
    let id = copy_id::volume(&copy.copy_id).filter(|_| is_unlabeled_mirror);
    id.is_some_and(|id| records.iter().any(|record| record.id == id.to_string()))
}

/// Returns the name in the compose file of a volume `NAME[.slotN][.stale-N]`.
fn source_name(name: &str) -> &str {
    without_suffix(without_suffix(name, STALE_MARKER), ".slot")
}

/// Strips `marker` and a number from the end of `name`.
fn without_suffix<'a>(name: &'a str, marker: &str) -> &'a str {
    match name.rsplit_once(marker) {
        Some((source, number)) if number.parse::<u64>().is_ok() => source,
        _ => name,
    }
}

/// Removes a volume of the node, once the tasks of a removed stack have released it.
pub(crate) async fn remove(client: &mut Client, name: &str) -> Result<(), Status> {
    let until = Instant::now() + RELEASE_TIMEOUT;
    loop {
        let request = VolumeRequest { name: name.to_owned(), ..Default::default() };
        match client.volumes.remove_volume(request).await {
            Err(status) if status.code() == Code::FailedPrecondition && Instant::now() < until => {
                sleep(RETRY_INTERVAL).await;
            }
            removed => return removed.map(drop),
        }
    }
}

/// Converts a templated name to a glob: `data-{{.Task.Slot}}` becomes `data-*`.
fn pattern(name: &str) -> String {
    let mut parts = name.split("{{");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |pattern, part| {
        pattern + "*" + part.split_once("}}").map_or("", |(_, rest)| rest)
    })
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{CloneOrigin, StackVolume};

    use super::*;

    #[test]
    fn selects_unused_anonymous_volumes_by_label() {
        let volumes = StackVolumes { stack: "shop".to_owned(), ..StackVolumes::default() };
        for (anonymous, stack, user, is_selected) in [
            (true, "shop", None, true),
            (true, "shop", Some("rescue"), false),
            (true, "blog", None, false),
            (false, "shop", None, false),
        ] {
            let labels = [(STACK_LABEL.to_owned(), stack.to_owned())].into();
            let used_by = user.into_iter().map(str::to_owned).collect();
            let volume = Volume { anonymous, labels, used_by, ..Volume::default() };
            assert_eq!(volumes.has_left(&volume), is_selected, "{volume:?}");
        }
    }

    #[test]
    fn selects_only_volumes_owned_by_stack() {
        let volume = |name: &str, external| StackVolume {
            name: name.to_owned(),
            external,
            ..StackVolume::default()
        };
        let volumes = vec![
            volume("shop_db", false),
            volume("shop_wal", false),
            volume("shop_project-db", false),
            volume("shop_{{.Task.Slot}}-data", false),
            volume("media", true),
            volume("shop_kept-data", true),
        ];
        let clone_origin =
            Some(CloneOrigin { volumes: vec!["shop_wal".to_owned()], ..CloneOrigin::default() });
        let volumes = StackVolumes::created_by(
            &StackSpec { name: "shop".to_owned(), volumes, clone_origin, ..StackSpec::default() },
            &[&StackSpec {
                volumes: vec![volume("shop_both-data", false), volume("{{.Service.Name}}", false)],
                ..StackSpec::default()
            }],
        );
        for (name, stack, is_owned) in [
            ("shop_db", Some("shop"), true),
            ("shop_db", Some("other"), false),
            ("shop_kept-data", Some("shop"), false),
            ("shop_both-data", Some("shop"), false),
            ("shop_db.slot2.stale-1", Some("shop"), true),
            ("shop_db.slots", Some("shop"), false),
            ("shop_db2", Some("shop"), false),
            ("shop_7-data", Some("shop"), true),
            ("shop_old-data", None, false),
            ("shop_2_pg-data", Some("shop_2"), false),
            ("media", None, false),
            ("shop_project-db", None, true),
            ("shop_project-db.stale-1", None, true),
            ("shop_wal.stale-1", None, true),
            ("shop_wal.stale-1", Some("other"), false),
            ("shop_db.stale-1", None, false),
        ] {
            let labels =
                stack.iter().map(|stack| (STACK_LABEL.to_owned(), (*stack).to_owned())).collect();
            let volume = Volume { name: name.to_owned(), labels, ..Volume::default() };
            assert_eq!(volumes.owns(&volume), is_owned, "{name}");
        }
    }
}

//! Decides what a migration does, and what stands in its way. Only [`Plan::print`] performs I/O.

mod drift;
mod external_networks;
mod neighbors;
mod panel;
mod privileges;
mod services;
mod storage;
#[cfg(test)]
mod tests;

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use serde_json::Value;
use shoal_compose::ProjectPath;
use shoal_proto::units::bytesize::ByteSize;
use shoal_proto::v1::{
    ClusterVolume, CreateVolumeRequest, Network, NetworkSpec, ServiceSpec, StackSpec,
    SyncVolumeRequest, Volume,
};

use super::container::Container;
use super::journal::{Journal, Original};
use crate::ui::output;

/// Maximum number of names in a message.
const MAX_LISTED: usize = 5;

/// The state of both engines. The JSON values are Docker's responses.
#[derive(Debug, Default)]
pub(super) struct Facts {
    /// The project's containers.
    pub(super) own: Vec<Container>,
    pub(super) others: Vec<Container>,
    pub(super) info: Value,
    pub(super) volumes: Value,
    pub(super) networks: Value,
    /// The images of the project's containers, by ID.
    pub(super) images: BTreeMap<String, Value>,
    /// The changes in each container's writable layer, by container ID.
    pub(super) changes: BTreeMap<String, Value>,
    pub(super) node_id: String,
    pub(super) shoal_volumes: Vec<Volume>,
    pub(super) shoal_networks: Vec<Network>,
    /// The HTTP and HTTPS ports of Shoal's ingress.
    pub(super) ingress_ports: [u16; 2],
    pub(super) records: Vec<ClusterVolume>,
    pub(super) may_overwrite: bool,
    /// The journal of an interrupted attempt, which may have stopped containers.
    pub(super) interrupted: Option<Journal>,
}

impl Facts {
    /// Returns the container's original settings, if an interrupted attempt has recorded them.
    fn recorded(&self, container: &Container) -> Option<&Original> {
        self.interrupted
            .as_ref()?
            .containers
            .iter()
            .find(|original| original.name == container.name())
    }

    /// Returns whether the container runs, or ran until an interrupted attempt stopped it.
    fn was_running(&self, container: &Container) -> bool {
        container.is_running()
            || self.recorded(container).is_some_and(|original| original.was_running)
    }

    fn is_project_stopped(&self) -> bool {
        !self.own.iter().any(|container| self.was_running(container))
    }

    /// Returns whether a task replaces the container. If the whole project is stopped, that applies
    /// to every container.
    pub(super) fn should_run(&self, container: &Container) -> bool {
        self.was_running(container) || self.is_project_stopped()
    }

    /// Returns a service's containers in the order of their slots.
    pub(super) fn replicas(&self, service: &str) -> Vec<&Container> {
        let mut replicas: Vec<_> =
            self.own.iter().filter(|replica| replica.service() == service).collect();
        replicas.sort_by_key(|replica| {
            (
                !self.should_run(replica),
                replica.compose_label("container-number").parse::<u64>().ok(),
            )
        });
        replicas
    }
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) containers: Vec<Original>,
    pub(super) container_ids: BTreeSet<String>,
    /// Docker's image ID for each service.
    pub(super) images: BTreeMap<String, String>,
    /// The volumes to copy, by their names in Docker.
    pub(super) copies: BTreeMap<String, SyncVolumeRequest>,
    /// The size in bytes of each volume in `copies`.
    pub(super) sizes: BTreeMap<String, u64>,
    /// External volumes whose data is not in Docker's directory, such as NFS exports.
    pub(super) attached: Vec<CreateVolumeRequest>,
    /// External networks to create.
    pub(super) networks: Vec<NetworkSpec>,
    /// Shoal's volumes that are deleted first.
    pub(super) replaced: Vec<String>,
    /// Whether clients can reach a service without a published port.
    pub(super) is_exposed: bool,
    /// Problems that prevent the migration.
    pub(super) errors: Vec<String>,
    /// Problems that `--force` accepts.
    pub(super) risks: Vec<String>,
    pub(super) warnings: Vec<String>,
    services: Vec<String>,
    /// Host paths and volumes that the stack uses without a copy.
    in_place: BTreeSet<String>,
}

impl Plan {
    /// Makes the plan, and adjusts `stack` to what runs in Docker.
    pub(super) fn new(facts: &Facts, stack: &mut StackSpec) -> Self {
        let mut plan = Self::default();
        drift::check(facts, stack, &mut plan);
        storage::select(facts, stack, &mut plan);
        services::adjust(facts, stack, &mut plan);
        external_networks::select(facts, stack, &mut plan);
        neighbors::check(facts, stack, &mut plan);
        panel::check(facts, stack, &mut plan);
        plan
    }

    /// Reports the bind mounts that are copies in `deployed`, as they can be with several nodes.
    pub(super) fn check_copied_paths(&mut self, paths: &[ProjectPath], deployed: &StackSpec) {
        for path in paths {
            let Some((name, spec)) = specs(deployed).nth(path.service) else { continue };
            let mut payloads = spec.task().container().payloads.iter();
            let Some(copy) = payloads.find(|payload| payload.target == path.target) else {
                continue;
            };
            self.in_place.remove(&path.path);

            // A small read-only copy receives the changes on this host.
            if copy.writable || !copy.is_file_copy() {
                self.risks.push(format!(
                    "{name} would get a copy of {}, which can come to differ from this host's; \
                     set \"x-shoal-live: true\" on the mount",
                    path.path
                ));
            }
        }
    }

    /// Fails unless the migration may proceed.
    pub(super) fn check(&self, force: bool) -> anyhow::Result<()> {
        ensure!(self.errors.is_empty(), "cannot migrate; resolve the errors in the plan");
        ensure!(
            force || self.risks.is_empty(),
            "cannot migrate; resolve the risks in the plan, or accept them with --force"
        );
        Ok(())
    }

    pub(super) fn print(&self) -> anyhow::Result<()> {
        let copies = self.copies.iter().map(|(name, copy)| {
            let size = ByteSize(self.sizes.get(name).copied().unwrap_or_default());
            match &copy.slot {
                Some(at) => {
                    format!("anonymous, at {} in {}.{} ({size})", at.target, at.service, at.slot)
                }
                None => format!("{name} ({size})"),
            }
        });

        let sections: [(&str, BTreeSet<String>); 7] = [
            ("Services", self.services.iter().cloned().collect()),
            ("Volumes to copy", copies.collect()),
            (
                "Networks to create",
                self.networks.iter().map(|network| network.name.clone()).collect(),
            ),
            ("Used in place", self.in_place.clone()),
            ("Warnings", self.warnings.iter().cloned().collect()),
            ("Risks", self.risks.iter().cloned().collect()),
            ("Errors", self.errors.iter().cloned().collect()),
        ];

        for (heading, entries) in sections.iter().filter(|(_, entries)| !entries.is_empty()) {
            output::line(format!("{heading}:"))?;
            // Only errors span lines. Elsewhere, a newline comes from a file name and is escaped.
            let is_break = |character: char| character == '\n' && *heading == "Errors";
            let mut lines = entries.iter().flat_map(|entry| entry.split_terminator(is_break));
            lines.try_for_each(|line| output::line(format!("  {line}")))?;
        }
        Ok(())
    }
}

/// Returns each service's name in the compose file, and its spec.
pub(super) fn specs(stack: &StackSpec) -> impl Iterator<Item = (&str, &ServiceSpec)> {
    stack
        .services
        .iter()
        .filter_map(|service| Some((service.name.as_str(), service.spec.as_ref()?)))
}

/// Joins the first few names, and counts the rest.
pub(super) fn abridge<T: Borrow<str>>(names: &[T]) -> String {
    match names.split_at(names.len().min(MAX_LISTED)) {
        (listed, []) => listed.join(", "),
        (listed, rest) => format!("{} and {} more", listed.join(", "), rest.len()),
    }
}

//! Keeps a stack and a Compose project of the same name from running one service twice on the same
//! data. Both derive volume names from that name, so two databases would open the same files.

use std::collections::BTreeSet;
use std::fs;

use anyhow::bail;
use serde::{Deserialize, Serialize};

use super::runtime_request::CreateParams;
use super::start::may_run;
use crate::node::Node;

/// The file in [`Node::files_dir`] that holds a container's [`ServiceInstance`].
const FILE: &str = "compose-service";

/// A container of a Compose service that has writable mounts.
#[derive(Deserialize, Serialize)]
struct ServiceInstance {
    id: String,
    project: String,
    service: String,
    is_task: bool,
    /// Volume names and host paths.
    sources: BTreeSet<String>,
}

impl ServiceInstance {
    fn new(params: &CreateParams<'_>) -> Option<Self> {
        let label = |name: &str| params.labels.get(&format!("com.docker.{name}")).cloned();
        let writable = params.spec.mounts.iter().filter(|mount| !mount.read_only);
        let sources = writable.map(|mount| mount.source.clone());
        let instance = Self {
            id: params.id.to_owned(),
            project: label("compose.project")?,
            service: label("compose.service")?,
            is_task: label("swarm.task.id").is_some(),
            sources: sources.filter(|source| !source.is_empty()).collect(),
        };
        // `docker compose run` is meant to share the data of a running service.
        (label("compose.oneoff")? == "False" && !instance.sources.is_empty()).then_some(instance)
    }

    /// Saves this instance and returns the same service's instances of the other kind.
    fn register(&self, node: &Node) -> Vec<Self> {
        let dir = node.files_dir(&self.id);
        let json = serde_json::to_vec(self).unwrap_or_default();
        // A container must still start on a full disk.
        let _ = fs::create_dir_all(&dir).and_then(|()| fs::write(dir.join(FILE), json));
        let containers = fs::read_dir(node.files_dir("")).into_iter().flatten().flatten();
        containers
            .filter_map(|entry| fs::read(entry.path().join(FILE)).ok())
            .filter_map(|json| serde_json::from_slice::<Self>(&json).ok())
            .filter(|other| (&other.project, &other.service) == (&self.project, &self.service))
            .filter(|other| other.is_task != self.is_task)
            .collect()
    }
}

/// Refuses to start a task beside a running `docker compose` container of the same service, and the
/// reverse, if both can write to the same volume or host path.
pub(super) async fn refuse(node: &Node, params: &CreateParams<'_>) -> anyhow::Result<()> {
    let Some(own) = ServiceInstance::new(params) else { return Ok(()) };
    for other in tokio::task::block_in_place(|| own.register(node)) {
        let Some(source) = own.sources.intersection(&other.sources).next() else { continue };
        if may_run(&node.runtime, &other.id).await {
            let ServiceInstance { project, service, .. } = &own;
            let (kind, command) = match other.is_task {
                true => ("stack", format!("ctl stack rm {project}")),
                false => ("Compose project", format!("docker compose -p {project} down")),
            };
            bail!(
                "service {service} of the {kind} {project} is already running with {source}; run \
                 \"{command}\" first, which keeps named volumes"
            );
        }
    }
    Ok(())
}

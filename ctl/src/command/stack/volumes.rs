//! Finds and removes a stack's volumes for `ctl stack rm -v`.

use std::process::ExitCode;
use std::time::Duration;

use shoal_docker::filter::wildcard;
use shoal_proto::v1::{
    GetInfoRequest, ListNodesRequest, ListStacksRequest, ListVolumesRequest, NodeState, StackSpec,
    Volume, VolumeRequest,
};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use crate::client::Client;
use crate::stream_resume::RETRY_INTERVAL;
use crate::ui::batch_errors::Batch;
use crate::ui::output;

/// How long to retry while the node still considers a volume in use by the removed tasks.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// Label that the managers set on everything a stack creates.
const STACK_LABEL: &str = "com.docker.stack.namespace";

/// The volumes that belong to one stack.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct StackVolumes {
    stack: String,
    /// Volume name patterns, with template placeholders replaced by `*`.
    names: Vec<String>,
    /// Patterns to keep: external volumes, even if this stack once created them, and volumes of
    /// other stacks.
    external: Vec<String>,
}

impl StackVolumes {
    /// Collects the volumes of `stack`. Call it before removing the stack.
    pub(super) async fn load(client: &mut Client, stack: &str) -> Result<Self, Status> {
        let stacks = client.control.list_stacks(ListStacksRequest {}).await?.into_inner().stacks;
        let stacks = stacks.into_iter().filter_map(|summary| summary.stack);
        let (own, others): (Vec<_>, Vec<_>) =
            stacks.filter_map(|one| one.spec).partition(|spec| spec.name == stack);
        Ok(own.first().map(|spec| Self::created_by(spec, &others)).unwrap_or_default())
    }

    /// Selects the stack's non-external volumes that no other stack declares. The label alone is
    /// not enough, because it names the last stack that mounted the volume.
    fn created_by(spec: &StackSpec, others: &[StackSpec]) -> Self {
        let names = |external: bool| {
            let matching = spec.volumes.iter().filter(|volume| volume.external == external);
            matching.map(|volume| pattern(&volume.name)).collect::<Vec<_>>()
        };
        // Use other stacks' names literally, because their patterns would match too much.
        let shared =
            others.iter().flat_map(|other| &other.volumes).map(|volume| volume.name.clone());
        let external = names(true).into_iter().chain(shared).collect();
        Self { stack: spec.name.clone(), names: names(false), external }
    }

    fn matches_name(&self, name: &str) -> bool {
        let fits = |pattern: &String| wildcard(pattern, name);
        self.names.iter().any(fits) && !self.external.iter().any(fits)
    }

    /// Returns whether `volume` belongs to the stack, by both name and label.
    fn owns(&self, volume: &Volume) -> bool {
        self.matches_name(&volume.name) && volume.labels.get(STACK_LABEL) == Some(&self.stack)
    }

    /// Lists the stack's volumes on the client's node.
    async fn list_on_node(&self, client: &mut Client) -> Result<Vec<String>, Status> {
        let all = client.volumes.list_volumes(ListVolumesRequest { sizes: false }).await?;
        let own = all.into_inner().volumes.into_iter().filter(|volume| self.owns(volume));
        Ok(own.map(|volume| volume.name).collect())
    }

    /// Removes the volumes from all nodes once they are unused. Volumes on unreachable nodes are
    /// reported and cause a failure exit code.
    pub(super) async fn remove(&self, client: &mut Client) -> anyhow::Result<ExitCode> {
        if self.names.is_empty() {
            return Ok(ExitCode::SUCCESS);
        }
        let mut outcome = Batch::new();
        for name in self.list_on_node(client).await? {
            let removed = remove(client, &name).await;
            outcome.add(removed, |()| format!("Removing volume {name}"))?;
        }
        let own = client.control.get_info(GetInfoRequest {}).await?.into_inner().node_id;
        let nodes =
            client.control.list_nodes(ListNodesRequest::default()).await?.into_inner().nodes;
        for node in nodes.into_iter().filter(|node| node.id != own) {
            let mut names =
                Vec::from_iter(node.description.unwrap_or_default().volumes.into_keys());
            names.retain(|name| self.matches_name(name));
            let node_name = node.spec.unwrap_or_default().name;
            if names.is_empty() {
                continue;
            }
            if node.status.is_none_or(|status| status.state() != NodeState::Ready) {
                let names = match names.iter().all(|name| self.names.contains(name)) {
                    true => names.join(" "),
                    false => format!("$(ctl volume ls -q -f label={STACK_LABEL}={})", self.stack),
                };
                output::note(format!(
                    "error: cannot remove volumes from unreachable node {node_name}; run this there \
                     later: ctl volume rm {names}"
                ));
                outcome.code = ExitCode::FAILURE;
                continue;
            }
            let of_node = |status: Status| {
                Status::new(status.code(), format!("node {node_name}: {}", status.message()))
            };
            let mut remote = client.for_node(&node.id).await?;
            for name in outcome
                .value(self.list_on_node(&mut remote).await.map_err(of_node))
                .unwrap_or_default()
            {
                let removed = remove(&mut remote, &name).await.map_err(of_node);
                outcome.add(removed, |()| format!("Removing volume {name} from {node_name}"))?;
            }
        }
        Ok(outcome.code)
    }
}

async fn remove(client: &mut Client, name: &str) -> Result<(), Status> {
    let until = Instant::now() + RELEASE_TIMEOUT;
    loop {
        let request = VolumeRequest { name: name.to_owned() };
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
    use shoal_proto::v1::StackVolume;

    use super::*;

    #[test]
    fn selects_only_volumes_owned_by_stack() {
        let volume = |name: &str, external| StackVolume {
            name: name.to_owned(),
            external,
            ..StackVolume::default()
        };
        let volumes = vec![
            volume("shop_db", false),
            volume("shop_{{.Task.Slot}}-data", false),
            volume("media", true),
            volume("shop_kept-data", true),
        ];
        let volumes = StackVolumes::created_by(
            &StackSpec { name: "shop".to_owned(), volumes, ..StackSpec::default() },
            &[StackSpec {
                volumes: vec![volume("shop_both-data", false), volume("{{.Service.Name}}", false)],
                ..StackSpec::default()
            }],
        );
        for (name, stack, is_owned) in [
            ("shop_db", Some("shop"), true),
            ("shop_db", Some("other"), false),
            ("shop_kept-data", Some("shop"), false),
            ("shop_both-data", Some("shop"), false),
            ("shop_db2", Some("shop"), false),
            ("shop_7-data", Some("shop"), true),
            ("shop_old-data", None, false),
            ("shop_2_pg-data", Some("shop_2"), false),
            ("media", None, false),
        ] {
            let labels =
                stack.iter().map(|stack| (STACK_LABEL.to_owned(), (*stack).to_owned())).collect();
            let volume = Volume { name: name.to_owned(), labels, ..Volume::default() };
            assert_eq!(volumes.owns(&volume), is_owned, "{name}");
        }
    }
}

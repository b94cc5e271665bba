//! The volumes that a stack has made: `ctl stack rm -v`.

use std::process::ExitCode;
use std::time::Duration;

use shoal_proto::v1::{
    GetInfoRequest, ListNodesRequest, ListStacksRequest, ListVolumesRequest, NodeState, StackSpec,
    VolumeRequest,
};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use crate::client::Client;
use crate::command::filter::wildcard;
use crate::command::outcome::Outcome;
use crate::output;
use crate::resume::RETRY;

/// For the node to hear that the stack's tasks are gone.
const PATIENCE: Duration = Duration::from_secs(10);

/// Their names; where those of tasks have a placeholder, a pattern for all of them.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Volumes(Vec<String>);

impl Volumes {
    /// Those of a stack that is still there.
    pub(super) async fn of(client: &mut Client, stack: &str) -> Result<Self, Status> {
        let stacks = client.control.list_stacks(ListStacksRequest {}).await?.into_inner().stacks;
        let stacks = stacks.into_iter().filter_map(|summary| summary.stack);
        let found = stacks.filter_map(|one| one.spec).find(|spec| spec.name == stack);
        Ok(found.map_or(Self(Vec::new()), |spec| Self::made_by(&spec)))
    }

    /// Not those that were there before.
    fn made_by(spec: &StackSpec) -> Self {
        let own = spec.volumes.iter().filter(|volume| !volume.external);
        Self(own.map(|volume| pattern(&volume.name)).collect())
    }

    fn have(&self, name: &str) -> bool {
        self.0.iter().any(|pattern| wildcard(pattern, name))
    }

    /// Removes them from all nodes, once nothing uses them any more. Those of a node that is out of reach stay, which is
    /// told, and a failure.
    pub(super) async fn remove(&self, client: &mut Client) -> anyhow::Result<ExitCode> {
        if self.0.is_empty() {
            return Ok(ExitCode::SUCCESS);
        }
        let mut outcome = Outcome::new();
        let here = client.volumes.list_volumes(ListVolumesRequest { sizes: false }).await?;
        let here = here.into_inner().volumes.into_iter().map(|volume| volume.name);
        for name in here.filter(|name| self.have(name)) {
            let removed = remove(client, &name).await;
            outcome.add(removed, |()| format!("Removing volume {name}"))?;
        }
        let own = client.control.get_info(GetInfoRequest {}).await?.into_inner().node_id;
        let nodes =
            client.control.list_nodes(ListNodesRequest::default()).await?.into_inner().nodes;
        for node in nodes.into_iter().filter(|node| node.id != own) {
            let mut names = node.description.unwrap_or_default().volumes;
            names.retain(|name| self.have(name));
            let at = node.spec.unwrap_or_default().name;
            if names.is_empty() {
                continue;
            }
            if node.status.is_none_or(|status| status.state() != NodeState::Ready) {
                let names = names.join(" ");
                output::note(format!(
                    "error: still on {at}, which is out of reach; there, later: ctl volume rm {names}"
                ));
                outcome.code = ExitCode::FAILURE;
                continue;
            }
            let mut there = client.at(&node.id).await?;
            for name in names {
                let removed = remove(&mut there, &name).await;
                let removed = removed.map_err(|status| {
                    Status::new(status.code(), format!("node {at}: {}", status.message()))
                });
                outcome.add(removed, |()| format!("Removing volume {name} from {at}"))?;
            }
        }
        Ok(outcome.code)
    }
}

async fn remove(client: &mut Client, name: &str) -> Result<(), Status> {
    let until = Instant::now() + PATIENCE;
    loop {
        let request = VolumeRequest { name: name.to_owned() };
        match client.volumes.remove_volume(request).await {
            Err(status) if status.code() == Code::FailedPrecondition && Instant::now() < until => {
                sleep(RETRY).await;
            }
            removed => return removed.map(drop),
        }
    }
}

/// `data-{{.Task.Slot}}` is `data-*`.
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
    fn volumes_of_others_stay_and_those_of_all_tasks_go() {
        let volume = |name: &str, external| StackVolume {
            name: name.to_owned(),
            external,
            ..StackVolume::default()
        };
        let volumes = vec![
            volume("shop_db", false),
            volume("shop_{{.Task.Slot}}-data", false),
            volume("media", true),
        ];
        let volumes = Volumes::made_by(&StackSpec { volumes, ..StackSpec::default() });
        for (name, goes) in
            [("shop_db", true), ("shop_db2", false), ("shop_7-data", true), ("media", false)]
        {
            assert_eq!(volumes.have(name), goes, "{name}");
        }
    }
}

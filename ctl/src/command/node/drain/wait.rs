//! Waits until the tasks of a drained node have stopped and their replacements run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime};

use anyhow::bail;
use shoal_proto::v1::{
    GetNodeRequest, Health, ListTasksRequest, Node, NodeAvailability, NodeState, Task, TaskState,
};
use tonic::{Code, Status};

use crate::client::Client;
use crate::command::node::impact;
use crate::stream_resume::with_retry;
use crate::ui::kills::{self, Stopped};
use crate::ui::output;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before the remaining tasks are printed.
const REPORT_DELAY: Duration = Duration::from_secs(5);

/// The slots that must leave a node.
#[derive(Default)]
pub(super) struct Evacuation {
    node: Node,
    /// Slot numbers by service ID.
    slots: BTreeMap<String, BTreeSet<u64>>,
    /// Services that only need to stop, because the user has accepted that they cannot move.
    pinned: Vec<String>,
    /// Mirrored volumes that must switch to their standbys, even if no task uses them.
    mirrors: Vec<String>,
}

impl Evacuation {
    /// Records the slots on a node that is about to be drained.
    pub(super) async fn plan(client: &mut Client, name: &str) -> Result<Self, Status> {
        let impact = impact::load(client, name).await?;
        let (pinned, mirrors) = (impact.pinned_services, impact.switching_volumes);
        let mut plan =
            Self { node: get_node(client, name).await?, pinned, mirrors, ..Self::default() };
        // A repeated drain also waits for the tasks that the first drain has stopped.
        plan.add_slots(client, plan.is_drained()).await?;
        Ok(plan)
    }

    fn is_drained(&self) -> bool {
        self.node.spec().availability() == NodeAvailability::Drain
    }

    async fn add_slots(&mut self, client: &Client, include_stopped: bool) -> Result<(), Status> {
        let node = self.node.id.clone();
        let request = ListTasksRequest { node, omit_specs: true, ..Default::default() };
        for task in client.list(request).await? {
            let state = task.status().state();
            if !state.is_terminal() || (include_stopped && state == TaskState::Shutdown) {
                self.slots.entry(task.service_id).or_default().insert(task.slot);
            }
        }
        Ok(())
    }

    /// Waits until nothing remains. A `timeout` of zero never expires.
    pub(super) async fn wait(
        mut self,
        client: &mut Client,
        timeout: Duration,
    ) -> anyhow::Result<()> {
        let started_at = Instant::now();
        let drained_at = SystemTime::now();
        let mut printed = BTreeSet::new();
        let mut was_done = false;
        loop {
            let remaining = with_retry(async || self.poll(client).await).await?;
            let name = &self.node.spec().name;
            if !self.is_drained() {
                bail!("another request has canceled the drain of node {name}");
            }

            // Check twice, so that a replacement that exits at once does not count.
            if remaining.is_empty() && (was_done || self.slots.is_empty()) {
                kills::report(client, Stopped::Node(name), drained_at).await;
                return Ok(());
            }
            was_done = remaining.is_empty();
            if !was_done && !timeout.is_zero() && started_at.elapsed() >= timeout {
                kills::report(client, Stopped::Node(name), drained_at).await;
                bail!(
                    "timed out after {timeout:?} draining node {name}\n  {}\nThe node stays drained. \
                     To undo that, run \"ctl node update --availability active {}\"",
                    remaining.join("\n  "),
                    self.node.id
                );
            }

            for line in remaining {
                if started_at.elapsed() >= REPORT_DELAY && printed.insert(line.clone()) {
                    output::note(format!("waiting: {line}"));
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns a line for each slot that has not finished moving.
    async fn poll(&mut self, client: &mut Client) -> Result<Vec<String>, Status> {
        self.node = get_node(client, &self.node.id).await?;
        self.add_slots(client, false).await?;
        let mut remaining = Vec::new();
        for (service, slots) in &self.slots {
            let service = service.clone();
            let request = ListTasksRequest { service, omit_specs: true, ..Default::default() };
            let tasks = match client.list(request).await {
                Err(status) if status.code() == Code::NotFound => continue,
                tasks => tasks?,
            };
            remaining.extend(slots.iter().filter_map(|slot| {
                let in_slot: Vec<&Task> = tasks.iter().filter(|task| task.slot == *slot).collect();
                let name = &in_slot.first()?.service_name;
                let reason = self.obstacle(&in_slot)?;
                Some(output::sanitize(format!("{name}.{slot}: {reason}")))
            }));
        }

        if !self.mirrors.is_empty() {
            let volumes = impact::load(client, &self.node.id).await?.volumes.into_iter();
            let unswitched = volumes.filter(|volume| self.mirrors.contains(&volume.name));
            remaining.extend(
                unswitched.map(|volume| format!("volume {}: has not switched yet", volume.name)),
            );
        }
        remaining.sort();
        Ok(remaining)
    }

    /// Describes why the slot with these tasks has not finished moving.
    fn obstacle(&self, tasks: &[&Task]) -> Option<String> {
        let is_here = |task: &Task| task.node_id == self.node.id;
        let run = tasks.iter().map(|task| task.job_iteration).max()?;
        let mut replacements = tasks.to_vec();
        replacements.retain(|task| {
            !is_here(task)
                && task.job_iteration == run
                && task.desired_state() <= TaskState::Running
                && !self.pinned.contains(&task.service_name)
        });
        let is_replaced = replacements.iter().any(|task| match task.status().state() {
            TaskState::Running => task.status().health() != Health::Unhealthy,
            state => state == TaskState::Complete,
        });

        if !is_replaced && let Some(task) = replacements.first() {
            let texts = [&task.status().error, &task.waiting_for, &task.status().message];
            let text = texts.into_iter().find(|text| !text.is_empty());
            let text = text.cloned().unwrap_or_else(|| task.status().state().to_string());
            return Some(format!("not running on another node: {text}"));
        }

        // A node that is down cannot confirm that its tasks have stopped.
        let remains =
            tasks.iter().any(|task| is_here(task) && !task.status().state().is_terminal());
        (remains && self.node.status().state() != NodeState::Down)
            .then(|| "has not stopped yet".to_owned())
    }
}

async fn get_node(client: &mut Client, node: &str) -> Result<Node, Status> {
    let request = GetNodeRequest { node: node.to_owned() };
    Ok(client.control.get_node(request).await?.into_inner().node.unwrap_or_default())
}

//! Invariant: the cluster runs what the operator asked for.

use std::collections::BTreeSet;

use shoal_proto::v1::{ListContainersRequest, ListServicesRequest, ListTasksRequest};
use shoal_proto::v1::{TaskState, UpdateState};
use shoal_tests::api_client::{call, list};
use shoal_tests::{Agent, until};

use super::journal::now;
use super::{NODES, Soak};

/// Number of consecutive writes through each node that show that the site works.
const CONSECUTIVE_WRITES: usize = 6;

/// Returns the task ID of each running container.
pub(super) fn containers(agent: &Agent) -> Vec<String> {
    let listed = call(agent, async |mut client| {
        client.containers.list_containers(ListContainersRequest::default()).await
    });
    listed.unwrap().into_inner().containers.into_iter().map(|container| container.task_id).collect()
}

impl Soak {
    /// Waits until all nodes are ready and run the model's tasks and no others, and the site works.
    pub(super) fn converge(&self) {
        self.lab.cluster.wait_until_healthy();
        self.wait_for_update();
        self.wait_for_containers(self.model.tasks());
        if !self.model.is_stopped {
            self.assert_release_serves();
        }
    }

    /// Waits until the web service is not being updated.
    pub(super) fn wait_for_update(&self) {
        let state = || {
            let all = list(self.lab.manager(), ListServicesRequest::default()).into_iter();
            let web = all
                .filter_map(|summary| summary.service)
                .find(|service| service.short_name == "web")?;
            Some(web.update.unwrap_or_default().state())
        };
        let has_ended = |state: &Option<UpdateState>| match state {
            Some(UpdateState::Updating | UpdateState::RollingBack) => self.model.is_stopped,
            other => other.is_some(),
        };
        until("the update has ended", state, has_ended);
    }

    /// Returns the numbers of running web servers and databases, and the IDs of their tasks.
    pub(super) fn running_tasks(&self) -> ([usize; 2], Vec<String>) {
        let request = ListTasksRequest {
            states: vec![TaskState::Running.into()],
            desired_states: vec![TaskState::Running.into()],
            omit_specs: true,
            ..Default::default()
        };
        let tasks = list(self.lab.manager(), request);
        let count = |name| tasks.iter().filter(|task| task.service_name == name).count();
        (["app_web", "app_db"].map(count), tasks.into_iter().map(|task| task.id).collect())
    }

    pub(super) fn wait_for_containers(&self, expected: [usize; 2]) {
        let state = || {
            let found = self.lab.cluster.agents().into_iter().flat_map(containers);
            (self.running_tasks(), found.collect::<Vec<_>>())
        };
        let what = format!("the cluster runs what the operator asked for: {expected:?} tasks");
        until(&what, state, |((counts, tasks), containers)| {
            *counts == expected
                && containers.len() == expected.iter().sum::<usize>()
                && tasks.iter().all(|task| containers.contains(task))
        });
    }

    /// Waits until every node and every replica accepts writes. Each response from now on must come
    /// from the model's release.
    pub(super) fn assert_release_serves(&self) {
        let (started, expected) = (now(), self.model.release);
        let state = || {
            let (mut writes, mut replicas, mut failure) = ([0; NODES.len()], BTreeSet::new(), None);
            for request in self.lab.journal.since(started) {
                let Some((release, replica)) = request.server else {
                    (writes, replicas) = Default::default();
                    failure = Some(request.line);
                    continue;
                };
                assert_eq!(release, expected, "the cluster runs what the operator asked for");
                writes[request.node] += 1;
                replicas.insert(replica);
            }
            (writes, replicas, failure)
        };
        until("every node and replica accepts writes", state, |(writes, replicas, _)| {
            writes.iter().all(|count| *count >= CONSECUTIVE_WRITES)
                && replicas.len() >= self.model.replicas
        });
    }
}

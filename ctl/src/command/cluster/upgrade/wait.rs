//! Polls the cluster until the next agent may restart.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use shoal_proto::v1::{
    GetClusterStatusRequest, ListNodesRequest, ListServicesRequest, ListTasksRequest, Node, Task,
};
use tonic::Status;

use super::Upgrade;
use super::health::{Expectation, Problem, ProblemKind, Snapshot};
use crate::client::Client;
use crate::stream_resume::with_retry;
use crate::ui::{output, waits};

/// Time for which the cluster must stay healthy after an agent has restarted.
pub(super) const MONITOR_PERIOD: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Problems that are shorter than this are part of any restart, and are not reported.
const REPORT_DELAY: Duration = Duration::from_secs(5);

impl Snapshot {
    pub(super) async fn load(client: &Client) -> Result<Self, Status> {
        let mut alerts = client.alerts.clone();
        let load = async {
            let status = alerts.get_cluster_status(GetClusterStatusRequest {}).await?.into_inner();
            let operations = if status.leader.is_empty() {
                Vec::new()
            } else {
                waits::operations(client, "").await?
            };
            Ok(Self {
                status,
                operations,
                nodes: client.list(ListNodesRequest::default()).await?,
                services: client.list(ListServicesRequest::default()).await?,
            })
        };
        let loaded = tokio::time::timeout(LOAD_TIMEOUT, Box::pin(load)).await;
        loaded.unwrap_or_else(|_| Err(Status::unavailable("the manager does not respond")))
    }
}

pub(super) async fn tasks_on(client: &Client, node: &Node) -> anyhow::Result<Vec<Task>> {
    let request =
        ListTasksRequest { node: node.id.clone(), omit_specs: true, ..Default::default() };
    let tasks = with_retry(async || client.list(request.clone()).await).await;
    tasks.map_err(|status| anyhow!("cannot list the tasks: {}", status.message()))
}

/// Waits for the operations in progress, and fails if the cluster is unhealthy without any.
pub(super) async fn before_start(
    client: &Client,
    expected: &Expectation,
    args: &Upgrade,
) -> anyhow::Result<Snapshot> {
    let has = |problems: &[Problem], kind| problems.iter().any(|problem| problem.kind == kind);
    let timeout = |problems: &[Problem]| {
        if has(problems, ProblemKind::Busy) { args.timeout } else { REPORT_DELAY }
    };
    poll(client, expected, Duration::ZERO, &timeout).await.map_err(|problems| {
        let remedy = if has(&problems, ProblemKind::Unavailable) {
            "Fix that, and repeat the command."
        } else if has(&problems, ProblemKind::Unhealthy) {
            "Fix that, or add --allow-unhealthy."
        } else {
            "Repeat the command later, or with a longer --timeout."
        };
        anyhow!("the cluster is not ready, so no node was changed:{}\n{remedy}", list(&problems))
    })
}

/// Waits until the cluster has been healthy for `period`, and is idle.
pub(super) async fn until_healthy(
    client: &Client,
    expected: &Expectation,
    period: Duration,
    timeout: Duration,
) -> anyhow::Result<Snapshot> {
    match poll(client, expected, period, &|_| timeout).await {
        Ok(cluster) => Ok(cluster),
        Err(problems) => bail!("the cluster is not ready after {timeout:?}:{}", list(&problems)),
    }
}

/// Returns the state once it has had no problem for `period`, or the problems that have outlasted
/// their `timeout`.
async fn poll(
    client: &Client,
    expected: &Expectation,
    period: Duration,
    timeout: &dyn Fn(&[Problem]) -> Duration,
) -> Result<Snapshot, Vec<Problem>> {
    let started_at = Instant::now();
    let mut healthy_since = None;
    let mut printed = BTreeSet::new();

    loop {
        let problems = match Snapshot::load(client).await {
            Ok(cluster) => {
                let problems = expected.problems(&cluster);
                if problems.is_empty()
                    && healthy_since.get_or_insert_with(Instant::now).elapsed() >= period
                {
                    return Ok(cluster);
                }
                problems
            }
            // The connected manager may be the one that restarts.
            Err(status) => vec![Problem::new(ProblemKind::Busy, status.message().to_owned())],
        };

        if !problems.is_empty() {
            healthy_since = None;
            if started_at.elapsed() >= timeout(&problems) {
                return Err(problems);
            }
        }

        for Problem { text, .. } in problems {
            if started_at.elapsed() >= REPORT_DELAY && printed.insert(text.clone()) {
                output::note(format!("waiting: {text}"));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn list(problems: &[Problem]) -> String {
    problems
        .iter()
        .flat_map(|problem| ["\n  ".to_owned(), output::sanitize(&problem.text)])
        .collect()
}

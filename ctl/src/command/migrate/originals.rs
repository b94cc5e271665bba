//! Stops and restores Docker's containers.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::docker::Docker;
use super::journal::Original;
use crate::ui::output;

/// How long a start is retried, because the stack's ports may not be released yet.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long dependent containers wait for a health check before they are started anyway.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn levels<'a>(containers: impl Iterator<Item = &'a Original>) -> Vec<Vec<&'a Original>> {
    let mut levels: BTreeMap<usize, Vec<&Original>> = BTreeMap::new();
    containers.for_each(|original| levels.entry(original.level).or_default().push(original));
    levels.into_values().collect()
}

async fn set_policy(docker: &Docker, name: &str, policy: &Value) -> anyhow::Result<()> {
    let body = json!({ "RestartPolicy": policy });
    let updated = docker.post(&format!("/containers/{name}/update"), Some(body)).await;
    updated.with_context(|| format!("cannot set the restart policy of {name}"))
}

/// Disables the restart policies, also of stopped containers, which `always` starts at boot.
pub(super) async fn disable_restart(
    docker: &Docker,
    containers: &[Original],
) -> anyhow::Result<()> {
    for container in containers {
        set_policy(docker, &container.name, &json!({ "Name": "no" })).await?;
    }
    Ok(())
}

/// Stops the containers, dependents first.
pub(super) async fn stop(docker: &Docker, containers: &[Original]) -> anyhow::Result<()> {
    for level in levels(containers.iter()).into_iter().rev() {
        let mut stops = JoinSet::new();
        for container in level {
            let (docker, name) = (docker.clone(), container.name.clone());
            let query = container.grace_seconds.map(|seconds| format!("?t={seconds}"));
            let path = format!("/containers/{name}/stop{}", query.unwrap_or_default());
            stops.spawn(async move {
                docker.post(&path, None).await.with_context(|| format!("cannot stop {name}"))
            });
        }
        stops.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
    }
    Ok(())
}

/// Restores the restart policies and starts the containers that were running, dependencies first.
/// A container that fails does not keep the others down.
pub(super) async fn restore(docker: &Docker, containers: &[Original]) -> anyhow::Result<()> {
    let mut errors = Vec::new();
    for container in containers {
        errors.extend(set_policy(docker, &container.name, &container.restart_policy).await.err());
    }

    let mut previous: Vec<&Original> = Vec::new();
    for level in levels(containers.iter().filter(|original| original.was_running)) {
        let deadline = Instant::now() + HEALTH_TIMEOUT;
        for dependency in previous {
            while Instant::now() < deadline && is_starting(docker, &dependency.name).await {
                sleep(POLL_INTERVAL).await;
            }
        }

        let starts: JoinSet<_> =
            level.iter().map(|original| start(docker.clone(), original.name.clone())).collect();
        errors.extend(starts.join_all().await.into_iter().filter_map(Result::err));
        previous = level;
    }

    errors.iter().for_each(output::print_error);
    ensure!(errors.is_empty(), "cannot restore all of Docker's containers");
    Ok(())
}

async fn is_starting(docker: &Docker, name: &str) -> bool {
    let found = docker.get(&format!("/containers/{name}/json")).await.unwrap_or_default();
    found["State"]["Running"] == true && found["State"]["Health"]["Status"] == "starting"
}

async fn start(docker: Docker, name: String) -> anyhow::Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match docker.post(&format!("/containers/{name}/start"), None).await {
            Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            started => return started.with_context(|| format!("cannot start {name}")),
        }
    }
}

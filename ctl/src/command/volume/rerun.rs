//! Waits for the one-shot services that the leader runs again after a volume's data was replaced,
//! and for the services that it holds until they have completed.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use shoal_proto::Timestamp;
use shoal_proto::v1::{AwaitedService, ClusterVolume, GetServiceRequest, VolumeOperationStatus};
use tokio::signal::ctrl_c;
use tonic::{Code, Status};

use super::operation::wait_for_users;
use super::records;
use crate::client::Client;
use crate::stream_resume::with_retry;
use crate::ui::output;
use crate::ui::rollout_progress::{WaitOptions, awaited, interrupted, wait_for_rollout};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the services work on the data of an operation that has ended.
///
/// # Errors
///
/// Fails if a one-shot service fails, or another service does not start.
pub(super) async fn wait_after_operation(
    client: &mut Client,
    ended: &VolumeOperationStatus,
) -> anyhow::Result<ExitCode> {
    if ended.services.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }

    let started = ended.operation.clone().unwrap_or_default();
    let is_replaced = |record: &ClusterVolume| {
        record.operation.as_ref().is_some_and(|operation| operation.id == started.id)
    };
    match wait_for_rerun(client, is_replaced, started.started_at).await? {
        Some(code) => Ok(code),
        None => wait_for_users(client, ended).await,
    }
}

/// Waits for the rerun that an adoption or a reset has caused, if any. `changed` is its response.
///
/// # Errors
///
/// Fails if a one-shot service fails, or another service does not start.
pub(super) async fn wait_after_recovery(
    client: &mut Client,
    changed: &ClusterVolume,
) -> anyhow::Result<ExitCode> {
    if !is_undecided(changed) {
        return Ok(ExitCode::SUCCESS);
    }

    let since = changed.meta.and_then(|meta| meta.updated_at);
    let code = wait_for_rerun(client, |record| record.id == changed.id, since).await?;
    Ok(code.unwrap_or(ExitCode::SUCCESS))
}

/// Waits for the services of a rerun, and for the users of the replaced volumes. Returns `None` if
/// there is no rerun. Only prints a note if the rerun cannot start before another command.
async fn wait_for_rerun(
    client: &mut Client,
    is_replaced: impl Fn(&ClusterVolume) -> bool,
    since: Option<Timestamp>,
) -> anyhow::Result<Option<ExitCode>> {
    let (replaced, others) = tokio::select! {
        listed = list_once_decided(client, is_replaced) => listed?,
        _ = ctrl_c() => return Ok(Some(interrupted())),
    };
    let backups = replaced.iter().filter_map(|record| record.backup.as_ref());
    let rerun: BTreeSet<String> =
        backups.flat_map(|backup| backup.rerun_services.iter().cloned()).collect();
    if rerun.is_empty() {
        return Ok(None);
    }

    let users: BTreeSet<String> = replaced.iter().flat_map(records::services).collect();
    let mut services = Vec::new();
    for name in rerun.union(&users) {
        services.extend(find_awaited(client, name, since).await?);
    }
    services.retain(|service| service.job_iteration == 0 || rerun.contains(&service.name));

    if let Some(reason) = obstacle(&services, &replaced, &others) {
        let names = Vec::from_iter(rerun).join(", ");
        output::note(format_args!("Not waiting for {names}, because {reason}."));
        return Ok(Some(ExitCode::SUCCESS));
    }
    Ok(Some(wait_for_rollout(client, services, WaitOptions::default()).await?))
}

/// Returns whether the leader may still start one-shot services for the volume's new data.
fn is_undecided(record: &ClusterVolume) -> bool {
    record.backup.as_ref().is_some_and(|backup| backup.rewound_to.is_some())
}

/// Returns the records of the replaced volumes and all other records, once the reruns have started.
async fn list_once_decided(
    client: &mut Client,
    is_replaced: impl Fn(&ClusterVolume) -> bool,
) -> Result<(Vec<ClusterVolume>, Vec<ClusterVolume>), Status> {
    loop {
        let all = with_retry(async || records::list(client).await).await?;
        let (replaced, others): (Vec<_>, Vec<_>) = all.into_iter().partition(&is_replaced);
        if !replaced.iter().any(is_undecided) {
            return Ok((replaced, others));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the state of a service to wait for, or `None` if the service has been removed.
async fn find_awaited(
    client: &mut Client,
    name: &str,
    since: Option<Timestamp>,
) -> Result<Option<AwaitedService>, Status> {
    let request = GetServiceRequest { service: name.to_owned() };
    match with_retry(async || client.control.get_service(request.clone()).await).await {
        Ok(found) => Ok(found.into_inner().service.map(|service| awaited(&service, since))),
        Err(status) if status.code() == Code::NotFound => Ok(None),
        Err(status) => Err(status),
    }
}

/// Returns why the rerun may need another command, such as the recovery of the next volume.
fn obstacle(
    services: &[AwaitedService],
    replaced: &[ClusterVolume],
    others: &[ClusterVolume],
) -> Option<String> {
    if let Some(stopped) = services.iter().find(|service| service.stopped) {
        return Some(format!("service {} is stopped", stopped.name));
    }

    let is_apart =
        |other: &&ClusterVolume| replaced.iter().any(|record| splits_task(record, other));
    let other = others.iter().find(is_apart)?;
    Some(format!("{} is still on node {}", other.name, other.node_name))
}

/// Returns whether a task needs both volumes, and `other` is bound to another node than `record`.
fn splits_task(record: &ClusterVolume, other: &ClusterVolume) -> bool {
    let is_unclaimed = other.storage.as_ref().is_some_and(|storage| storage.backup_only);
    let is_bound = !other.node_id.is_empty() && !other.per_node && !is_unclaimed;
    let users = records::services(record);
    let has_same_task = other.slot == record.slot
        && records::services(other).iter().any(|service| users.contains(service));
    is_bound && has_same_task && other.node_id != record.node_id
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::VolumeUser;

    use super::*;

    fn record(service: &str, node: &str) -> ClusterVolume {
        let user = VolumeUser { service: service.to_owned(), ..VolumeUser::default() };
        ClusterVolume { node_id: node.to_owned(), users: vec![user], ..ClusterVolume::default() }
    }

    #[test]
    fn rerun_is_awaited_unless_it_needs_another_command() {
        for (stopped, other, is_blocked) in [
            (false, record("db", "n1"), false),
            (false, record("db", ""), false),
            (false, record("web", "n2"), false),
            (false, ClusterVolume { slot: 2, ..record("db", "n2") }, false),
            (false, record("db", "n2"), true),
            (true, record("db", "n1"), true),
        ] {
            let services = [AwaitedService { stopped, ..AwaitedService::default() }];
            let found = obstacle(&services, &[record("db", "n1")], &[other]);
            assert_eq!(found.is_some(), is_blocked, "{found:?}");
        }
    }
}

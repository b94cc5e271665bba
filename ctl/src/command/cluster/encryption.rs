//! Turns network encryption on or off and rotates its keys, waiting for all ready nodes.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use shoal_proto::v1::{
    ClusterEncryption, EncryptionBlocker, EncryptionMode, GetClusterRequest, ListNodesRequest,
    NodeState, RotateNetworkKeysRequest, UpdateClusterRequest,
};

use crate::client::Client;
use crate::stream_resume::with_retry;
use crate::ui::output;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time without progress after which the command stops waiting.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn switch(client: &mut Client, on: bool) -> anyhow::Result<()> {
    let request = UpdateClusterRequest { encryption: Some(on), ..UpdateClusterRequest::default() };
    with_retry(async || client.control.update_cluster(request.clone()).await).await?;
    let setting = wait(client).await?;
    ensure!(
        setting.failures.is_empty(),
        "cannot turn encryption on; nothing was changed:{}",
        list(&setting.failures)
    );
    let is_on = setting.mode() == EncryptionMode::On;
    ensure!(is_on == on, "another request reverted the change");
    let consequence = match on {
        true => "cannot reach other nodes, and may still send plaintext,",
        false => "cannot reach other nodes",
    };
    warn_about_nodes(client, consequence).await
}

pub(super) async fn rotate(client: &mut Client) -> anyhow::Result<()> {
    client.control.rotate_network_keys(RotateNetworkKeysRequest {}).await?;
    let setting = wait(client).await?;
    ensure!(setting.mode() == EncryptionMode::On, "another request turned encryption off");
    warn_about_nodes(client, "cannot reach other nodes, and its old key stays valid,").await?;
    output::line("network keys rotated")
}

/// Returns the cluster's mode as shown to the user.
pub(super) async fn mode(client: &mut Client) -> anyhow::Result<&'static str> {
    let cluster = with_retry(async || client.control.get_cluster(GetClusterRequest {}).await);
    Ok(match cluster.await?.into_inner().encryption.unwrap_or_default().mode() {
        EncryptionMode::Off => "off",
        EncryptionMode::Verifying => "verifying",
        EncryptionMode::On => "on",
    })
}

/// Waits until all ready nodes have applied the setting or its verification has failed.
async fn wait(client: &mut Client) -> anyhow::Result<ClusterEncryption> {
    let mut last = Vec::new();
    let mut since = Instant::now();
    loop {
        let cluster = with_retry(async || client.control.get_cluster(GetClusterRequest {}).await);
        let cluster = cluster.await?.into_inner();
        let setting = cluster.encryption.unwrap_or_default();
        let blockers = cluster.encryption_blockers;

        // The leader limits the duration of a verification.
        let is_verifying = setting.mode() == EncryptionMode::Verifying;
        let has_ended = blockers.is_empty() || !setting.failures.is_empty();
        if !is_verifying && has_ended {
            return Ok(setting);
        }

        if is_verifying || blockers != last {
            last = blockers;
            since = Instant::now();
        } else if since.elapsed() > STALL_TIMEOUT {
            bail!("the change is saved, but these nodes have not completed it:{}", list(&last));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn list(blockers: &[EncryptionBlocker]) -> String {
    let lines = blockers.iter().map(|blocker| format!("\n  {}: {}", blocker.node, blocker.reason));
    lines.collect::<Vec<_>>().concat()
}

/// Warns about the nodes that the change has not reached.
async fn warn_about_nodes(client: &mut Client, consequence: &str) -> anyhow::Result<()> {
    let nodes = with_retry(async || client.list(ListNodesRequest::default()).await);
    let warnings = nodes.await?.into_iter().filter_map(|node| {
        let (name, status) = (node.spec?.name, node.status?);
        Some(match status.state() {
            NodeState::Ready => format!("{name} cannot encrypt: {}", status.encryption_error()?),
            _ => format!("{name} is down: its containers {consequence} until it reconnects"),
        })
    });
    output::warnings(&warnings.collect::<Vec<_>>());
    Ok(())
}

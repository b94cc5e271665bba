//! Implements `ctl cluster restore`, which turns an empty host into the manager of a restored cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use shoal_proto::Timestamp;
use shoal_proto::v1::cluster_restore_client::ClusterRestoreClient;
use shoal_proto::v1::{ApiToken, ClusterRecovery, RestoreClusterRequest};

use super::recovery::{POLL_INTERVAL, status};
use crate::client::Client;
use crate::command::backup::{read_credentials, read_recovery_key};
use crate::ui::{output, time};

const RESTART_TIMEOUT: Duration = Duration::from_secs(120);

const REVOKED: &str = "\
Replaced the root CA and the join tokens. No old node can connect, and a resume cannot tell whether
one still runs, so switch them off first. Routes with internal TLS get a new CA too.";
const REVIVED: &str = "\
The backup's join tokens and node certificates are valid again. To revoke all access, repeat this
command with --revoke-access now.";

#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// Repository of the backup policy, or a file from "ctl cluster backup". A file from a cluster
    /// with autolock needs SHOAL_UNLOCK_KEY instead of the recovery key
    #[arg(value_name = "REPOSITORY|FILE")]
    location: String,
    /// File with the recovery key, or "-" for STDIN [default: $SHOAL_RECOVERY_KEY]
    #[arg(long, value_name = "FILE")]
    recovery_key_file: Option<PathBuf>,
    /// File with lines such as AWS_ACCESS_KEY_ID=VALUE [default: the AWS_* variables]
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// Restore the last backup before this time, such as 2025-03-01T12:00:00Z or 2h
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    at: Option<Timestamp>,
    /// Restore the backup with this ID
    #[arg(long, value_name = "ID", conflicts_with = "at")]
    backup: Option<String>,
    /// Delete the backup's API tokens and users, and replace its root CA, join tokens, unlock key and
    /// webhook secrets. No old node can reconnect
    #[arg(long)]
    revoke_access: bool,
}

pub(super) async fn run(client: &Client, args: Restore) -> anyhow::Result<()> {
    let path = Path::new(&args.location);
    let unlock_key = std::env::var("SHOAL_UNLOCK_KEY").ok().filter(|_| path.is_file());
    let recovery_key = read_recovery_key(args.recovery_key_file.as_deref())?;
    let mut keys = unlock_key.into_iter().chain(recovery_key.map(|key| key.expose().to_owned()));
    let key = keys.next().unwrap_or_default();
    let (location, credentials) = match args.location.contains(':') && !path.exists() {
        true => (args.location.clone(), read_credentials(args.credentials_file.as_deref())?),
        false if args.credentials_file.is_some() => {
            anyhow::bail!("--credentials-file applies only to a repository that starts with s3:")
        }
        false => (std::path::absolute(path)?.display().to_string(), Vec::new()),
    };
    let backup = args.backup.unwrap_or_default();
    let revoke_access = args.revoke_access;
    let request =
        RestoreClusterRequest { location, key, credentials, backup, at: args.at, revoke_access };

    // Wait for an agent that has only just started. The restore reports any lasting problem.
    let _ = status(client).await;
    output::note("Reading the backup");
    let mut restorer = ClusterRestoreClient::new(client.transport());
    let mut response = restorer.restore_cluster(request.clone()).await;
    // Only the agent can tell which of the two keys a file needs.
    if let (Err(_), Some(key)) = (&response, keys.next()) {
        response = restorer.restore_cluster(RestoreClusterRequest { key, ..request }).await;
    }
    let response = response?.into_inner();
    output::warnings(&response.warnings);
    let recovery = response.recovery.unwrap_or_default();

    let restarted = tokio::time::timeout(RESTART_TIMEOUT, wait_for_restart(client, &recovery));
    restarted
        .await
        .ok()
        .context("the agent has not started with the restored cluster; see its log")?;

    print_access(&response.accounts, revoke_access)?;

    let source = match &recovery.backup_at {
        None => args.location,
        at => format!(
            "backup {} ({})",
            output::short(&recovery.backup, false),
            time::ago(at.as_ref()).to_lowercase()
        ),
    };
    output::lines(&format!(
        "\
Restored the cluster from {source}. Nothing runs until you choose:

    ctl cluster resume    # the original is gone: restore the volumes and start everything
    ctl cluster drill     # rehearse, without outbound traffic, backups or notifications"
    ))
}

/// Lists the backup's tokens and users, and says which of its credentials are valid.
fn print_access(accounts: &[ApiToken], is_revoked: bool) -> anyhow::Result<()> {
    if !accounts.is_empty() {
        output::line(match is_revoked {
            true => "Revoked these tokens and users:",
            false => "These tokens and users are back, even if you have revoked them since:",
        })?;
        let rows: Vec<Vec<String>> = accounts.iter().map(account_row).collect();
        output::table(&["NAME", "ROLE", "CREATED BY", "EXPIRES"], &rows)?;
        if !is_revoked {
            output::line(
                "Their sessions and links have ended; \"ctl user link\" makes a new link.",
            )?;
        }
        output::line("")?;
    }

    output::lines(if is_revoked { REVOKED } else { REVIVED })?;
    output::line("")
}

fn account_row(account: &ApiToken) -> Vec<String> {
    let role = account.access.as_ref().map(|access| access.role().to_string());
    let expiry = account.expires_at.as_ref().map_or_else(|| "never".to_owned(), time::relative);
    vec![account.name.clone(), role.unwrap_or_default(), account.created_by.clone(), expiry]
}

/// Waits until the agent serves the `restored` cluster and has a healthy node.
async fn wait_for_restart(client: &Client, restored: &ClusterRecovery) {
    while !status(client).await.is_ok_and(|now| {
        now.nodes.unwrap_or_default().healthy > 0
            && now.recovery.is_some_and(|recovery| recovery.instance == restored.instance)
    }) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

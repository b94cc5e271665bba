//! Implements `ctl cluster ca`, which displays or rotates the root CA.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, Subcommand};
use shoal_proto::v1::{GetClusterRequest, GetClusterResponse, RotateCaRequest};

use crate::cli::timeout::TimeoutFlag;
use crate::client::Client;
use crate::host::untrusted_path::UntrustedDirs;
use crate::stream_resume::with_retry;
use crate::ui::output;

/// Interval between checks of a rotation's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Debug, Args)]
pub(crate) struct Ca {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Rotate the root CA and all node certificates without downtime
    ///
    /// Join tokens also change. The rotation cannot finish until every node that is down has
    /// returned or been removed.
    Rotate(Rotate),
}

#[derive(Debug, Args)]
struct Rotate {
    /// Path to the PEM-formatted root CA certificate to use
    #[arg(long, value_name = "FILE", requires = "ca_key")]
    ca_cert: Option<PathBuf>,
    /// Path to the PEM-formatted root CA key to use
    #[arg(long, value_name = "FILE", requires = "ca_cert")]
    ca_key: Option<PathBuf>,
    /// Exit immediately instead of waiting for the rotation to finish
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    timeout: TimeoutFlag,
}

pub(super) async fn run(client: &mut Client, command: Ca) -> anyhow::Result<()> {
    let Some(Command::Rotate(rotate)) = command.command else {
        let cluster = cluster(client).await?;
        output::lines(cluster.root_pem.trim())?;
        if !cluster.next_root_pem.is_empty() {
            output::note(progress(&cluster));
        }
        return Ok(());
    };
    let read = |path: &Option<PathBuf>| match path {
        None => Ok(String::new()),
        Some(path) => UntrustedDirs::default()
            .read_to_string(path)
            .with_context(|| format!("cannot read {}", path.display())),
    };
    let request =
        RotateCaRequest { cert_pem: read(&rotate.ca_cert)?, key_pem: read(&rotate.ca_key)? };
    let root = client.control.rotate_ca(request).await?.into_inner().root_pem;
    if !rotate.detach {
        rotate.timeout.limit(wait(client)).await?;
    }
    output::lines(root.trim())
}

/// Waits for the rotation to finish, printing the pending nodes whenever they change.
async fn wait(client: &mut Client) -> anyhow::Result<()> {
    let mut last_printed = String::new();
    loop {
        let cluster = with_retry(async || client.control.get_cluster(GetClusterRequest {}).await);
        let cluster = cluster.await?.into_inner();
        if cluster.next_root_pem.is_empty() {
            return Ok(());
        }
        let now = progress(&cluster);
        if now != last_printed {
            output::note(&now);
            last_printed = now;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn progress(cluster: &GetClusterResponse) -> String {
    match cluster.waiting_for.as_slice() {
        [] => "rotating the root CA".to_owned(),
        nodes => format!("rotating the root CA; waiting for {}", nodes.join(", ")),
    }
}

async fn cluster(client: &mut Client) -> anyhow::Result<GetClusterResponse> {
    Ok(client.control.get_cluster(GetClusterRequest {}).await?.into_inner())
}

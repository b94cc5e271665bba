//! Implements `ctl node add`, which runs `add/host.sh` on each new host.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use shoal_proto::v1::{
    CheckNetworkRequest, GetInfoRequest, GetJoinTokenRequest, GetNodeRequest,
    ListBuildCacheRequest, Node, NodeRole, NodeState,
};
use shoal_rpc::client::SshTarget;
use tonic::Code;

use super::Role;
use super::managers::Managers;
use crate::client::Client;
use crate::command::provision::{Installer, Script, Shell, TrustOptions};
use crate::ui::output;

const HOST_SCRIPT: &str = include_str!("add/host.sh");
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for a new node to exchange keys and complete its WireGuard handshakes.
const OVERLAY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Options for `ctl node add`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ctl node add ssh://root@192.0.2.11
  ctl node add ssh://admin@node-2 ssh://admin@node-3 --role manager --package target/dist")]
pub(crate) struct Add {
    /// The new hosts. The user must be root, or be able to use sudo without a password
    #[arg(required = true, value_name = "ssh://[USER@]HOST[:PORT]")]
    targets: Vec<SshTarget>,
    /// Role of the node [default: worker]
    #[arg(long, value_enum)]
    role: Option<Role>,
    /// Name of the node [default: its hostname]
    #[arg(long)]
    name: Option<String>,
    /// Address at which other nodes reach the host [default: its outbound source address]
    #[arg(long, value_name = "ADDR[:PORT]")]
    advertise: Option<String>,
    /// Install this .deb, .rpm or .tar.gz, or choose one for the host from a release's directory or URL [default: the published release, or this ctl and the agent next to it]
    #[arg(long, value_name = "FILE|DIR|URL", env = "SHOAL_DOWNLOAD_URL", hide_env_values = true)]
    package: Option<String>,
    #[command(flatten)]
    trust: TrustOptions,
}

pub(super) async fn run(client: &mut Client, args: Add) -> anyhow::Result<ExitCode> {
    ensure!(
        args.targets.len() == 1 || (args.name.is_none() && args.advertise.is_none()),
        "--name and --advertise apply to one host; add each host with its own command"
    );
    let installer = Installer::find(args.package.as_deref(), &args.trust)?;
    let managers = Managers::load(client).await?;
    for target in &args.targets {
        add_host(client, &args, target, &installer).await?;
    }

    managers.warn_if_changed_to_two(client).await;
    Ok(ExitCode::SUCCESS)
}

async fn add_host(
    client: &mut Client,
    args: &Add,
    target: &SshTarget,
    installer: &Installer,
) -> anyhow::Result<()> {
    let role = match args.role {
        Some(Role::Manager) => NodeRole::Manager,
        Some(Role::Worker) | None => NodeRole::Worker,
    };
    let request = GetJoinTokenRequest { role: role.into(), rotate: false };
    let join = client.control.get_join_token(request).await?.into_inner();
    let cluster = client.control.get_info(GetInfoRequest {}).await?.into_inner();

    let settings = settings(args, &join.addresses)?;
    let parameters: [&str; 4] =
        [&cluster.cluster_id, &cluster.version, &join.addresses.join(" "), &settings];
    let script = Script {
        text: HOST_SCRIPT,
        parameters: &parameters,
        secret: &join.token,
        label: target.host(),
    };
    let id = tokio::task::block_in_place(|| {
        script.run(&Shell::Ssh(target.clone(), Vec::new()), &mut |host| {
            Ok(installer.choose(&cluster.version, host)?.into())
        })
    })
    .with_context(|| format!("cannot add {}", target.host()))?;

    let node = wait_until_ready(client, &id).await?;
    let spec = node.spec.unwrap_or_default();
    let name = &spec.name;
    let address = node.status.unwrap_or_default().address;

    // Nothing listened on the node's port before it joined, so this direction is checked last.
    // The request is only a probe, and its response is ignored.
    let reached =
        client.for_node(&id).builds.list_build_cache(ListBuildCacheRequest::default()).await;
    reached.with_context(|| {
        format!("{name} has joined, but the manager cannot connect to {address}; open that TCP port and UDP ports 2377 and 2378 between all nodes")
    })?;
    ensure!(
        args.role.is_none() || spec.role() == role,
        "{name} is already a {}; change that with \"ctl node update --role {role} {name}\"",
        spec.role()
    );

    output::line(format!("{name} is ready as a {} at {address}", spec.role()))?;
    warn_about_broken_paths(client, &id, name).await;
    super::check::new_node(client, &id, name).await
}

/// Renders the new agent's configuration file.
fn settings(args: &Add, managers: &[String]) -> anyhow::Result<String> {
    // JSON strings and arrays are valid TOML.
    let mut settings = format!("join = {}", serde_json::to_string(managers)?);
    for (key, value) in [("name", &args.name), ("advertise", &args.advertise)] {
        if let Some(value) = value {
            settings += &format!("\n{key} = {}", serde_json::to_string(value)?);
        }
    }
    Ok(settings)
}

/// Warns if the overlay does not reach the node, as when a firewall blocks only UDP.
async fn warn_about_broken_paths(client: &mut Client, id: &str, name: &str) {
    let started = Instant::now();
    let problem = loop {
        let request = CheckNetworkRequest { node: id.to_owned() };
        let problem = match client.stats.check_network(request).await {
            Ok(response) => {
                let mut paths = response.into_inner().paths.into_iter();
                let Some(broken) = paths.find(|path| !path.remedy.is_empty()) else { return };
                format!("containers on {name} cannot reach all nodes: {}", broken.remedy)
            }
            Err(status) => format!("cannot test the network of {name}: {}", status.message()),
        };

        if started.elapsed() > OVERLAY_TIMEOUT {
            break problem;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    output::warnings(&[format!("{problem}; see \"ctl network check {name}\"")]);
}

async fn wait_until_ready(client: &mut Client, id: &str) -> anyhow::Result<Node> {
    let started = Instant::now();
    while started.elapsed() < READY_TIMEOUT {
        match client.control.get_node(GetNodeRequest { node: id.to_owned() }).await {
            Ok(response) => {
                let node = response.into_inner().node.unwrap_or_default();
                if node.status.as_ref().is_some_and(|status| status.state() == NodeState::Ready) {
                    return Ok(node);
                }
            }
            Err(status) if status.code() == Code::NotFound => bail!(
                "the host was removed from this cluster; reset it as described in \"Reset a node\" in the documentation, then add it again"
            ),
            Err(status) if status.code() == Code::Unavailable => {}
            Err(status) => return Err(status.into()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!("node {id} has joined but is not ready; see \"journalctl -u shoal\" on the host")
}

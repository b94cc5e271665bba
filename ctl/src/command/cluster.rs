//! Implements `ctl cluster`: join tokens, settings, autolock, the root CA, backups and upgrades.

mod backup;
mod ca;
pub(super) mod edge;
mod encryption;
pub(super) mod recovery;
mod restore;
mod upgrade;

use std::process::ExitCode;

use anyhow::bail;
use clap::{Args, Subcommand, ValueEnum};
use shoal_proto::ProtoDuration;
use shoal_proto::api::time::{proto_duration, std_duration};
use shoal_proto::units::duration;
use shoal_proto::v1::{
    ClusterSpec, GetClusterRequest, GetJoinTokenRequest, GetUnlockKeyRequest, NodeRole,
    TemplateCatalog, UnlockRequest, UpdateClusterRequest,
};

use crate::cli::connection::ConnectionArgs;
use crate::cli::report_format::JsonFormat;
use crate::client::Client;
use crate::ui::output;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show the command and token for joining the cluster
    JoinToken(JoinToken),
    /// Display the cluster's settings and root CA certificate as JSON
    Inspect(JsonFormat),
    /// Update the cluster's settings
    Update(Update),
    /// Upgrade all nodes over SSH to the version of this ctl, without restarting containers
    ///
    /// Checks the cluster and its hosts, backs up the cluster state, and upgrades one node at a time:
    /// the workers first and the leader last. Waits for a healthy cluster after each node, and stops
    /// at the first problem. To resume, also after Ctrl-C, repeat the command.
    Upgrade(upgrade::Upgrade),
    /// Display or rotate the root CA
    Ca(ca::Ca),
    /// Replace the WireGuard keys of all nodes without breaking TCP connections
    RotateNetworkKeys,
    /// Unlock a locked manager
    Unlock(Unlock),
    /// Show or rotate the unlock key
    UnlockKey(UnlockKey),
    /// Back up the cluster state to a file, with no volumes or images
    ///
    /// The file has the stacks, secrets, users and keys, but none of the applications' data. To back up
    /// volumes and built images too, use "ctl backup". Restore the file with "agent --restore FILE".
    Backup(backup::Backup),
    /// Restore a cluster on this empty host. Nothing runs until "resume" or "drill"
    Restore(restore::Restore),
    /// Put a restored cluster into service, in place of the original
    ///
    /// Restores the newest data of all volumes, and starts the services, backups and notifiers.
    /// Former nodes that do not answer are removed, and this host takes over their constraints.
    Resume(recovery::Resume),
    /// Rehearse a recovery in a restored cluster, without affecting the original
    ///
    /// Restores the volumes and starts the services without outbound traffic or shared storage.
    /// Backups, notifiers, log shipping and certificate orders stay paused.
    Drill(recovery::Options),
}

#[derive(Debug, Args)]
pub(crate) struct JoinToken {
    /// Role of the joining node
    #[arg(value_enum, default_value = "worker")]
    role: Role,
    /// Rotate the token. The old token stops working, but existing nodes are unaffected
    #[arg(long)]
    rotate: bool,
    /// Only display the token
    #[arg(short, long)]
    quiet: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Role {
    Worker,
    Manager,
}

#[derive(Debug, Clone, Copy, PartialEq, ValueEnum)]
enum CloudMetadata {
    Block,
    Allow,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct Update {
    /// Name of the cluster in notifications; "" selects the name of the oldest manager
    #[arg(long)]
    name: Option<String>,
    /// Address of the dashboard, for links in notifications; "" removes the links
    #[arg(long, value_name = "URL")]
    dashboard_url: Option<String>,
    /// Git repository with the templates of "ctl stack init", and a commit ID, branch or tag; ""
    /// selects the catalog of this release
    #[arg(long, value_name = "URL[#REF]")]
    template_catalog: Option<String>,
    /// Require the unlock key to start a stopped manager
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true, value_name = "true|false")]
    autolock: Option<bool>,
    /// Block or allow access from containers and builds to the metadata services of cloud
    /// providers, such as 169.254.169.254. A service can have its own --cloud-metadata
    #[arg(long, value_name = "block|allow", hide_possible_values = true)]
    cloud_metadata: Option<CloudMetadata>,
    /// Serve published ports and HTTP routes only on nodes that match a constraint, such as
    /// node.labels.edge==true. Repeat it to require several; "all" restores the default
    #[arg(long, value_name = "CONSTRAINT|all")]
    edge_nodes: Vec<String>,
    /// Encrypt container traffic between nodes with WireGuard, which needs UDP port 2378
    #[arg(long, value_name = "on|off", value_parser = clap::builder::BoolishValueParser::new())]
    encryption: Option<bool>,
    /// Time without heartbeats before a node is marked down and its tasks are rescheduled
    #[arg(long, value_name = "TIME", value_parser = time)]
    node_down_after: Option<ProtoDuration>,
    /// Validity period of node certificates, which are renewed automatically
    #[arg(long, value_name = "TIME", value_parser = time)]
    cert_expiry: Option<ProtoDuration>,
    /// Time a node keeps running fenced tasks after losing contact with the managers
    #[arg(long, value_name = "TIME", value_parser = time)]
    fencing_lease: Option<ProtoDuration>,
    /// Move tasks to new or recovered nodes to spread services evenly
    #[arg(long, value_name = "on|off", value_parser = clap::builder::BoolishValueParser::new())]
    rebalance: Option<bool>,
    /// Minimum time between task moves when rebalancing
    #[arg(long, value_name = "TIME", value_parser = time)]
    rebalance_interval: Option<ProtoDuration>,
}

#[derive(Debug, Args)]
pub(crate) struct Unlock {
    /// Unlock key; read from STDIN if omitted
    #[arg(env = "SHOAL_UNLOCK_KEY", hide_env_values = true)]
    key: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct UnlockKey {
    /// Rotate the key. Managers that are down still need the old key for their next start
    #[arg(long)]
    rotate: bool,
    /// Only display the key
    #[arg(short, long)]
    quiet: bool,
}

pub(super) fn time(text: &str) -> Result<ProtoDuration, duration::DurationError> {
    duration::parse(text).map(proto_duration)
}

pub(super) async fn run(
    client: &mut Client,
    connection: &ConnectionArgs,
    command: Command,
) -> anyhow::Result<ExitCode> {
    match command {
        Command::JoinToken(command) => join_token(client, command).await?,
        Command::Inspect(_) => {
            let cluster = client.control.get_cluster(GetClusterRequest {}).await?.into_inner();
            output::json(&[cluster])?;
        }
        Command::Update(command) => update(client, command).await?,
        Command::Upgrade(command) => Box::pin(upgrade::run(client, connection, command)).await?,
        Command::Ca(command) => ca::run(client, command).await?,
        Command::RotateNetworkKeys => encryption::rotate(client).await?,
        Command::Unlock(Unlock { key }) => {
            let key = match key {
                Some(key) => key,
                None => std::io::read_to_string(std::io::stdin())?,
            };
            client.lock.unlock(UnlockRequest { key: key.trim().to_owned() }).await?;
        }
        Command::UnlockKey(command) => unlock_key(client, command).await?,
        Command::Backup(command) => backup::run(client, &command).await?,
        Command::Restore(command) => restore::run(client, command).await?,
        Command::Resume(command) => recovery::resume(client, command).await?,
        Command::Drill(options) => recovery::drill(client, &options).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn join_token(client: &mut Client, command: JoinToken) -> anyhow::Result<()> {
    let JoinToken { role, rotate, quiet } = command;
    let role = match role {
        Role::Worker => NodeRole::Worker,
        Role::Manager => NodeRole::Manager,
    };
    let request = GetJoinTokenRequest { rotate, role: role.into() };
    let response = client.control.get_join_token(request).await?.into_inner();
    if quiet {
        return output::line(response.token);
    }
    let (token, addresses) = (response.token, response.addresses);
    if role == NodeRole::Manager && addresses.len() == 1 {
        output::note(
            "warning: a cluster with two managers loses its quorum if either fails; plan to add \
             a third",
        );
    }

    let flag = if role == NodeRole::Manager { " --role manager" } else { "" };
    output::lines(&format!(
        "\
To install Shoal on a new host over SSH and add it as a {role}, run:

    ctl node add{flag} USER@HOST

If Shoal is installed there, add these lines to /etc/shoal/agent.toml and run
\"systemctl enable --now shoal\":

    join = {addresses:?}
    token = {token:?}

Without systemd, run the agent in the foreground as root:

    agent --join {} --token {token}

With sudo, omit --token and paste the token at the prompt: other users can see sudo's arguments.",
        addresses.join(",")
    ))
}

async fn update(client: &mut Client, command: Update) -> anyhow::Result<()> {
    let edge_nodes = edge::selector(command.edge_nodes)?;
    // Encryption comes first, so that no other setting changes if it fails.
    if let Some(on) = command.encryption {
        encryption::switch(client, on).await?;
    }

    let encryption = encryption::mode(client).await?;
    let request = UpdateClusterRequest {
        name: command.name.clone(),
        dashboard_url: command.dashboard_url.clone(),
        template_catalog: command.template_catalog.as_deref().map(template_catalog),
        encryption: None,
        edge_nodes,
        autolock: command.autolock,
        node_down_after: command.node_down_after,
        certificate_validity: command.cert_expiry,
        fencing_lease: command.fencing_lease,
        rebalance: command.rebalance,
        rebalance_interval: command.rebalance_interval,
        block_cloud_metadata: command.cloud_metadata.map(|access| access == CloudMetadata::Block),
    };
    let response = client.control.update_cluster(request).await?.into_inner();

    print_settings(&response.spec.unwrap_or_default())?;
    let edge_nodes = response.edge_nodes.as_ref().map(edge::describe);
    output::line(format!("edge-nodes: {}", edge_nodes.as_deref().unwrap_or("all")))?;
    output::line(format!("encryption: {encryption}"))?;
    let texts = [
        ("name", command.name),
        ("dashboard-url", command.dashboard_url),
        ("template-catalog", command.template_catalog),
    ];
    for (key, value) in texts {
        if let Some(value) = value {
            output::line(format!("{key}: {value}"))?;
        }
    }
    output::warnings(&response.warnings);
    match response.unlock_key.as_str() {
        "" => Ok(()),
        key => print_unlock_key(key),
    }
}

/// Parses `URL[#REF]`.
fn template_catalog(text: &str) -> TemplateCatalog {
    let (url, reference) = text.split_once('#').unwrap_or((text, ""));
    TemplateCatalog { url: url.to_owned(), reference: reference.to_owned() }
}

fn print_settings(spec: &ClusterSpec) -> anyhow::Result<()> {
    let time = |time: &Option<ProtoDuration>| {
        format!("{:?}", std_duration(time.as_ref().unwrap_or(&ProtoDuration::default())))
    };
    output::line(format!("autolock: {}", spec.autolock))?;
    let metadata = if spec.block_cloud_metadata { "block" } else { "allow" };
    output::line(format!("cloud-metadata: {metadata}"))?;
    output::line(format!("node-down-after: {}", time(&spec.node_down_after)))?;
    output::line(format!("cert-expiry: {}", time(&spec.certificate_validity)))?;
    output::line(format!("fencing-lease: {}", time(&spec.fencing_lease)))?;
    output::line(format!("rebalance: {}", if spec.rebalance { "on" } else { "off" }))?;
    output::line(format!("rebalance-interval: {}", time(&spec.rebalance_interval)))
}

fn print_unlock_key(key: &str) -> anyhow::Result<()> {
    output::line("")?;
    output::line("To unlock a manager after it restarts, run the following command on it:")?;
    output::line("")?;
    output::line("    ctl cluster unlock")?;
    output::line("")?;
    output::line("and provide this key. Store it in a safe place:")?;
    output::line("")?;
    output::line(format!("    {key}"))?;
    output::line("")
}

async fn unlock_key(client: &mut Client, command: UnlockKey) -> anyhow::Result<()> {
    let request = GetUnlockKeyRequest { rotate: command.rotate };
    let key = client.control.get_unlock_key(request).await?.into_inner().key;
    match (key.as_str(), command.quiet) {
        ("", _) => bail!("autolock is off: no key is needed"),
        (key, true) => output::line(key),
        (key, false) => print_unlock_key(key),
    }
}

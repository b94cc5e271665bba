//! Implements `ctl cluster upgrade` (docs/internals/upgrades.md#upgrades-over-ssh).
//!
//! The command stores no progress: the versions that the nodes report determine what is left. It
//! may use only the calls and request fields that the previous release knows.

mod health;
mod hosts;
mod plan;
#[cfg(test)]
mod tests;
mod wait;

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use clap::Args;
use shoal_proto::units::duration;
use shoal_proto::v1::{GetClusterRequest, GetUnlockKeyRequest, ListNodesRequest, Node, NodeRole};

use self::health::{Expectation, Snapshot};
use self::hosts::{HostOptions, Hosts};
use crate::cli::connection::ConnectionArgs;
use crate::client::Client;
use crate::host::contexts;
use crate::ui::{confirm, output};

/// The version to install.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Options for `ctl cluster upgrade`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ctl cluster upgrade --ssh-user root --dry-run
  ctl cluster upgrade --package target/dist --ssh node-3=ssh://admin@203.0.113.7:2222")]
pub(crate) struct Upgrade {
    #[command(flatten)]
    hosts: HostOptions,
    /// Do not upgrade this node, such as a worker that is down. Can be repeated
    #[arg(long, value_name = "NODE")]
    skip: Vec<String>,
    /// Continue despite the services and alerts that are unhealthy at the start
    #[arg(long)]
    allow_unhealthy: bool,
    /// File for the backup of the cluster state [default: in ~/.config/shoal/backups]
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,
    /// Maximum time for each installation, and for each wait for a healthy, idle cluster
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration::parse)]
    timeout: Duration,
    /// Show the plan and check the cluster, the hosts and the packages, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not prompt for confirmation. All checks still apply
    #[arg(short, long)]
    force: bool,
}

pub(super) async fn run(
    client: &mut Client,
    connection: &ConnectionArgs,
    args: Upgrade,
) -> anyhow::Result<()> {
    ensure!(args.timeout.as_secs() > 0, "--timeout must be at least 1s");
    // The versions come first, because a cluster that is too old cannot answer the other calls.
    let nodes = client.list(ListNodesRequest::default()).await?;
    let skipped = args.skip.iter().map(|name| Ok(plan::find(&nodes, name)?.id.clone()));
    let mut expected =
        Expectation { skipped: skipped.collect::<anyhow::Result<_>>()?, ..Default::default() };
    plan::check_versions(&nodes, &expected.skipped, VERSION)?;

    let cluster = Snapshot::load(client).await?;
    let mut hosts = Hosts::new(&args.hosts, connection, &cluster.nodes, args.timeout).await?;
    if args.allow_unhealthy {
        expected.tolerate(&cluster);
    }

    let cluster = wait::before_start(client, &expected, &args).await?;
    let pending = plan::pending(&cluster.nodes, &expected.skipped);
    if pending.is_empty() {
        output::note("No node was changed. To install a newer release, run its ctl");
        return print_result(&cluster);
    }

    print_plan(&pending, &hosts)?;
    output::warnings(&plan::warnings(&cluster));

    for node in &pending {
        hosts.check(node).map_err(|error| anyhow!("{error:#}\nNo node was changed."))?;
    }
    if args.dry_run {
        return output::line(format!("The cluster can be upgraded to {VERSION}"));
    }

    confirm::accept(&format!("upgrade these nodes to {VERSION}"), args.force)?;
    back_up(client, &cluster, args.backup).await?;
    // An earlier run may have been interrupted before it monitored its last node, so do that now.
    if cluster.nodes.iter().any(plan::is_upgraded) {
        wait::until_healthy(client, &expected, wait::MONITOR_PERIOD, args.timeout).await?;
    }

    let result = upgrade_nodes(client, &mut hosts, &mut expected, args.timeout).await;
    let upgraded = result.map_err(|error| {
        anyhow!("{error:#}\nThe upgrade has stopped. To resume it, fix the problem and repeat the command.")
    })?;
    print_result(&upgraded)
}

/// Upgrades one node at a time, and returns the final state of the cluster.
async fn upgrade_nodes(
    client: &mut Client,
    hosts: &mut Hosts<'_>,
    expected: &mut Expectation,
    timeout: Duration,
) -> anyhow::Result<Snapshot> {
    let mut cluster = wait::until_healthy(client, expected, Duration::ZERO, timeout).await?;
    // The leader may change, so the order is determined again after each node.
    while let Some(node) =
        plan::pending(&cluster.nodes, &expected.skipped).first().copied().cloned()
    {
        let name = &node.spec().name;
        let tasks = wait::tasks_on(client, &node).await?;
        hosts.upgrade(&node, &unlock_key(client, &node).await?)?;
        expected.upgraded.insert(node.id.clone());

        let after = wait::until_healthy(client, expected, wait::MONITOR_PERIOD, timeout).await;
        let after = after.with_context(|| format!("after the installation on {name}"))?;
        let remaining = wait::tasks_on(client, &node).await?;
        let lost = expected.lost_tasks((&cluster, &tasks), (&after, &remaining));
        ensure!(
            lost.is_empty(),
            "{name} runs {VERSION}, but these tasks stopped during its upgrade: {}; see \"ctl node ps {name}\"",
            lost.join(", ")
        );
        output::note(format!("{name}: upgraded and healthy"));
        cluster = after;
    }
    Ok(cluster)
}

/// Returns the key that the node needs after its restart, or an empty string.
async fn unlock_key(client: &mut Client, node: &Node) -> anyhow::Result<String> {
    if node.spec().role() != NodeRole::Manager {
        return Ok(String::new());
    }
    let response = client.control.get_unlock_key(GetUnlockKeyRequest { rotate: false }).await;
    let response =
        response.map_err(|status| anyhow!("cannot read the unlock key: {}", status.message()))?;
    Ok(response.into_inner().key)
}

/// Saves the cluster state. A resumed upgrade keeps its first backup, because the old release may
/// be unable to restore a later one.
async fn back_up(
    client: &mut Client,
    cluster: &Snapshot,
    file: Option<PathBuf>,
) -> anyhow::Result<()> {
    let file = match file {
        Some(file) => file,
        None => {
            let mut id = client.control.get_cluster(GetClusterRequest {}).await?.into_inner().id;
            id.retain(|c| c.is_ascii_alphanumeric());
            let dir = contexts::config_dir()?.join("backups");
            let created = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
            created.with_context(|| format!("cannot create {}; use --backup", dir.display()))?;
            dir.join(format!("{}-before-{VERSION}.backup", output::short(&id, false)))
        }
    };

    let mut managers = cluster.nodes.iter().filter(|node| node.spec().role() == NodeRole::Manager);
    if file.exists() && managers.any(plan::is_upgraded) {
        output::note(format!("Keeping the earlier backup {}", file.display()));
    } else {
        super::backup::save(client, &file).await?;
        output::note(format!("Saved the cluster state, with its secrets, in {}", file.display()));
    }
    Ok(())
}

fn print_plan(pending: &[&Node], hosts: &Hosts<'_>) -> anyhow::Result<()> {
    let mut rows = Vec::new();
    for node in pending {
        rows.push(vec![
            node.spec().name.clone(),
            if node.leader { "leader".to_owned() } else { node.spec().role().to_string() },
            format!("{} -> {VERSION}", node.description().agent_version),
            hosts.shell(node)?.to_string(),
        ]);
    }
    output::table(&["NODE", "ROLE", "VERSION", "HOST"], &rows)
}

fn print_result(cluster: &Snapshot) -> anyhow::Result<()> {
    if !cluster.status.alerts.is_empty() {
        output::note("warning: the cluster has alerts; see \"ctl status\"");
    }
    let skipped = cluster.nodes.iter().filter(|node| !plan::is_upgraded(node));
    match skipped.map(|node| node.spec().name.as_str()).collect::<Vec<_>>().as_slice() {
        [] => output::line(format!("All nodes run {VERSION}, the version of this ctl")),
        names => output::line(format!(
            "All nodes except {} run {VERSION}. Some new features stay inactive until all do",
            names.join(", ")
        )),
    }
}

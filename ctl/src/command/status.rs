//! `ctl status`: cluster health and the active alerts.

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::Args;
use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{
    Alert, ClusterVersions, GetClusterStatusRequest, GetClusterStatusResponse, HealthCount,
    MirrorStatus, Operation, ProtectionArea, RestoreWindow, RestoreWindowState, VolumeProtection,
};

use super::operation;
use super::volume::records;
use crate::cli::report_format::ReportFormat;
use crate::client::Client;
use crate::ui::{output, time};

#[derive(Debug, Args)]
pub(crate) struct Status {
    #[command(flatten)]
    format: ReportFormat,
}

pub(super) async fn run(client: &Client, args: &Status) -> anyhow::Result<ExitCode> {
    let mut alerts = client.alerts.clone();
    let status = alerts.get_cluster_status(GetClusterStatusRequest {}).await?.into_inner();
    let operations =
        if status.leader.is_empty() { Vec::new() } else { operation::for_status(client).await };

    match args.format.is_json() {
        true => print_json(&status, &operations)?,
        false => print(client, &status, &operations).await?,
    }
    let is_paused = status.recovery.as_ref().is_some_and(|recovery| recovery.is_paused());
    Ok(if status.alerts.is_empty() && !is_paused { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn print_json(status: &GetClusterStatusResponse, operations: &[Operation]) -> anyhow::Result<()> {
    let mut document = output::api(status);
    if !operations.is_empty() {
        document["operations"] = operations.iter().map(output::api).collect();
    }
    output::document(&document)
}

fn describe_versions(versions: &ClusterVersions) -> String {
    let agents = versions.agents.iter().map(|(version, nodes)| match nodes {
        _ if versions.agents.len() == 1 => version.clone(),
        1 => format!("{version} on 1 node"),
        _ => format!("{version} on {nodes} nodes"),
    });
    let text =
        format!("{} (protocol {})", agents.collect::<Vec<_>>().join(", "), versions.protocol);
    match versions.outdated_managers.as_slice() {
        [] => text,
        names => format!("{text}; upgrade {} to activate new features", names.join(", ")),
    }
}

fn print_mirrors(mirrors: &BTreeMap<String, MirrorStatus>, outdated: &str) -> anyhow::Result<()> {
    let states = mirrors.values().map(MirrorStatus::protection);
    let protected = states.filter(|state| *state == VolumeProtection::Protected).count();
    let damaged = mirrors.values().filter(|mirror| !mirror.filesystem_problem.is_empty());
    let damaged = match damaged.count() {
        0 => String::new(),
        count => format!(", {count} with a filesystem problem"),
    };
    let total = mirrors.len();
    output::line(format!("Mirrors:   {protected}/{total} protected{damaged}{outdated}"))?;

    for (name, mirror) in mirrors {
        let remarks = [
            (!mirror.message.is_empty()).then(|| format!("{name} is {mirror}")),
            records::describe_filesystem(name, mirror),
            mirror.verification_percent.map(|done| format!("{name} is being verified ({done}%)")),
        ];
        for remark in remarks.into_iter().flatten() {
            output::line(format!("           {remark}"))?;
        }
    }
    Ok(())
}

/// Returns the lines for a restore window. `--at` accepts its times as they are printed.
fn describe_window(window: &RestoreWindow, outdated: &str) -> Vec<String> {
    let state = match window.state() {
        RestoreWindowState::Unspecified => "unknown",
        RestoreWindowState::Current => "current",
        RestoreWindowState::Starting => "starting",
        RestoreWindowState::Behind => "behind",
        RestoreWindowState::Unsupported => "unsupported",
        RestoreWindowState::Inactive => "inactive",
    };
    let detail = match window.detail.as_str() {
        "" => String::new(),
        detail => format!(": {detail}"),
    };

    let mut lines = vec![format!("Window:    {} ({state}){outdated}{detail}", window.volume)];
    for interval in &window.intervals {
        let (start, end) = (interval.start.as_ref(), interval.end.as_ref());
        lines.push(format!(
            "           restorable from {} to {}",
            time::exact(start),
            time::exact(end)
        ));
    }
    lines
}

async fn print(
    client: &Client,
    status: &GetClusterStatusResponse,
    operations: &[Operation],
) -> anyhow::Result<()> {
    let is_paused = status.recovery.as_ref().is_some_and(|recovery| recovery.is_paused());
    let outdated = if status.leader.is_empty() { " (last known)" } else { "" };

    if let Some(recovery) = status.recovery.as_ref().filter(|_| is_paused) {
        output::line(format!("Recovery:  {}", super::cluster::recovery::describe(recovery)))?;
    }
    print_nodes(status, outdated)?;
    print_services(status, outdated)?;
    if !status.leader.is_empty() {
        super::stack::print_git_status(client).await?;
    }
    operation::print_status(operations)?;

    if let Some(versions) = &status.versions {
        print_versions(versions)?;
    }
    match is_paused {
        true => output::line("Backups:   paused")?,
        false => status.backup_coverage.iter().try_for_each(super::backup::policy::print_status)?,
    }
    print_findings(status, ProtectionArea::Backups)?;
    for window in &status.restore_windows {
        describe_window(window, outdated).into_iter().try_for_each(output::line)?;
    }

    // A viewer who is limited to stacks is not told about notifiers.
    if let Some(notifiers) = status.notifiers {
        output::line(format!("Notifiers: {}", notifiers.total))?;
        print_findings(status, ProtectionArea::Notifiers)?;
    }
    for silence in &status.silences {
        output::line(format!("Silenced:  {}", super::notify::silence::describe(silence)))?;
    }
    match status.alerts.len() {
        0 => output::line("Alerts:    none")?,
        count => output::line(format!("Alerts:    {count}"))?,
    }

    for note in &status.notes {
        output::line(format!("Note:      {note}"))?;
    }
    status.alerts.iter().try_for_each(print_alert)
}

fn ratio(count: Option<HealthCount>) -> String {
    let count = count.unwrap_or_default();
    format!("{}/{}", count.healthy, count.total)
}

fn print_nodes(status: &GetClusterStatusResponse, outdated: &str) -> anyhow::Result<()> {
    let leader = match status.leader.as_str() {
        "" => "no leader".to_owned(),
        name => format!("leader {name}"),
    };
    output::line(format!("Managers:  {} reachable, {leader}", ratio(status.managers)))?;
    output::line(format!("Nodes:     {} ready{outdated}", ratio(status.nodes)))?;

    if let Some(edge) = &status.edge_nodes {
        let nodes = super::cluster::edge::describe(edge);
        output::line(format!("Edge:      {}/{} ready{outdated}: {nodes}", edge.ready, edge.total))?;
    }
    for address in status.floating_addresses.iter().map(super::ingress::addresses::describe) {
        output::line(format!("Address:   {address}{outdated}"))?;
    }
    Ok(())
}

fn print_services(status: &GetClusterStatusResponse, outdated: &str) -> anyhow::Result<()> {
    let stopped = match status.stopped_services {
        0 => String::new(),
        count => format!(", {count} stopped"),
    };
    output::line(format!("Services:  {} healthy{stopped}{outdated}", ratio(status.services)))?;
    if !status.mirrors.is_empty() {
        print_mirrors(&status.mirrors, outdated)?;
    }
    Ok(())
}

fn print_versions(versions: &ClusterVersions) -> anyhow::Result<()> {
    output::line(format!("Version:   {}", describe_versions(versions)))?;
    if versions.agents.len() > 1 {
        output::line("           to finish, run \"ctl cluster upgrade\" with the newer ctl")?;
    } else if versions.protocol < PROTOCOL_VERSION {
        output::line("           this ctl is newer; see \"ctl cluster upgrade --help\"")?;
    }
    Ok(())
}

fn print_findings(status: &GetClusterStatusResponse, area: ProtectionArea) -> anyhow::Result<()> {
    for finding in status.findings.iter().filter(|finding| finding.area() == area) {
        output::line(format!("           {}: {}", finding.summary, finding.detail))?;
    }
    Ok(())
}

fn print_alert(alert: &Alert) -> anyhow::Result<()> {
    let severity = alert.severity().name().to_uppercase();
    let since = alert.meta.as_ref().map(|meta| time::ago(meta.created_at.as_ref()));
    let since = since.map(|since| format!(" ({})", since.to_lowercase())).unwrap_or_default();
    let silenced = if alert.silenced { ", silenced" } else { "" };

    output::line("")?;
    output::line(format!("{severity} {}{since}{silenced}", alert.condition().name()))?;
    output::line(format!("  {}", output::capitalized(&alert.summary)))?;
    if !alert.detail.is_empty() {
        output::line(format!("  Error: {}", alert.detail))?;
    }
    output::line(format!("  Next step: {}", alert.next_step))
}

//! `ctl node check`: tests the hosts of nodes.

use std::process::ExitCode;

use anyhow::ensure;
use clap::Args;
use shoal_proto::api::finding::report;
use shoal_proto::v1::{
    CheckNodesRequest, CheckNodesResponse, Finding, FindingSeverity, GetNodeRequest,
};

use crate::cli::all_nodes;
use crate::cli::report_format::ReportFormat;
use crate::client::Client;
use crate::ui::output;

/// The column at which a finding starts, after the indented name of its check.
const FINDING_COLUMN: usize = 13;

/// Options for `ctl node check`.
#[derive(Debug, Args)]
#[command(after_help = "\
Tests the kernel, cgroups, firewall, clock, disk and helper programs, and a connection between two
temporary containers. Exits with 1 if there is an error or a warning, or if a node does not respond.
On a host that is not a node yet, run \"agent --check\".")]
pub(crate) struct Check {
    /// Node name or ID, or "self" [default: all nodes; on a worker, that worker]
    node: Option<String>,
    #[command(flatten)]
    format: ReportFormat,
}

pub(super) async fn run(client: &mut Client, args: Check) -> anyhow::Result<ExitCode> {
    let request = CheckNodesRequest { node: args.node.unwrap_or_default() };
    let checked = client.stats.check_nodes(request).await?.into_inner();
    match args.format.is_json() {
        true => output::document(&output::api(&checked))?,
        false => {
            print(&checked)?;
            for error in &checked.node_errors {
                print_last_report(client, &error.node_id).await?;
            }
        }
    }
    let code = all_nodes::report(&checked.node_errors);
    let is_healthy = findings(&checked).all(|finding| finding.severity() == FindingSeverity::Note);
    Ok(if is_healthy { code } else { ExitCode::FAILURE })
}

/// Checks a node that has just joined, and prints its findings.
///
/// # Errors
///
/// Returns an error if a finding is an error.
pub(super) async fn new_node(client: &mut Client, id: &str, name: &str) -> anyhow::Result<()> {
    let checked = match client.stats.check_nodes(CheckNodesRequest { node: id.to_owned() }).await {
        Ok(response) => response.into_inner(),
        Err(status) => {
            output::warnings(&[format!("cannot check {name}: {}", status.message())]);
            return Ok(());
        }
    };

    for error in &checked.node_errors {
        output::warnings(&[format!("cannot check {name}: {}", error.message)]);
    }
    for finding in findings(&checked) {
        output::note(format!("{}: {}", finding.severity().name(), finding.summary()));
    }

    ensure!(
        !findings(&checked).any(Finding::is_error),
        "{name} has joined, but has failed its check; apply the fixes above, and run \"ctl node \
         check {id}\""
    );
    Ok(())
}

fn findings(checked: &CheckNodesResponse) -> impl Iterator<Item = &Finding> {
    checked.nodes.iter().flat_map(|node| &node.findings)
}

fn print(checked: &CheckNodesResponse) -> anyhow::Result<()> {
    for (index, node) in checked.nodes.iter().enumerate() {
        if index > 0 {
            output::line("")?;
        }
        output::line(format!("{}:", node.node_name))?;
        for line in report(&node.findings) {
            output::hanging_line(format!("  {line}"), FINDING_COLUMN)?;
        }
    }
    Ok(())
}

/// Prints the stored findings of a node that cannot be checked. They may explain why.
async fn print_last_report(client: &mut Client, id: &str) -> anyhow::Result<()> {
    let response = client.control.get_node(GetNodeRequest { node: id.to_owned() }).await;
    let node = response.ok().and_then(|response| response.into_inner().node).unwrap_or_default();
    let findings = node.status().findings();
    if !findings.is_empty() {
        output::line(format!("{} cannot be checked; it last reported:", node.spec().name))?;
    }
    findings.iter().try_for_each(|finding| {
        output::line(format!("  {}: {}", finding.severity().name(), finding.summary()))
    })
}

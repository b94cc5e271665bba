//! `ctl network check`: probes the overlay paths between nodes.

use std::process::ExitCode;

use clap::Args;
use shoal_proto::api::time::std_duration;
use shoal_proto::v1::{CheckNetworkRequest, CheckNetworkResponse, NetworkPath, NetworkPathState};

use crate::cli::all_nodes;
use crate::cli::report_format::ReportFormat;
use crate::client::Client;
use crate::ui::{output, time};

#[derive(Debug, Args)]
pub(crate) struct Check {
    /// Test every path from and to this node [default: from each node to up to 16 others]
    node: Option<String>,
    #[command(flatten)]
    format: ReportFormat,
}

pub(super) async fn run(client: &mut Client, args: Check) -> anyhow::Result<ExitCode> {
    let request = CheckNetworkRequest { node: args.node.unwrap_or_default() };
    let checked = client.stats.check_network(request).await?.into_inner();
    match args.format.is_json() {
        true => output::document(&output::api(&checked))?,
        false => print(&checked)?,
    }
    let code = all_nodes::report(&checked.node_errors);
    output::warnings(&checked.firewall_errors);
    let is_healthy = checked.firewall_errors.is_empty()
        && checked.paths.iter().all(|path| path.state() == NetworkPathState::Ok);
    Ok(if is_healthy { code } else { ExitCode::FAILURE })
}

fn print(checked: &CheckNetworkResponse) -> anyhow::Result<()> {
    if checked.paths.is_empty() {
        return output::line("No paths to test: this needs ready nodes on two hosts.");
    }
    let rows: Vec<_> = checked.paths.iter().map(row).collect();
    output::table(&["FROM", "TO", "STATUS", "LATENCY", "MTU", "LAST HANDSHAKE"], &rows)?;
    let mut broken = checked.paths.iter().filter(|path| !path.remedy.is_empty()).peekable();
    if broken.peek().is_some() {
        output::line("")?;
    }
    broken.try_for_each(|path| output::line(format!("{}.", output::capitalized(&path.remedy))))
}

fn row(path: &NetworkPath) -> Vec<String> {
    let state = path.state().as_str_name().trim_start_matches("NETWORK_PATH_STATE_").to_lowercase();
    let millis = path.latency.map(|latency| std_duration(&latency).as_secs_f64() * 1000.0);
    let latency = millis.map_or_else(|| "-".to_owned(), |millis| format!("{millis:.2}ms"));
    let mtu = if path.mtu == 0 { "-".to_owned() } else { path.mtu.to_string() };
    let handshake = match &path.last_handshake {
        _ if !path.encrypted => "not encrypted".to_owned(),
        None => "never".to_owned(),
        Some(at) => time::ago(Some(at)),
    };
    vec![path.source_name.clone(), path.target_name.clone(), state, latency, mtu, handshake]
}

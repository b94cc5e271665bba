//! Implements `ctl stats`, which displays container resource usage.

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use clap::Args;
use shoal_docker::object;
use shoal_proto::ByteSize;
use shoal_proto::v1::{
    ContainerStatsEntry, ContainerStatsRequest, ContainerSummary, ListContainersRequest,
};

use crate::cli::all_nodes;
use crate::client::Client;
use crate::command::Listing;
use crate::stream_resume::{should_reconnect, with_retry};
use crate::ui::listing::{Row, Table};
use crate::ui::output;

/// Display container resource usage statistics.
#[derive(Debug, Args)]
pub(crate) struct Stats {
    #[command(flatten)]
    listing: Listing,
    /// Print one result instead of streaming
    #[arg(long)]
    no_stream: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Show all containers (default shows only running)
    #[arg(short, long)]
    all: bool,
    /// Show the containers of every node
    #[arg(long)]
    all_nodes: bool,
    /// Container names or IDs [default: all running containers on this node]
    #[arg(value_name = "CONTAINER")]
    containers: Vec<String>,
}

pub(super) async fn run(client: &mut Client, args: Stats) -> anyhow::Result<ExitCode> {
    let request = ContainerStatsRequest {
        containers: args.containers.clone(),
        stream: !args.no_stream,
        node: all_nodes::selector(args.all_nodes),
    };
    let mut samples = client.containers.container_stats(request.clone()).await?.into_inner();
    let shown = [TABLE.shown, if args.all_nodes { &["Node"] } else { &[] }].concat();
    let mut code = ExitCode::SUCCESS;

    loop {
        let sample = tokio::select! {
            sample = samples.message() => sample,
            _ = tokio::signal::ctrl_c() => return Ok(ExitCode::SUCCESS),
        };
        let mut sample = match sample {
            Ok(Some(sample)) => sample,
            Ok(None) => return Ok(code),
            // The agent stopped but the containers are still running, so reconnect.
            Err(status) if request.stream && should_reconnect(&status) => {
                let call = async || client.containers.container_stats(request.clone()).await;
                samples = tokio::select! {
                    response = with_retry(call) => response?.into_inner(),
                    _ = tokio::signal::ctrl_c() => return Ok(ExitCode::SUCCESS),
                };
                continue;
            }
            Err(status) => return Err(status.into()),
        };

        if args.all && args.containers.is_empty() {
            add_stopped(client, request.node.clone(), &mut sample.containers).await?;
        }
        if !args.no_stream && io::stdout().is_terminal() {
            // Clear the screen and move the cursor to the top.
            write!(io::stdout(), "\x1b[2J\x1b[H")?;
        }
        let rows: Vec<Row> =
            sample.containers.iter().map(|container| row(container, &args)).collect();
        args.listing.print(Table { shown: &shown, ..TABLE }, &rows, &sample.containers)?;
        code = all_nodes::report(&sample.node_errors);
    }
}

/// Adds zero-usage entries for stopped containers.
async fn add_stopped(
    client: &mut Client,
    node: String,
    entries: &mut Vec<ContainerStatsEntry>,
) -> anyhow::Result<()> {
    let request = ListContainersRequest { all: true, sizes: false, node };
    let all = client.containers.list_containers(request).await?.into_inner().containers;
    for container in all {
        if entries.iter().all(|entry| entry.id != container.id) {
            let ContainerSummary { id, name, node_id, node_name, .. } = container;
            entries.push(ContainerStatsEntry {
                id,
                name,
                node_id,
                node_name,
                ..ContainerStatsEntry::default()
            });
        }
    }
    Ok(())
}

const TABLE: Table<'_> = Table {
    headers: &[
        ("ID", "CONTAINER ID"),
        ("Container", "CONTAINER"),
        ("Name", "NAME"),
        ("CPUPerc", "CPU %"),
        ("MemUsage", "MEM USAGE / LIMIT"),
        ("MemPerc", "MEM %"),
        ("NetIO", "NET I/O"),
        ("BlockIO", "BLOCK I/O"),
        ("PIDs", "PIDS"),
        ("Node", "NODE"),
    ],
    shown: &["ID", "Name", "CPUPerc", "MemUsage", "MemPerc", "NetIO", "BlockIO", "PIDs"],
};

fn row(entry: &ContainerStatsEntry, args: &Stats) -> Row {
    let size = |bytes: u64| ByteSize(bytes).to_string();
    let pair = |first: u64, second: u64| format!("{} / {}", size(first), size(second));
    let share = entry.memory_bytes as f64 * 100.0 / entry.memory_limit_bytes.max(1) as f64;
    let id = output::short(&entry.id, args.no_trunc);
    // The `Container` field shows the name or ID as the user typed it.
    let is_match = |typed: &&String| **typed == entry.name || entry.id.starts_with(typed.as_str());
    let typed = args.containers.iter().find(is_match).unwrap_or(&id);

    let fields = object! {
        "ID": &id,
        "Container": typed,
        "Name": &entry.name,
        "CPUPerc": format!("{:.2}%", entry.cpu_percent),
        "MemUsage": pair(entry.memory_bytes, entry.memory_limit_bytes),
        "MemPerc": format!("{share:.2}%"),
        "NetIO": pair(entry.received_bytes, entry.sent_bytes),
        "BlockIO": pair(entry.read_bytes, entry.written_bytes),
        "PIDs": entry.pids.to_string(),
        "Node": &entry.node_name,
    };
    Row::new(id, fields)
}

//! Implements `ctl stack stats` and `ctl node stats`, which display usage totals across nodes.

mod history;

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use shoal_docker::object;
use shoal_proto::ByteSize;
use shoal_proto::v1::{GetUsageRequest, GetUsageResponse, NodeUsage, ResourceUsage, ServiceUsage};

pub(super) use self::history::parse_range;
use crate::cli::all_nodes;
use crate::client::Client;
use crate::command::Listing;
use crate::stream_resume::with_retry;
use crate::ui::listing::{Format, Row, Table};
use crate::ui::natural_sort::natural_key;
use crate::ui::output;

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

const SERVICES: Table<'_> = Table {
    headers: &[
        ("Name", "SERVICE"),
        ("Tasks", "TASKS"),
        ("CPUPerc", "CPU %"),
        ("MemUsage", "MEM USAGE / LIMIT"),
        ("NetIO", "NET IN / OUT"),
        ("BlockIO", "BLOCK READ / WRITE"),
        ("Volumes", "VOLUMES"),
    ],
    shown: &["Name", "Tasks", "CPUPerc", "MemUsage", "NetIO", "BlockIO", "Volumes"],
};

const NODES: Table<'_> = Table {
    headers: &[
        ("Name", "NODE"),
        ("Containers", "CONTAINERS"),
        ("CPUs", "CPUS USED"),
        ("MemUsage", "MEM USAGE"),
        ("NetIO", "NET IN / OUT"),
        ("BlockIO", "BLOCK READ / WRITE"),
        ("Disk", "DISK USAGE"),
    ],
    shown: &["Name", "Containers", "CPUs", "MemUsage", "NetIO", "BlockIO", "Disk"],
};

/// Options of `ctl stack stats` and `ctl node stats`.
#[derive(Debug, Args)]
pub(crate) struct UsageArgs {
    #[command(flatten)]
    listing: Listing,
    /// Print one result instead of streaming
    #[arg(long)]
    no_stream: bool,
}

impl UsageArgs {
    /// Displays the usage of the services of `stack`, or of all services if it is empty.
    pub(super) async fn show_services(
        &self,
        client: &mut Client,
        stack: String,
    ) -> anyhow::Result<ExitCode> {
        let request = GetUsageRequest { stack, ..Default::default() };
        let print = |GetUsageResponse { services, total, .. }: GetUsageResponse| {
            let mut rows: Vec<Row> = services.iter().map(service_row).collect();
            if self.shows_total(&rows) {
                let tasks =
                    services.iter().map(|service| service.tasks).fold(0, u32::saturating_add);
                let service = "TOTAL".to_owned();
                rows.push(service_row(&ServiceUsage {
                    service,
                    tasks,
                    usage: total,
                    ..Default::default()
                }));
            }
            self.listing.print(SERVICES, &rows, &services)
        };
        self.watch(client, request, print).await
    }

    /// Displays the last `range` of the services of `stack`, or of all services if it is empty.
    pub(super) async fn show_history(
        &self,
        client: &Client,
        stack: String,
        range: Duration,
    ) -> anyhow::Result<ExitCode> {
        history::show(client, stack, range, &self.listing.format).await
    }

    /// Displays the usage of `node`, or of all nodes if it is empty.
    pub(super) async fn show_nodes(
        &self,
        client: &mut Client,
        node: String,
    ) -> anyhow::Result<ExitCode> {
        let request = GetUsageRequest { node, ..Default::default() };
        let print = |GetUsageResponse { mut nodes, .. }: GetUsageResponse| {
            nodes.sort_by_cached_key(|node| natural_key(&node.node_name));
            let rows =
                nodes.iter().map(|node| node_row(&node.node_name, std::slice::from_ref(node)));
            let mut rows: Vec<Row> = rows.collect();
            if self.shows_total(&rows) {
                rows.push(node_row("TOTAL", &nodes));
            }
            self.listing.print(NODES, &rows, &nodes)
        };
        self.watch(client, request, print).await
    }

    /// Returns whether to append a row of totals. Formats for scripts have none.
    fn shows_total(&self, rows: &[Row]) -> bool {
        rows.len() > 1 && matches!(self.listing.format, Format::Table)
    }

    async fn watch(
        &self,
        client: &mut Client,
        request: GetUsageRequest,
        print: impl Fn(GetUsageResponse) -> anyhow::Result<()>,
    ) -> anyhow::Result<ExitCode> {
        let mut usage = client.stats.get_usage(request.clone()).await?.into_inner();
        let mut is_first = true;

        loop {
            if !self.no_stream {
                output::new_screen(std::mem::take(&mut is_first))?;
            }
            let errors = std::mem::take(&mut usage.node_errors);
            print(usage)?;
            let code = all_nodes::report(&errors);
            if self.no_stream {
                return Ok(code);
            }

            let next = async {
                tokio::time::sleep(REFRESH_INTERVAL).await;
                with_retry(async || client.stats.get_usage(request.clone()).await).await
            };
            usage = tokio::select! {
                next = next => next?.into_inner(),
                _ = tokio::signal::ctrl_c() => return Ok(ExitCode::SUCCESS),
            };
        }
    }
}

fn size(bytes: f64) -> String {
    ByteSize(bytes as u64).to_string()
}

fn rates(first: f64, second: f64) -> String {
    format!("{}/s / {}/s", size(first), size(second))
}

/// Formats `used` with its limit, if there is a limit.
fn share(used: f64, limit: f64) -> String {
    if limit > 0.0 { format!("{} / {}", size(used), size(limit)) } else { size(used) }
}

fn service_row(service: &ServiceUsage) -> Row {
    let usage = service.usage.unwrap_or_default();
    let fields = object! {
        "Name": &service.service,
        "Tasks": service.tasks.to_string(),
        "CPUPerc": format!("{:.2}%", usage.cpu_cores * 100.0),
        "MemUsage": share(usage.memory_bytes, service.memory_limit_bytes as f64),
        "NetIO": rates(usage.received_bytes_per_second, usage.sent_bytes_per_second),
        "BlockIO": rates(usage.read_bytes_per_second, usage.written_bytes_per_second),
        "Volumes": size(usage.disk_bytes),
    };
    Row::new(&service.service, fields)
}

/// Returns a row with the sums over `nodes`.
fn node_row(name: &str, nodes: &[NodeUsage]) -> Row {
    let sum =
        |value: fn(&NodeUsage) -> u64| nodes.iter().map(|node| value(node) as f64).sum::<f64>();
    let used = |value: fn(ResourceUsage) -> f64| {
        nodes.iter().filter_map(|node| node.usage).map(value).sum::<f64>()
    };

    let received = used(|usage| usage.received_bytes_per_second);
    let read = used(|usage| usage.read_bytes_per_second);
    let fields = object! {
        "Name": name,
        "Containers": sum(|node| node.containers.into()).to_string(),
        "CPUs": format!("{:.2} / {}", used(|usage| usage.cpu_cores), sum(|node| node.cpus.into())),
        "MemUsage": share(used(|usage| usage.memory_bytes), sum(|node| node.memory_total_bytes)),
        "NetIO": rates(received, used(|usage| usage.sent_bytes_per_second)),
        "BlockIO": rates(read, used(|usage| usage.written_bytes_per_second)),
        "Disk": share(used(|usage| usage.disk_bytes), sum(|node| node.disk_total_bytes)),
    };
    Row::new(name, fields)
}

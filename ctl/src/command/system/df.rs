//! Implements `ctl system df`. Layers shared by several images are counted once.

use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use shoal_docker::object;
use shoal_proto::ByteSize;
use shoal_proto::v1::{DiskUsageRequest, DiskUsageResponse, ImageUsage, UsageTotal, Volume};

use crate::cli::all_nodes;
use crate::client::Client;
use crate::command::build::cache;
use crate::command::container::ls;
use crate::command::image;
use crate::ui::listing::{Format, Row, Table};
use crate::ui::output;

/// Options for `ctl system df`.
#[derive(Debug, Args)]
pub(crate) struct Df {
    /// Show detailed usage per image, container and volume
    #[arg(short, long)]
    verbose: bool,
    /// Output format: table, json, api (all fields, with gRPC names), or a template such as
    /// '{{.Type}} {{.Size}}'
    #[arg(long, default_value = "table", value_parser = Format::parse)]
    format: Format,
    /// Show usage for every node
    #[arg(long)]
    all_nodes: bool,
}

/// Number of containers and volumes that the summary names, and their minimum size.
const MAX_NAMED: usize = 3;
const MIN_NAMED_BYTES: u64 = 8 << 20;

const TABLE: Table<'_> = Table {
    headers: &[
        ("Type", "TYPE"),
        ("TotalCount", "TOTAL"),
        ("Active", "ACTIVE"),
        ("Size", "SIZE"),
        ("Reclaimable", "RECLAIMABLE"),
    ],
    shown: &["Type", "TotalCount", "Active", "Size", "Reclaimable"],
};

const IMAGES: Table<'_> = Table {
    headers: &[
        ("Repository", "REPOSITORY"),
        ("Tag", "TAG"),
        ("ID", "IMAGE ID"),
        ("Size", "SIZE"),
        ("SharedSize", "SHARED SIZE"),
        ("UniqueSize", "UNIQUE SIZE"),
        ("Containers", "CONTAINERS"),
    ],
    shown: &["Repository", "Tag", "ID", "Size", "SharedSize", "UniqueSize", "Containers"],
};

const VOLUMES: Table<'_> = Table {
    headers: &[("Name", "VOLUME NAME"), ("Links", "LINKS"), ("Size", "SIZE")],
    shown: &["Name", "Links", "Size"],
};

pub(super) async fn run(client: &mut Client, args: &Df) -> anyhow::Result<ExitCode> {
    all_nodes::for_each_node(client, args.all_nodes, async |client| report_node(client, args).await)
        .await
}

async fn report_node(client: &mut Client, args: &Df) -> anyhow::Result<ExitCode> {
    let usage = client.containers.disk_usage(DiskUsageRequest {}).await?.into_inner();
    match &args.format {
        Format::Api => output::json([&usage])?,
        Format::Table if args.verbose => print_all(&usage)?,
        Format::Json if args.verbose => print_all_as_json(&usage)?,
        _ if args.verbose => bail!("--verbose takes no template; use --format json"),
        format => format.print(TABLE, &summary_rows(&usage))?,
    }

    // The totals do not show what to look at, and a prune removes none of these.
    let largest = largest_in_use(&usage);
    if matches!(args.format, Format::Table) && !args.verbose && !largest.is_empty() {
        output::note(format!("Largest in use: {}. Use -v to list all.", largest.join(", ")));
    }
    Ok(ExitCode::SUCCESS)
}

/// Describes the large containers and volumes that services or containers use, the largest first.
fn largest_in_use(usage: &DiskUsageResponse) -> Vec<String> {
    let mut all = Vec::new();
    for container in &usage.containers {
        let is_running = container.state.as_ref().is_some_and(|state| state.pid != 0);
        if is_running || !container.task_id.is_empty() {
            let name = container.name.trim_end_matches(&format!(".{}", container.task_id));
            all.push((container.size_rw.unwrap_or(0), format!("container {name}")));
        }
    }
    let volumes = usage.volumes.iter().filter(|volume| !volume.used_by.is_empty());
    all.extend(volumes.map(|volume| (volume.size, format!("volume {}", volume.name))));

    all.retain(|(bytes, _)| *bytes >= MIN_NAMED_BYTES);
    all.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    let named = all.into_iter().take(MAX_NAMED);
    named.map(|(bytes, name)| format!("{name} ({})", ByteSize(bytes))).collect()
}

/// Builds the summary row for one kind of object.
fn row(kind: &str, usage: Option<UsageTotal>) -> Row {
    let UsageTotal { count: total, active, size_bytes: size, reclaimable_bytes: free } =
        usage.unwrap_or_default();
    let share = free.saturating_mul(100).checked_div(size).unwrap_or(0);
    let fields = object! {
        "Type": kind,
        "TotalCount": total.to_string(),
        "Active": active.to_string(),
        "Size": ByteSize(size).to_string(),
        "Reclaimable": format!("{} ({share}%)", ByteSize(free)),
    };
    Row::new(kind, fields)
}

fn summary_rows(usage: &DiskUsageResponse) -> [Row; 4] {
    [
        row("Images", usage.image_total),
        row("Containers", usage.container_total),
        row("Local Volumes", usage.volume_total),
        row("Build Cache", usage.build_cache_total),
    ]
}

/// Prints the four verbose tables, as Docker does.
fn print_all(usage: &DiskUsageResponse) -> anyhow::Result<()> {
    output::line("Images space usage:")?;
    let rows: Vec<Row> = usage.images.iter().map(image_row).collect();
    Format::Table.print(IMAGES, &rows)?;
    output::line("")?;

    output::line("Containers space usage:")?;
    let shown = ["ID", "Image", "Command", "LocalVolumes", "Size", "RunningFor", "Status", "Names"];
    let rows: Vec<Row> =
        usage.containers.iter().map(|container| ls::row(container, false)).collect();
    Format::Table.print(Table { shown: &shown, ..ls::TABLE }, &rows)?;
    output::line("")?;

    output::line("Local Volumes space usage:")?;
    let rows: Vec<Row> = usage.volumes.iter().map(volume_row).collect();
    Format::Table.print(VOLUMES, &rows)?;
    output::line("")?;

    let size = usage.build_cache.iter().map(|step| step.size_bytes).sum();
    output::line(format!("Build cache usage: {}", ByteSize(size)))?;
    cache::print(&usage.build_cache)
}

/// Prints the four verbose tables as one object, with Docker's field names.
fn print_all_as_json(usage: &DiskUsageResponse) -> anyhow::Result<()> {
    let images: Vec<Row> = usage.images.iter().map(image_row).collect();
    let containers: Vec<Row> =
        usage.containers.iter().map(|container| ls::row(container, false)).collect();
    let volumes: Vec<Row> = usage.volumes.iter().map(volume_row).collect();
    let steps: Vec<Row> = usage.build_cache.iter().map(|step| cache::row(step, true)).collect();

    let report = object! {
        "Images": images,
        "Containers": containers,
        "Volumes": volumes,
        "BuildCache": steps,
    };
    output::raw_line(report.to_json_text())
}

fn image_row(usage: &ImageUsage) -> Row {
    let image = usage.image.clone().unwrap_or_default();
    let name = image.tags.first().and_then(|name| name.rsplit_once(':'));
    let (repository, tag) = name.unwrap_or(("<none>", "<none>"));
    let fields = object! {
        "Repository": repository,
        "Tag": tag,
        "ID": image::short_id(&image.id, false),
        "Size": ByteSize(usage.shared_bytes + usage.unique_bytes).to_string(),
        "SharedSize": ByteSize(usage.shared_bytes).to_string(),
        "UniqueSize": ByteSize(usage.unique_bytes).to_string(),
        "Containers": usage.containers.to_string(),
    };
    Row::new(&image.id, fields)
}

fn volume_row(volume: &Volume) -> Row {
    let fields = object! {
        "Name": &volume.name,
        "Links": volume.used_by.len().to_string(),
        "Size": ByteSize(volume.size).to_string(),
    };
    Row::new(&volume.name, fields)
}

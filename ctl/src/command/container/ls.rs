//! Implements `ctl ps`, which lists containers.

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use clap::Args;
use shoal_docker::filter::{Filter, ancestor, container as filter};
use shoal_docker::object;
use shoal_docker::status::{is_up, status_name, status_text};
use shoal_docker::text::command_line;
use shoal_proto::ByteSize;
use shoal_proto::api::time::timestamp;
use shoal_proto::spec::image_name;
use shoal_proto::v1::{
    ContainerMountInfo, ContainerSummary, GetInfoRequest, ListContainersRequest,
};

use super::port;
use crate::client::Client;
use crate::command::ListArgs;
use crate::command::image::short_id;
use crate::template::quoted;
use crate::ui::listing::{Format, Row, Table, label, labels};
use crate::ui::{output, time};

/// Width to which commands are truncated.
const MAX_COMMAND_WIDTH: usize = 20;
/// Width to which mount names are truncated.
const MAX_MOUNT_WIDTH: usize = 15;
/// How long the hint about other nodes may delay the command.
const HINT_TIMEOUT: Duration = Duration::from_millis(300);

/// List containers.
#[derive(Debug, Args)]
pub(crate) struct List {
    #[command(flatten)]
    ids: ListArgs,
    /// Show all containers (default shows only running)
    #[arg(short, long)]
    all: bool,
    /// Show the n last created containers in any state; -1 shows all running
    #[arg(short = 'n', long, value_name = "NUMBER", allow_hyphen_values = true)]
    last: Option<i64>,
    /// Show the latest created container in any state
    #[arg(short, long)]
    latest: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Display total file sizes
    #[arg(short, long)]
    size: bool,
    /// Filter output: name=PATTERN, id=…, status=…, label=…[=…], ancestor=IMAGE, health=…,
    /// exited=CODE, volume=…, network=…, publish=PORT, expose=PORT, before=CONTAINER,
    /// since=CONTAINER, is-task=true|false. A repeated key matches any of its values, but all
    /// labels must match
    #[arg(short, long, value_name = "FILTER", value_parser = filter::parse)]
    filter: Vec<Filter>,
}

/// Formats a command as Docker does: single-quotes arguments with spaces, then quotes the result as
/// a Go string.
fn command(words: &[String], no_trunc: bool) -> String {
    let line = command_line(words);
    quoted(&if no_trunc { line } else { output::truncate(&line, MAX_COMMAND_WIDTH) })
}

pub(super) async fn run(client: &mut Client, args: List) -> anyhow::Result<ExitCode> {
    let last = if args.latest { Some(1) } else { args.last };
    let last = last.and_then(|last| usize::try_from(last).ok()).filter(|last| *last > 0);
    let filters = args.filter;
    let all = args.all || last.is_some() || filter::implies_all(&filters);
    // Computing sizes is slow, so do it only if they are displayed.
    let sizes = args.size || args.ids.listing.format.has_field("Size");

    // List all containers, because `before` and `since` may name a stopped container.
    let request = ListContainersRequest { all: true, sizes, ..Default::default() };
    let mut shown = client.containers.list_containers(request).await?.into_inner().containers;
    let descendants =
        ancestor::find_descendants(&filters, &shown, |image| client.image_config(image)).await;
    filter::retain_matching(&filters, &descendants, &mut shown)?;
    shown.retain(|container| all || is_up(container));
    shown.truncate(last.unwrap_or(usize::MAX));

    let columns = if args.size { TABLE.shown.len() } else { TABLE.shown.len() - 1 };
    let table = Table { shown: &TABLE.shown[..columns], ..TABLE };
    let rows: Vec<Row> = shown.iter().map(|container| row(container, args.no_trunc)).collect();
    args.ids.print_fitted(table, &["Command", "RunningFor"], &rows, &shown)?;

    let is_for_a_person =
        std::io::stdout().is_terminal() && matches!(args.ids.listing.format, Format::Table);
    if is_for_a_person && filters.is_empty() && !args.ids.quiet {
        note_other_nodes(client).await;
    }
    Ok(ExitCode::SUCCESS)
}

/// Says where to find the containers of other nodes, if the cluster has any such nodes.
async fn note_other_nodes(client: &mut Client) {
    let info = tokio::time::timeout(HINT_TIMEOUT, client.control.get_info(GetInfoRequest {})).await;
    if matches!(info, Ok(Ok(info)) if info.get_ref().nodes > 1) {
        output::note(
            "These are this node's containers; for all nodes, use \"ctl stack ps STACK\" or \
             \"ctl node ps NODE\".",
        );
    }
}

pub(in crate::command) const TABLE: Table<'_> = Table {
    headers: &[
        ("ID", "CONTAINER ID"),
        ("Image", "IMAGE"),
        ("Command", "COMMAND"),
        ("RunningFor", "CREATED"),
        ("CreatedAt", "CREATED AT"),
        ("Status", "STATUS"),
        ("State", "STATE"),
        ("Ports", "PORTS"),
        ("Names", "NAMES"),
        ("Size", "SIZE"),
        ("Labels", "LABELS"),
        ("Mounts", "MOUNTS"),
        ("LocalVolumes", "LOCAL VOLUMES"),
        ("Networks", "NETWORKS"),
    ],
    // The last column is shown only with `--size`.
    shown: &["ID", "Image", "Command", "RunningFor", "Status", "Ports", "Names", "Size"],
};

/// Formats sizes as Docker does, such as `12B (virtual 1.5MiB)`, or `0B` if they were not
/// requested.
fn size(container: &ContainerSummary) -> String {
    let writable = ByteSize(container.size_rw.unwrap_or(0));
    match container.size_root_fs {
        None => writable.to_string(),
        Some(total) => format!("{writable} (virtual {})", ByteSize(total)),
    }
}

/// Formats the image name, or the image ID if the name no longer refers to that image.
fn image(image: &str, no_trunc: bool) -> String {
    match image.starts_with("sha256:") {
        true => short_id(image, no_trunc),
        false => image_name::without_digest(image).to_owned(),
    }
}

pub(in crate::command) fn row(container: &ContainerSummary, no_trunc: bool) -> Row {
    let id = output::short(&container.id, no_trunc);
    let state = container.state.clone().unwrap_or_default();
    let name = |mount: &ContainerMountInfo| {
        let name = if mount.name.is_empty() { &mount.source } else { &mount.name };
        if no_trunc { name.clone() } else { output::truncate(name, MAX_MOUNT_WIDTH) }
    };
    let mounts: Vec<String> =
        container.mounts.iter().map(name).filter(|name| !name.is_empty()).collect();
    let volumes = container.mounts.iter().filter(|mount| mount.r#type == "volume").count();
    let fields = object! {
        "ID": &id,
        "Image": image(&container.image, no_trunc),
        "Command": command(&container.command, no_trunc),
        "RunningFor": time::ago(container.created_at.as_ref()),
        "CreatedAt": time::format_go(container.created_at.as_ref()),
        "Status": status_text(&state, &timestamp(SystemTime::now())),
        "State": status_name(state.status()),
        "Ports": port::show(&container.ports),
        "Names": &container.name,
        "Size": size(container),
        "Labels": labels(&container.labels),
        "Mounts": mounts.join(","),
        "LocalVolumes": volumes.to_string(),
        "Networks": container.networks.join(","),
        "Label": label(&container.labels),
    };
    Row::new(id, fields)
}

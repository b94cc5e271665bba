//! `ctl ps`.

mod ancestor;

use std::process::ExitCode;

use clap::Args;
use shoal_docker::filter::{Filter, container as filter};
use shoal_docker::object;
use shoal_docker::status::{health_name, status_name};
use shoal_proto::ByteSize;
use shoal_proto::spec::image_name;
use shoal_proto::v1::{
    ContainerMountInfo, ContainerStateInfo, ContainerStatus, ContainerSummary, GetNetworkRequest,
    Health, ListContainersRequest,
};

use super::port;
use crate::client::Client;
use crate::command::Ids;
use crate::command::image::short_id;
use crate::template::quoted;
use crate::ui::listing::{Row, Table, label, labels};
use crate::ui::{output, time};

/// What a command is cut to.
const COMMAND: usize = 20;
/// The same of what is mounted.
const MOUNT: usize = 15;

/// List containers.
#[derive(Debug, Args)]
pub(crate) struct List {
    #[command(flatten)]
    ids: Ids,
    /// Also those that don't run
    #[arg(short, long)]
    all: bool,
    /// So many of the newest, whatever their state; -1: all that run
    #[arg(short = 'n', long, value_name = "NUMBER", allow_hyphen_values = true)]
    last: Option<i64>,
    /// The newest, whatever its state
    #[arg(short, long)]
    latest: bool,
    /// Don't cut ids and commands
    #[arg(long)]
    no_trunc: bool,
    /// Show how much their files take
    #[arg(short, long)]
    size: bool,
    /// Only those that match: name=PATTERN, id=…, status=…, label=…[=…], ancestor=IMAGE, health=…, exited=CODE,
    /// volume=…, network=…, publish=PORT, expose=PORT, before=CONTAINER, since=CONTAINER, is-task=true|false; of
    /// one key, any, but of labels all
    #[arg(short, long, value_name = "FILTER", value_parser = filter::parse)]
    filter: Vec<Filter>,
}

fn is_up(container: &ContainerSummary) -> bool {
    let status = container.state.as_ref().map(|state| state.status()).unwrap_or_default();
    use ContainerStatus::{Paused, Restarting, Running};
    matches!(status, Running | Paused | Restarting)
}

/// `Up 5 minutes (healthy)`, as Docker words it.
fn status(state: &ContainerStateInfo) -> String {
    let since = |stamp: &Option<shoal_proto::Timestamp>| time::ago(stamp.as_ref());
    let up = || state.started_at.as_ref().map(time::age).unwrap_or_default();
    match state.status() {
        ContainerStatus::Created => "Created".to_owned(),
        ContainerStatus::Running => match state.health() {
            Health::None => format!("Up {}", up()),
            Health::Starting => format!("Up {} (health: starting)", up()),
            known => format!("Up {} ({})", up(), health_name(known)),
        },
        ContainerStatus::Paused => format!("Up {} (Paused)", up()),
        ContainerStatus::Restarting => {
            format!("Restarting ({}) {}", state.exit_code, since(&state.finished_at))
        }
        ContainerStatus::Exited => {
            format!("Exited ({}) {}", state.exit_code, since(&state.finished_at))
        }
        ContainerStatus::Removing => "Removal In Progress".to_owned(),
    }
}

/// As Docker writes it: arguments with blanks in quotes, then all of it as a text of Go's.
fn command(words: &[String], whole: bool) -> String {
    let word = |(place, word): (usize, &String)| match place > 0 && word.contains(' ') {
        true => format!("'{word}'"),
        false => word.clone(),
    };
    let line = words.iter().enumerate().map(word).collect::<Vec<_>>().join(" ");
    quoted(&if whole { line } else { output::cut(&line, COMMAND) })
}

pub(super) async fn run(client: &mut Client, args: List) -> anyhow::Result<ExitCode> {
    let last = if args.latest { Some(1) } else { args.last };
    let last = last.and_then(|last| usize::try_from(last).ok()).filter(|last| *last > 0);
    let mut filters = args.filter;
    let all = args.all || last.is_some() || filter::is_about_all(&filters);
    // It takes its time, and is looked at where it is shown.
    let sizes = args.size || args.ids.listing.format.has_field("Size");
    // One that does not run may be what others are older than.
    let request = ListContainersRequest { all: true, sizes };
    let mut shown = client.containers.list_containers(request).await?.into_inner().containers;
    name_networks(client, &mut filters, &shown).await;
    let built = ancestor::built_on(client, &filters, &shown).await;
    filter::keep(&filters, &built, &mut shown)?;
    shown.retain(|container| all || is_up(container));
    shown.truncate(last.unwrap_or(usize::MAX));
    let columns = TABLE.shown.len() - usize::from(!args.size);
    let table = Table { shown: &TABLE.shown[..columns], ..TABLE };
    let rows: Vec<Row> = shown.iter().map(|container| row(container, args.no_trunc)).collect();
    args.ids.print(table, &rows, &shown)?;
    Ok(ExitCode::SUCCESS)
}

/// Containers tell their networks by name; `--filter network=` may have the beginning of an id.
async fn name_networks(client: &mut Client, filters: &mut [Filter], shown: &[ContainerSummary]) {
    for Filter { value, .. } in filters.iter_mut().filter(|filter| filter.key == "network") {
        if shown.iter().any(|one| one.networks.contains(value)) {
            continue;
        }
        let request = GetNetworkRequest { network: value.clone() };
        let found = client.control.get_network(request).await.ok();
        // What nobody knows has no containers.
        if let Some(spec) = found.and_then(|found| found.into_inner().network?.spec) {
            *value = spec.name;
        }
    }
}

pub(in crate::command) const TABLE: Table<'_> = Table {
    heads: &[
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
    // The last one where it was asked for.
    shown: &["ID", "Image", "Command", "RunningFor", "Status", "Ports", "Names", "Size"],
};

/// `12B (virtual 1.5MiB)`, in Docker's words; "0B" where nobody has asked.
fn size(container: &ContainerSummary) -> String {
    let own = ByteSize(container.own_size.unwrap_or(0));
    match container.whole_size {
        None => own.to_string(),
        Some(whole) => format!("{own} (virtual {})", ByteSize(whole)),
    }
}

/// Its name; or its id, where that is not its any more.
fn image(image: &str, whole: bool) -> String {
    match image.starts_with("sha256:") {
        true => short_id(image, whole),
        false => image_name::without_digest(image).to_owned(),
    }
}

pub(in crate::command) fn row(container: &ContainerSummary, whole: bool) -> Row {
    let id = output::short(&container.id, whole);
    let state = container.state.clone().unwrap_or_default();
    let name = |mount: &ContainerMountInfo| {
        let name = if mount.name.is_empty() { &mount.source } else { &mount.name };
        if whole { name.clone() } else { output::cut(name, MOUNT) }
    };
    let mounts: Vec<String> =
        container.mounts.iter().map(name).filter(|name| !name.is_empty()).collect();
    let volumes = container.mounts.iter().filter(|mount| mount.r#type == "volume").count();
    let fields = object! {
        "ID": &id,
        "Image": image(&container.image, whole),
        "Command": command(&container.command, whole),
        "RunningFor": time::ago(container.created_at.as_ref()),
        "CreatedAt": time::go(container.created_at.as_ref()),
        "Status": status(&state),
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

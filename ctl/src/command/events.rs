//! Implements `ctl events`, which merges cluster and node events.

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use clap::Args;
use shoal_docker::event::{self, matches_filters, parse_filter, scope, selects_only_containers};
use shoal_docker::filter::Filter;
use shoal_proto::Timestamp;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{HistoryEntry, WatchHistoryRequest};
use tokio::sync::mpsc;
use tonic::{Code, Response, Status, Streaming};

use crate::cli::known_names;
use crate::client::Client;
use crate::stream_resume::{RETRY_INTERVAL, should_reconnect, with_retry};
use crate::ui::listing::Format;
use crate::ui::{output, time};

/// Capacity of the event channel.
const CHANNEL_CAPACITY: usize = 64;
/// How long to buffer events so that the cluster and node streams can be merged in time order.
const REORDER_WINDOW: Duration = Duration::from_millis(150);

/// Stream events from the cluster and this node.
///
/// Cluster events cover changes by users (including who made them and from which node), task state
/// changes and image removals. Node events cover containers, volumes and images.
///
/// By default, shows new events until interrupted. Use --since for past events: they are kept for
/// an hour, and changes by users are kept longer.
#[derive(Debug, Args)]
#[command(
    after_help = "Filters: type=TYPE (container, volume, image, node, service, task, network, stack, \
         secret, config, login,\n\
         cluster, token, api, alert, notifier), event=EVENT (create, update, remove; for alerts\n\
         raise, resolve; for api exec, call, denied;\n\
         for tasks create, start, die, destroy, \
         health_status; for\n\
         containers, volumes and images as in Docker), container=, volume=, image=, service=, \
         task=, stack=, node=,\n\
         network=, secret= and config= with a name or ID prefix, label=NAME[=VALUE] for \
         containers,\n\
         scope=local|swarm, by=USER, from=NODE, address=IP|local\n\
         \n\
         Examples:\n  ctl events --since 1h --until 0s\n  ctl events --filter service=shop_web \
         --filter event=die\n  ctl events --filter container=web\n  ctl events --since 1h \
         --filter type=stack --format json"
)]
pub(crate) struct Events {
    /// Filter output; a repeated key matches any of its values
    #[arg(short, long, value_name = "FILTER", value_parser = parse_filter)]
    filter: Vec<Filter>,
    /// Show events since a timestamp or relative time (e.g. "10m")
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    since: Option<Timestamp>,
    /// Stream events until this timestamp or relative time
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    until: Option<Timestamp>,
    /// Output format: json (Docker-compatible JSON lines), api (JSON lines with gRPC field names),
    /// or a template such as '{{.Type}} {{.Actor.Attributes.name}}'
    #[arg(long, default_value = "table", hide_default_value = true, value_parser = Format::parse)]
    format: Format,
}

pub(super) async fn run(client: &mut Client, args: Events) -> anyhow::Result<ExitCode> {
    tokio::select! {
        shown = show(client, &args) => shown.map(|()| ExitCode::SUCCESS),
        // Ctrl-C is the normal way to stop.
        _ = tokio::signal::ctrl_c() => Ok(ExitCode::SUCCESS),
    }
}

async fn show(client: &mut Client, args: &Events) -> anyhow::Result<()> {
    let (node_sender, entries) = mpsc::channel(CHANNEL_CAPACITY);
    let cluster_sender = node_sender.clone();
    let request = WatchHistoryRequest { since: args.since, until: args.until, after: 0 };
    let mut control = client.control.clone();
    let mut containers = client.containers.clone();

    let cluster = async {
        if selects_only_containers(&args.filter) {
            return Ok(());
        }
        let watch = async |request: WatchHistoryRequest| {
            control.watch_history(request).await.map(Response::into_inner)
        };
        match follow(watch, request, cluster_sender).await {
            // This node is a worker. Its error message points to the managers.
            Err(status) if status.code() == Code::FailedPrecondition => {
                output::note(format!("showing only this node's events: {}", status.message()));
                Ok(())
            }
            followed => followed.map_err(anyhow::Error::from),
        }
    };

    let node = async {
        let watch = async |request: WatchHistoryRequest| {
            containers.watch_node(request).await.map(Response::into_inner)
        };
        follow(watch, request, node_sender).await.map_err(anyhow::Error::from)
    };

    let names = warn_of_unknown_names(client, &args.filter);
    tokio::try_join!(cluster, node, names, print_in_order(entries, args)).map(drop)
}

/// Warns about filters that name no present object. They are valid, because the object may have
/// been removed or may be created later.
async fn warn_of_unknown_names(client: &Client, filters: &[Filter]) -> anyhow::Result<()> {
    for Filter { key, value } in filters {
        let may_be_id = value.chars().all(|letter| letter.is_ascii_hexdigit());
        if may_be_id || !matches!(*key, "stack" | "service" | "node") {
            continue;
        }
        // A worker cannot list these objects.
        if !known_names::exists(client, key, value).await.unwrap_or(true) {
            output::note(format!("warning: no {key} is named {value} at present"));
        }
    }
    Ok(())
}

/// Prints the matching events, sorted by time within each [`REORDER_WINDOW`].
async fn print_in_order(
    mut entries: mpsc::Receiver<HistoryEntry>,
    args: &Events,
) -> anyhow::Result<()> {
    while let Some(first) = entries.recv().await {
        let mut batch = vec![first];
        let rest = async {
            while let Some(next) = entries.recv().await {
                batch.push(next);
            }
        };
        // Events that arrive after the window are newer than this batch.
        let _ = tokio::time::timeout(REORDER_WINDOW, rest).await;

        batch.sort_by_key(|entry| entry.time.map(|time| (time.seconds, time.nanos)));
        for entry in batch.iter().filter(|entry| matches_filters(&args.filter, entry)) {
            print(entry, &args.format)?;
        }
    }
    Ok(())
}

/// Forwards events to the channel, resuming after an agent restart.
async fn follow(
    mut watch: impl AsyncFnMut(WatchHistoryRequest) -> Result<Streaming<HistoryEntry>, Status>,
    mut request: WatchHistoryRequest,
    sender: mpsc::Sender<HistoryEntry>,
) -> Result<(), Status> {
    let begun = timestamp(SystemTime::now());
    let mut last_time = request.since;

    loop {
        let mut entries = with_retry(async || watch(request).await).await?;
        loop {
            match entries.message().await {
                Ok(Some(entry)) => {
                    request.after = entry.number;
                    last_time = entry.time;
                    if shoal_docker::event::is_local_image_removal(&entry) {
                        continue;
                    }
                    // The printer has failed and reports its own error.
                    if sender.send(entry).await.is_err() {
                        return Ok(());
                    }
                }
                Ok(None) if request.until.is_some() => return Ok(()),
                Err(status) if status.code() == Code::OutOfRange => {
                    output::note("some events expired before they could be shown");
                    request.after = 0;
                    request.since = last_time;
                    break;
                }
                Err(status) if !should_reconnect(&status) => return Err(status),
                // The agent stopped. Resume after the last event received.
                Ok(None) | Err(_) => break,
            }
        }

        // If no event has arrived yet, resume from when the command started.
        request.since.get_or_insert(begun);
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn print(entry: &HistoryEntry, format: &Format) -> anyhow::Result<()> {
    let time = entry.time.unwrap_or_default();
    let HistoryEntry { kind, action, id, .. } = entry;
    if matches!(format, Format::Table) {
        let mut words: Vec<String> =
            event::attributes(entry).map(|(name, value)| format!("{name}={value}")).collect();
        // Sort as Docker does. Cluster events keep the name first.
        if scope(entry) == "local" {
            words.sort();
        }
        let words = words.join(", ");
        let subject = format!("{kind} {action} {id}");
        let subject = subject.trim_end();
        return output::line(format!("{} {subject} ({words})", time::rfc3339_fixed(&time)));
    }

    let event = event::document(entry);
    match format {
        Format::Lines(template) | Format::Columns(template) => {
            output::raw_line(template.render(&event).map_err(anyhow::Error::msg)?)
        }
        Format::Api => output::raw_line(output::api(entry)),
        _ => output::raw_line(event.to_json_text()),
    }
}

//! Implements `ctl events`, which merges cluster and node events.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use clap::Args;
use shoal_docker::filter::{Filter, FilterError, passes_filters};
use shoal_docker::{Value, object};
use shoal_proto::Timestamp;
use shoal_proto::api::time::timestamp;
use shoal_proto::spec::image_name;
use shoal_proto::v1::{HistoryEntry, WatchHistoryRequest};
use tokio::sync::mpsc;
use tonic::{Code, Response, Status, Streaming};

use crate::client::Client;
use crate::stream_resume::{RETRY_INTERVAL, should_reconnect, with_retry};
use crate::ui::listing::Format;
use crate::ui::{output, time};

const KEYS: [&str; 16] = [
    "type",
    "event",
    "container",
    "volume",
    "image",
    "label",
    "scope",
    "service",
    "task",
    "stack",
    "node",
    "network",
    "secret",
    "config",
    "by",
    "from",
];
/// Event types that are local to a node.
const LOCAL_TYPES: [&str; 3] = ["container", "volume", "image"];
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
         scope=local|swarm, by=USER, from=NODE\n\
         \n\
         Examples:\n  ctl events --since 1h --until 0s\n  ctl events --filter service=shop_web \
         --filter event=die\n  ctl events --filter container=web\n  ctl events --since 1h \
         --filter type=stack --format json"
)]
pub(crate) struct Events {
    /// Filter output; a repeated key matches any of its values
    #[arg(short, long, value_name = "FILTER", value_parser = parse)]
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

fn parse(text: &str) -> Result<Filter, FilterError> {
    Filter::parse(text, &KEYS)
}

pub(super) async fn run(client: &mut Client, args: Events) -> anyhow::Result<ExitCode> {
    tokio::select! {
        shown = show(client, &args) => shown.map(|()| ExitCode::SUCCESS),
        // Ctrl-C is the normal way to stop.
        _ = tokio::signal::ctrl_c() => Ok(ExitCode::SUCCESS),
    }
}

async fn show(client: &mut Client, args: &Events) -> anyhow::Result<()> {
    let (sender, mut entries) = mpsc::channel(CHANNEL_CAPACITY);
    let request = WatchHistoryRequest { since: args.since, until: args.until, after: 0 };
    let (mut control, mut node) = (client.control.clone(), client.containers.clone());
    let (cluster_sender, node_sender) = (sender.clone(), sender);
    let cluster = async {
        if is_all_local(&args.filter) {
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
            node.watch_node(request).await.map(Response::into_inner)
        };
        follow(watch, request, node_sender).await.map_err(anyhow::Error::from)
    };
    let printed = async {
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
        anyhow::Ok(())
    };
    tokio::try_join!(cluster, node, printed).map(drop)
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
                    (request.after, last_time) = (entry.number, entry.time);
                    // The printer has failed and reports its own error.
                    if sender.send(entry).await.is_err() {
                        return Ok(());
                    }
                }
                Ok(None) if request.until.is_some() => return Ok(()),
                Err(status) if status.code() == Code::OutOfRange => {
                    output::note("some events expired before they could be shown");
                    (request.after, request.since) = (0, last_time);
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

/// Returns whether the filters match only node-local events.
fn is_all_local(filters: &[Filter]) -> bool {
    let mut types = filters.iter().filter(|filter| filter.key == "type").peekable();
    let is_local = |filter: &Filter| filter.value == "container";
    let is_named = filters.iter().any(|filter| filter.key == "container");
    is_named || types.peek().is_some() && types.all(is_local)
}

fn attribute<'a>(entry: &'a HistoryEntry, name: &str) -> &'a str {
    let found = entry.attributes.iter().find(|attribute| attribute.name == name);
    found.map_or("", |attribute| &attribute.value)
}

/// Returns Docker's event scope: `local` for node events and `swarm` for cluster events.
fn scope(entry: &HistoryEntry) -> &'static str {
    // Nodes report the driver of their own volumes. Other volume events come from the managers.
    let is_record = entry.kind == "volume" && attribute(entry, "driver").is_empty();
    if LOCAL_TYPES.contains(&entry.kind.as_str()) && !is_record { "local" } else { "swarm" }
}

/// Returns whether `value` is the object's name, an image name without its tag, or an ID prefix.
fn matches_name(entry: &HistoryEntry, value: &str) -> bool {
    let digits = entry.id.strip_prefix("sha256:").unwrap_or(&entry.id);
    let is_tag = |(name, _): (&str, &str)| entry.kind == "image" && name == value;
    entry.name == value
        || entry.name.rsplit_once(':').is_some_and(is_tag)
        || entry.id.starts_with(value)
        || digits.starts_with(value)
}

fn matches_filters(filters: &[Filter], entry: &HistoryEntry) -> bool {
    let author = entry.author.clone().unwrap_or_default();
    passes_filters(filters, |Filter { key, value }| {
        let is_match = matches_name(entry, value);
        match *key {
            "type" => entry.kind == *value,
            // `health_status` matches "health_status: healthy".
            "event" => entry.action == *value || entry.action.split(':').next() == Some(value),
            "scope" => scope(entry) == value,
            "label" => {
                let (name, value) = value.split_once('=').unwrap_or((value, ""));
                let own = entry.attributes.iter().find(|own| own.name == name);
                own.is_some_and(|own| value.is_empty() || own.value == value)
            }
            "image" => {
                // Service images have a digest after the tag.
                let of = attribute(entry, "image").split('@').next().unwrap_or_default();
                (entry.kind == "image" && is_match)
                    || image_name::with_default_tag(of) == image_name::with_default_tag(value)
            }
            "by" => author.user == *value,
            "from" => author.node == *value,
            "stack" => {
                let is_of = entry.name.strip_prefix(value.as_str());
                (entry.kind == "stack" && is_match)
                    || is_of.is_some_and(|rest| rest.starts_with('_'))
            }
            // Service and node filters also match the events of their tasks.
            key => (entry.kind == key && is_match) || attribute(entry, key) == value,
        }
    })
}

fn print(entry: &HistoryEntry, format: &Format) -> anyhow::Result<()> {
    let author = entry.author.clone().unwrap_or_default();
    let own = [("name", &entry.name), ("by", &author.user), ("from", &author.node)];
    let own = own.into_iter().filter(|(_, value)| !value.is_empty());
    let others = entry.attributes.iter().map(|one| (one.name.as_str(), &one.value));
    let attributes = own.chain(others);
    let time = entry.time.unwrap_or_default();
    let HistoryEntry { kind, action, id, .. } = entry;
    if matches!(format, Format::Table) {
        let mut words: Vec<String> =
            attributes.map(|(name, value)| format!("{name}={value}")).collect();
        // Sort as Docker does. Cluster events keep the name first.
        if scope(entry) == "local" {
            words.sort();
        }
        let words = words.join(", ");
        let subject = format!("{kind} {action} {id}");
        let subject = subject.trim_end();
        return output::line(format!("{} {subject} ({words})", time::rfc3339_fixed(&time)));
    }
    let attributes: BTreeMap<String, &String> =
        attributes.map(|(name, value)| (name.to_owned(), value)).collect();
    let nanos = time.seconds.saturating_mul(1_000_000_000).saturating_add(time.nanos.into());
    // Docker duplicates some fields under legacy names for containers and images.
    let is_old = matches!(kind.as_str(), "container" | "image");
    let legacy = |value: &str| Value::from(if is_old { value } else { "" }).or_omitted();
    let event = object! {
        "status": legacy(action),
        "id": legacy(id),
        "from": Value::from(match kind.as_str() {
            "container" => attribute(entry, "image"),
            _ => "",
        })
        .or_omitted(),
        "Type": kind,
        "Action": action,
        "Actor": object! { "ID": id, "Attributes": attributes },
        "scope": scope(entry),
        "time": time.seconds,
        "timeNano": nanos,
    };
    match format {
        Format::Lines(template) | Format::Columns(template) => {
            output::raw_line(template.render(&event).map_err(anyhow::Error::msg)?)
        }
        Format::Api => output::raw_line(output::api(entry)),
        _ => output::raw_line(event.to_json_text()),
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{Author, HistoryAttribute};

    use super::*;

    #[test]
    fn image_filter_matches_name_tag_or_id() {
        let entry = HistoryEntry {
            kind: "image".to_owned(),
            action: "untag".to_owned(),
            id: "sha256:5ca1ab1e".to_owned(),
            name: "registry:5000/app:1".to_owned(),
            ..HistoryEntry::default()
        };
        let shows = |text: &str| matches_filters(&[parse(text).unwrap()], &entry);
        for text in ["registry:5000/app", "registry:5000/app:1", "5ca1", "sha256:5ca1"] {
            assert!(shows(&format!("image={text}")), "{text}");
        }
        assert!(shows("event=untag") && !shows("image=app") && !shows("image=registry:5000/app:2"));
    }

    #[test]
    fn container_event_matches_name_image_and_labels() {
        let attribute = |name: &str, value: &str| HistoryAttribute {
            name: name.to_owned(),
            value: value.to_owned(),
        };
        let entry = HistoryEntry {
            kind: "container".to_owned(),
            action: "exec_start: sh".to_owned(),
            id: "abc".to_owned(),
            name: "web".to_owned(),
            attributes: vec![attribute("image", "app"), attribute("team", "a")],
            ..HistoryEntry::default()
        };
        let shows = |text: &str| matches_filters(&[parse(text).unwrap()], &entry);
        for text in [
            "container=web",
            "container=ab",
            "image=app:latest",
            "label=team",
            "label=team=a",
            "event=exec_start",
            "scope=local",
        ] {
            assert!(shows(text), "{text}");
        }
        for text in ["container=we", "image=app:2", "label=team=b", "type=image", "volume=web"] {
            assert!(!shows(text), "{text}");
        }
        let local = |texts: &[&str]| {
            is_all_local(&texts.iter().map(|text| parse(text).unwrap()).collect::<Vec<_>>())
        };
        assert!(local(&["type=container"]) && local(&["container=web", "event=die"]));
        assert!(!local(&[]) && !local(&["type=container", "type=task"]) && !local(&["image=app"]));
    }

    #[test]
    fn service_filter_matches_task_events() {
        let attribute = |name: &str, value: &str| HistoryAttribute {
            name: name.to_owned(),
            value: value.to_owned(),
        };
        let entry = HistoryEntry {
            kind: "task".to_owned(),
            action: "health_status: healthy".to_owned(),
            id: "abc".to_owned(),
            name: "shop_web.1".to_owned(),
            attributes: vec![attribute("service", "shop_web"), attribute("node", "w1")],
            author: Some(Author { user: "root".to_owned(), node: "m1".to_owned() }),
            ..HistoryEntry::default()
        };
        let shows = |text: &str| matches_filters(&[parse(text).unwrap()], &entry);
        for text in [
            "type=task",
            "event=health_status",
            "service=shop_web",
            "task=shop_web.1",
            "task=ab",
            "stack=shop",
            "node=w1",
            "by=root",
            "from=m1",
        ] {
            assert!(shows(text), "{text}");
        }
        for text in
            ["type=service", "event=die", "service=shop", "stack=sho", "node=m1", "network=ab"]
        {
            assert!(!shows(text), "{text}");
        }
    }
}

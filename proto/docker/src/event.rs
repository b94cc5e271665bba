//! Docker's event documents and event filters.

use std::collections::BTreeMap;

use shoal_proto::spec::image_name;
use shoal_proto::v1::HistoryEntry;

use crate::filter::{Filter, FilterError, passes_filters};
use crate::{Value, object};

const KEYS: [&str; 19] = [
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
    "daemon",
    "plugin",
    "by",
    "from",
    "address",
];
/// Event types that are local to a node.
const LOCAL_TYPES: [&str; 3] = ["container", "volume", "image"];

/// Parses an event filter.
///
/// # Errors
/// Fails if `text` is not `KEY=VALUE` with a known key.
pub fn parse_filter(text: &str) -> Result<Filter, FilterError> {
    Filter::parse(text, &KEYS)
}

/// Returns whether the filters match only container events, which need no request to the managers.
pub fn selects_only_containers(filters: &[Filter]) -> bool {
    let mut types = filters.iter().filter(|filter| filter.key == "type").peekable();
    let is_container_type = |filter: &Filter| filter.value == "container";
    let has_only_container_type = types.peek().is_some() && types.all(is_container_type);
    let names_container = filters.iter().any(|filter| filter.key == "container");
    names_container || has_only_container_type
}

fn attribute<'a>(entry: &'a HistoryEntry, name: &str) -> &'a str {
    let found = entry.attributes.iter().find(|attribute| attribute.name == name);
    found.map_or("", |attribute| &attribute.value)
}

/// Returns whether this is a node's event of an image removal, which the managers also report.
pub fn is_local_image_removal(entry: &HistoryEntry) -> bool {
    entry.kind == "image"
        && matches!(entry.action.as_str(), "untag" | "delete")
        && attribute(entry, "node").is_empty()
}

/// Returns Docker's event scope: `local` for node events and `swarm` for cluster events.
pub fn scope(entry: &HistoryEntry) -> &'static str {
    // Nodes report the driver of their own volumes. Other volume events come from the managers.
    let is_cluster_volume =
        entry.kind == "volume" && entry.action != "prune" && attribute(entry, "driver").is_empty();
    let is_local_network = entry.kind == "network"
        && (attribute(entry, "type") == "bridge" || !attribute(entry, "container").is_empty());
    let is_local_object = LOCAL_TYPES.contains(&entry.kind.as_str()) && !is_cluster_volume;
    if is_local_network || is_local_object { "local" } else { "swarm" }
}

/// Returns whether `value` is the object's name, the task name of a container, an image name
/// without its tag, or an ID prefix.
fn matches_name(entry: &HistoryEntry, value: &str) -> bool {
    let digits = entry.id.strip_prefix("sha256:").unwrap_or(&entry.id);
    let is_id_prefix = entry.id.starts_with(value) || digits.starts_with(value);

    // A task is named SERVICE.SLOT.ID, and also matches as SERVICE.SLOT.
    let task_name = attribute(entry, "com.docker.swarm.task.name");
    let is_task_name = task_name
        .rsplit_once('.')
        .is_some_and(|(without_id, _id)| value == without_id || value == task_name);

    let is_image_repository = entry.kind == "image"
        && entry.name.rsplit_once(':').is_some_and(|(repository, _tag)| repository == value);

    entry.name == value || is_task_name || is_image_repository || is_id_prefix
}

/// Returns whether an event passes the filters.
pub fn matches_filters(filters: &[Filter], entry: &HistoryEntry) -> bool {
    let author = entry.author.clone().unwrap_or_default();
    passes_filters(filters, |Filter { key, value }| {
        let is_named = matches_name(entry, value);
        match *key {
            "type" => entry.kind == *value,
            // `health_status` matches "health_status: healthy".
            "event" => entry.action == *value || entry.action.split(':').next() == Some(value),
            "scope" => scope(entry) == value,
            "label" => {
                let (name, value) = value.split_once('=').unwrap_or((value, ""));
                let label = entry.attributes.iter().find(|label| label.name == name);
                label.is_some_and(|label| value.is_empty() || label.value == value)
            }
            "image" => {
                // Service images have a digest after the tag.
                let image = attribute(entry, "image").split('@').next().unwrap_or_default();
                let is_image_event = entry.kind == "image" && is_named;
                let has_repository = !image.is_empty() && image_name::repository(image) == *value;
                is_image_event
                    || has_repository
                    || image_name::with_default_tag(image) == image_name::with_default_tag(value)
            }
            "container" => entry.kind == "container" && is_named,
            "by" => author.user == *value,
            "from" => author.node == *value,
            "address" => author.address == *value,
            "stack" => {
                // The objects of a stack are named `STACK_NAME`.
                let after_stack = entry.name.strip_prefix(value.as_str());
                let is_stack_event = entry.kind == "stack" && is_named;
                is_stack_event
                    || attribute(entry, shoal_proto::spec::label::STACK_LABEL) == value
                    || after_stack.is_some_and(|rest| rest.starts_with('_'))
            }
            // Service and node filters also match the events of their tasks.
            key => {
                let is_own_event = entry.kind == key && is_named;
                is_own_event || attribute(entry, key) == value
            }
        }
    })
}

/// Returns an event's name, author and other attributes.
pub fn attributes(entry: &HistoryEntry) -> impl Iterator<Item = (&str, &String)> {
    let author = entry.author.iter().flat_map(|author| {
        [("by", &author.user), ("from", &author.node), ("address", &author.address)]
    });
    let built_in = [("name", &entry.name)].into_iter().chain(author);
    // A label must not replace the container's name.
    let others = entry
        .attributes
        .iter()
        .filter(|attribute| attribute.name != "name" || entry.name.is_empty());
    built_in
        .filter(|(_, value)| !value.is_empty())
        .chain(others.map(|attribute| (attribute.name.as_str(), &attribute.value)))
}

/// Converts an event to Docker's JSON shape.
pub fn document(entry: &HistoryEntry) -> Value {
    let time = entry.time.unwrap_or_default();
    let HistoryEntry { kind, action, id, .. } = entry;
    let attributes: BTreeMap<String, &String> =
        attributes(entry).map(|(name, value)| (name.to_owned(), value)).collect();
    let nanos = time.seconds.saturating_mul(1_000_000_000).saturating_add(time.nanos.into());

    // Docker duplicates some fields under legacy names for containers and images.
    let has_legacy_fields = matches!(kind.as_str(), "container" | "image");
    let legacy = |value: &str| Value::from(if has_legacy_fields { value } else { "" }).or_omitted();
    object! {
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
        let shows = |text: &str| matches_filters(&[parse_filter(text).unwrap()], &entry);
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
        let shows = |text: &str| matches_filters(&[parse_filter(text).unwrap()], &entry);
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
            selects_only_containers(
                &texts.iter().map(|text| parse_filter(text).unwrap()).collect::<Vec<_>>(),
            )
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
            author: Some(Author {
                user: "root".to_owned(),
                node: "m1".to_owned(),
                address: "::1".to_owned(),
            }),
            ..HistoryEntry::default()
        };
        let shows = |text: &str| matches_filters(&[parse_filter(text).unwrap()], &entry);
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
            "address=::1",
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

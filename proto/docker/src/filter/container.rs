//! Filters for `ctl ps`, compatible with `docker ps`.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::net::port::syntax::range;
use shoal_proto::v1::{ContainerStatus, ContainerSummary, PortSpec};
use shoal_proto::{Timestamp, native_id};

use super::{Filter, FilterError, has_label, name_patterns, parse_bool, passes_filters};
use crate::status::{all_names, health_name, status_name};

/// Maps each `ancestor` filter value to the IDs of the images derived from it.
pub type Built = BTreeMap<String, BTreeSet<String>>;

const KEYS: [&str; 14] = [
    "name", "id", "status", "label", "ancestor", "health", "exited", "volume", "network",
    "publish", "expose", "before", "since", "is-task",
];

const STATUS: [&str; 7] =
    ["created", "running", "paused", "restarting", "exited", "removing", "dead"];
const HEALTH: [&str; 4] = ["none", "starting", "healthy", "unhealthy"];

/// Parses a filter for container listings.
///
/// # Errors
/// Fails if the key is unknown or the value is invalid for the key.
pub fn parse(text: &str) -> Result<Filter, FilterError> {
    let filter = Filter::with_pattern(text, &KEYS)?;
    match filter.key {
        "status" => filter.one_of(&STATUS),
        "health" => filter.one_of(&HEALTH),
        "exited" if filter.value.parse::<i32>().is_err() => Err(filter.invalid("an exit code")),
        "publish" | "expose" if ports(&filter.value).is_none() => {
            Err(filter.invalid("PORT[-PORT][/PROTOCOL]"))
        }
        "is-task" => filter.boolean(),
        _ => Ok(filter),
    }
}

/// Parses `PORT[-PORT][/PROTOCOL]` into the first port, last port and protocol.
fn ports(text: &str) -> Option<(u32, u32, &str)> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (first, last) = range(ports, 1).ok()?.into_inner();
    ["tcp", "udp", "sctp"].contains(&protocol).then_some((first, last, protocol))
}

/// Returns whether the filters imply `--all`.
pub fn implies_all(filters: &[Filter]) -> bool {
    filters.iter().any(|filter| ["status", "exited"].contains(&filter.key))
}

/// Retains only the containers that match `filters`.
///
/// # Errors
///
/// Returns an error if a `before` or `since` filter names an unknown container.
pub fn retain_matching(
    filters: &[Filter],
    built: &Built,
    containers: &mut Vec<ContainerSummary>,
) -> Result<(), FilterError> {
    // Look up the creation times of the containers that `before` and `since` name.
    let mut times = Vec::new();
    for Filter { key, value } in filters {
        if ["before", "since"].contains(key) {
            let by_name =
                containers.iter().find(|container| all_names(container).contains(&value.as_str()));
            let found = by_name.or_else(|| {
                containers.iter().find(|container| container.id.starts_with(native_id(value)))
            });
            let found = found.ok_or_else(|| FilterError::NotFound {
                key,
                kind: "container",
                name: value.clone(),
            })?;
            times.push((value.clone(), sort_key(found.created_at.as_ref())));
        }
    }
    let time_of = |name: &str| times.iter().find(|(value, _)| value == name).map(|(_, at)| *at);

    let names = name_patterns(filters)?;
    containers.retain(|container| {
        // Docker's container names start with a slash, and patterns may rely on it.
        let has_name = all_names(container).iter().any(|name| {
            names.is_match(name.as_bytes()) || names.is_match(format!("/{name}").as_bytes())
        });
        passes_filters(filters, |filter| matches(container, filter, built, has_name, &time_of))
    });
    Ok(())
}

fn sort_key(time: Option<&Timestamp>) -> (i64, i32) {
    time.map(|time| (time.seconds, time.nanos)).unwrap_or_default()
}

fn matches(
    container: &ContainerSummary,
    Filter { key, value }: &Filter,
    built: &Built,
    has_name: bool,
    time_of: &impl Fn(&str) -> Option<(i64, i32)>,
) -> bool {
    let state = container.state.clone().unwrap_or_default();
    let created = sort_key(container.created_at.as_ref());
    let has_port = |port: &PortSpec, numbers: std::ops::RangeInclusive<u32>| {
        ports(value).is_some_and(|(first, last, protocol)| {
            first <= *numbers.end()
                && *numbers.start() <= last
                && port.protocol().to_string() == protocol
        })
    };

    match *key {
        "name" => has_name,
        "id" => container.id.starts_with(native_id(value)),
        "status" => status_name(state.status()) == value,
        "label" => has_label(&container.labels, value),
        "ancestor" => {
            uses_image(container, value)
                || built.get(value).is_some_and(|images| images.contains(&container.image_id))
        }
        "health" => health_name(state.health()) == value,
        "exited" => {
            state.status() == ContainerStatus::Exited && value.parse() == Ok(state.exit_code)
        }
        "volume" => container
            .mounts
            .iter()
            .any(|mount| [&mount.name, &mount.source, &mount.target].contains(&value)),
        "network" => {
            container.networks.contains(value)
                || container
                    .endpoints
                    .iter()
                    .any(|endpoint| endpoint.network_id.starts_with(value.as_str()))
        }
        "publish" => container.ports.iter().any(|port| has_port(port, port.published_ports())),
        "expose" => container.ports.iter().any(|port| has_port(port, port.target_ports())),
        "before" => time_of(value).is_some_and(|time| created < time),
        "since" => time_of(value).is_some_and(|time| created > time),
        // The only other key is `is-task`.
        _ => parse_bool(value) == Some(!container.task_id.is_empty()),
    }
}

/// Returns whether the container uses `image`, given as a name (default tag `latest`) or an ID
/// prefix.
fn uses_image(container: &ContainerSummary, image: &str) -> bool {
    let id = |text: &str| text.strip_prefix("sha256:").unwrap_or(text).to_owned();
    normalize_image(&container.image) == normalize_image(image)
        || (image.len() >= 4 && id(&container.image_id).starts_with(&id(image)))
}

fn normalize_image(image: &str) -> String {
    let name = image.strip_prefix("docker.io/").unwrap_or(image);
    let name = name.strip_prefix("library/").unwrap_or(name);
    let last = name.rsplit('/').next().unwrap_or_default();
    if last.contains([':', '@']) { name.to_owned() } else { format!("{name}:latest") }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{ContainerMountInfo, ContainerStateInfo};

    use super::*;

    fn summary(name: &str, created: i64) -> ContainerSummary {
        let port = PortSpec { target_port: 80, published_port: 8080, ..PortSpec::default() };
        let mount = ContainerMountInfo {
            name: "v1".to_owned(),
            target: "/data".to_owned(),
            ..ContainerMountInfo::default()
        };
        ContainerSummary {
            id: format!("abc{name}"),
            name: name.to_owned(),
            image: "localhost:5000/bb".to_owned(),
            image_id: "sha256:0123456".to_owned(),
            created_at: Some(Timestamp { seconds: created, nanos: 0 }),
            state: Some(ContainerStateInfo::default()),
            labels: [("a", "1"), ("b", "")].map(|(a, b)| (a.to_owned(), b.to_owned())).into(),
            ports: vec![port],
            mounts: vec![mount],
            networks: vec!["net1".to_owned()],
            ..ContainerSummary::default()
        }
    }

    fn shown(filters: &[&str]) -> String {
        let filters: Vec<Filter> = filters.iter().map(|text| parse(text).unwrap()).collect();
        let mut all = vec![summary("myweb1", 3), summary("web1", 2), summary("db", 1)];
        let built = [("base".to_owned(), ["sha256:0123456".to_owned()].into())].into();
        retain_matching(&filters, &built, &mut all).unwrap();
        all.into_iter().map(|container| container.name).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn filters_match_docker() {
        const ALL: &str = "myweb1 web1 db";
        for (filters, expected) in [
            (&["name=web"][..], "myweb1 web1"),
            (&["name=^web"], "web1"),
            (&["name=^/web1$"], "web1"),
            (&["name=db", "name=^web"], "web1 db"),
            (&["id=abcd"], "db"),
            (&["label=a=1", "label=b"], ALL),
            (&["label=a=1", "label=c"], ""),
            (&["ancestor=localhost:5000/bb"], ALL),
            (&["ancestor=localhost:5000/bb:latest"], ALL),
            (&["ancestor=localhost:5000/bb:2"], ""),
            (&["ancestor=bb"], ""),
            (&["ancestor=base"], ALL),
            (&["ancestor=01234"], ALL),
            (&["volume=v1"], ALL),
            (&["volume=/data"], ALL),
            (&["volume=v"], ""),
            (&["network=net1"], ALL),
            (&["publish=8080"], ALL),
            (&["publish=8000-8100/tcp"], ALL),
            (&["publish=8080/udp"], ""),
            (&["expose=80", "status=created"], ALL),
            (&["before=web1"], "db"),
            (&["since=web1"], "myweb1"),
            (&["is-task=true"], ""),
            (&["is-task=0"], ALL),
        ] {
            assert_eq!(shown(filters), expected, "{filters:?}");
        }
    }

    #[test]
    fn invalid_filter_error_lists_valid_values() {
        for (text, fragment) in [
            ("status=up", "one of created, running"),
            ("health=ill", "unhealthy"),
            ("exited=a", "an exit code"),
            ("publish=http", "PORT"),
            ("name=(", "name: "),
            ("nme=a", "name, id"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(fragment), "{error}");
        }
        assert!(
            retain_matching(&[parse("since=x").unwrap()], &Built::new(), &mut Vec::new())
                .unwrap_err()
                .to_string()
                .contains("no such")
        );
    }
}

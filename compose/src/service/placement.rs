//! Converts `deploy.placement` and `platform`, which restrict where tasks run.

use shoal_proto::spec::platform::PlatformError;
use shoal_proto::v1::{Affinity, Placement, PlacementStrategy, Platform};

use crate::diagnostic::Log;
use crate::mapping_reader::{Section, parse_int};
use crate::stack::ProjectIndex;
use crate::value_error::ValueError;

/// Converts `deploy.placement`. Returns `None` if nothing is set.
pub(super) fn read(
    names: &ProjectIndex<'_>,
    deploy: &mut Section<'_>,
    log: &mut Log,
) -> Option<Placement> {
    let mut section = deploy.subsection("placement")?;
    let max_per_node = section.parsed("max_replicas_per_node", log, parse_int::<u64>);
    let mut placement = Placement {
        constraints: section.texts("constraints"),
        spread: preferences(&mut section, log),
        max_replicas_per_node: max_per_node.unwrap_or(0),
        ..Placement::default()
    };
    for (key, anti) in [("x-shoal-affinity", false), ("x-shoal-anti-affinity", true)] {
        placement.affinities.extend(affinities(names, &mut section, key, anti, log));
    }
    placement.set_strategy(match section.text("x-shoal-strategy").as_deref() {
        Some("pack") => PlacementStrategy::Pack,
        _ => PlacementStrategy::Spread,
    });
    section.finish(log);
    (placement != Placement::default()).then_some(placement)
}

/// Converts preferences such as `[{spread: node.labels.zone}]`.
fn preferences(placement: &mut Section<'_>, log: &mut Log) -> Vec<String> {
    let path = placement.key_path("preferences");
    let items = placement.items("preferences").iter();
    items.filter_map(|item| Section::new(&path, item).parsed("spread", log, topology)).collect()
}

fn affinities(
    names: &ProjectIndex<'_>,
    placement: &mut Section<'_>,
    key: &str,
    anti: bool,
    log: &mut Log,
) -> Vec<Affinity> {
    let path = placement.key_path(key);
    let read = placement.items(key).iter().filter_map(|item| {
        let mut section = Section::new(&path, item);
        let service = section.parsed("service", log, |name| service(names, name));
        let topology = section.parsed("topology", log, topology).unwrap_or_default();
        let preferred = section.flag("preferred").unwrap_or(false);
        Some(Affinity { service: service?, anti, topology, preferred })
    });
    read.collect()
}

/// Returns a service's cluster-wide name. A name that this project does not define is used
/// unchanged.
fn service(names: &ProjectIndex<'_>, name: &str) -> Result<String, ValueError> {
    match name {
        "" => Err(ValueError::EmptyServiceName),
        name if names.has_service(name) => Ok(names.qualified_name(name)),
        name => Ok(name.to_owned()),
    }
}

/// Checks the prefix of a topology key. The managers validate the rest.
fn topology(text: &str) -> Result<String, ValueError> {
    if text.starts_with("node.") || text.starts_with("engine.labels.") {
        return Ok(text.to_owned());
    }
    Err(ValueError::invalid("topology key", text, "a node attribute such as node.labels.zone"))
}

/// Parses `OS[/ARCHITECTURE[/VARIANT]]` (Compose Specification, "platform").
pub(crate) fn platform(text: &str) -> Result<Platform, PlatformError> {
    let is_word = |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric());
    if is_word(text) {
        return Ok(Platform { os: text.to_lowercase(), ..Platform::default() });
    }
    text.parse::<shoal_proto::spec::platform::Platform>().map(Platform::from)
}

#[cfg(test)]
mod tests {
    use super::platform;

    #[test]
    fn normalizes_platform_names() {
        for (text, expected) in [
            ("Linux", "linux"),
            ("linux/arm64/v8", "linux/arm64"),
            ("Linux/AMD64", "linux/amd64"),
            ("linux/arm/v6", "linux/arm/v6"),
            ("linux/arm", "linux/arm/v7"),
        ] {
            assert_eq!(platform(text).unwrap().to_string(), expected, "{text}");
        }
        for text in ["", "/arm64", "linux/", "linux/arm64/", "linux/arm/v7/x"] {
            assert!(platform(text).is_err(), "{text}");
        }
    }
}

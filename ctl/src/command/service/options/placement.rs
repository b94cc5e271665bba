//! Service flags that control task placement.

use clap::{Args, ValueEnum};
use shoal_proto::v1::{Affinity, Placement, PlacementStrategy, Platform, TaskSpec};

use super::{edit, upsert};
use crate::cli::platform::platform;

/// Placement flags.
#[derive(Debug, Args)]
pub(super) struct PlacementArgs {
    /// Add a placement constraint (e.g. node.labels.zone==eu)
    #[arg(long, alias = "constraint-add")]
    constraint: Vec<String>,
    /// Add a placement preference (e.g. spread=node.labels.zone)
    #[arg(long, alias = "placement-pref-add", value_name = "PREFERENCE", value_parser = spread)]
    placement_pref: Vec<String>,
    /// Maximum number of tasks per node; 0 for unlimited
    #[arg(long, value_name = "NUMBER")]
    replicas_max_per_node: Option<u64>,
    /// Spread tasks over many nodes, or pack them onto few [default: spread]
    #[arg(long, value_enum)]
    placement_strategy: Option<Strategy>,
    /// Co-locate tasks with another service (SERVICE[@TOPOLOGY][?])
    ///
    /// TOPOLOGY is the node attribute to share, such as node.labels.zone; the default is the same
    /// node. A trailing ? makes the rule a preference.
    #[arg(long, value_name = "SERVICE", value_parser = parse_affinity)]
    affinity: Vec<Affinity>,
    /// Keep tasks away from another service's tasks (SERVICE[@TOPOLOGY][?])
    #[arg(long, value_name = "SERVICE", value_parser = parse_anti_affinity)]
    anti_affinity: Vec<Affinity>,
    /// Scheduling priority; tasks that do not fit may preempt lower-priority tasks [default: 0]
    #[arg(long, value_name = "NUMBER", allow_hyphen_values = true)]
    priority: Option<i32>,
    /// Restrict tasks to nodes of a platform (OS/ARCHITECTURE[/VARIANT])
    #[arg(long, value_parser = platform)]
    platform: Vec<Platform>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Strategy {
    Spread,
    Pack,
}

/// Parses a placement preference and returns its node attribute.
///
/// # Errors
///
/// Returns an error unless `text` has the form `spread=ATTRIBUTE`.
pub(in crate::command::service) fn spread(text: &str) -> Result<String, String> {
    match text.strip_prefix("spread=") {
        Some(level) if !level.is_empty() => Ok(level.to_owned()),
        _ => Err(format!(
            "invalid preference {text:?}: expected spread=ATTRIBUTE, such as \
             spread=node.labels.zone"
        )),
    }
}

fn parse_affinity(text: &str) -> Result<Affinity, String> {
    affinity(text, false)
}

fn parse_anti_affinity(text: &str) -> Result<Affinity, String> {
    affinity(text, true)
}

fn affinity(text: &str, anti: bool) -> Result<Affinity, String> {
    let (rest, preferred) = match text.strip_suffix('?') {
        Some(rest) => (rest, true),
        None => (text, false),
    };
    let (service, topology) = match rest.split_once('@') {
        Some((service, topology)) if !topology.is_empty() => (service, topology),
        Some(_) => return Err(format!("{text:?}: missing topology after @")),
        None => (rest, ""),
    };
    if service.is_empty() {
        return Err(format!("{text:?}: missing service name; expected SERVICE[@TOPOLOGY][?]"));
    }
    Ok(Affinity { service: service.to_owned(), topology: topology.to_owned(), anti, preferred })
}

impl PlacementArgs {
    pub(super) fn apply(&self, task: &mut TaskSpec) {
        task.priority = self.priority.unwrap_or(task.priority);
        edit(&mut task.placement, |placement: &mut Placement| {
            for constraint in &self.constraint {
                upsert(&mut placement.constraints, constraint.clone(), |a, b| a == b);
            }
            for level in &self.placement_pref {
                upsert(&mut placement.spread, level.clone(), |a, b| a == b);
            }
            if let Some(max) = self.replicas_max_per_node {
                placement.max_replicas_per_node = max;
            }
            match self.placement_strategy {
                Some(Strategy::Spread) => placement.set_strategy(PlacementStrategy::Spread),
                Some(Strategy::Pack) => placement.set_strategy(PlacementStrategy::Pack),
                None => {}
            }
            for affinity in self.affinity.iter().chain(&self.anti_affinity) {
                upsert(&mut placement.affinities, affinity.clone(), |a, b| {
                    (&a.service, &a.topology, a.anti) == (&b.service, &b.topology, b.anti)
                });
            }
            for platform in &self.platform {
                upsert(&mut placement.platforms, platform.clone(), |a, b| a == b);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_affinities() {
        let plain = parse_affinity("shop_db").unwrap();
        assert_eq!((plain.service.as_str(), plain.topology.as_str()), ("shop_db", ""));
        assert!(!plain.anti && !plain.preferred);
        let zone = parse_anti_affinity("shop_db@node.labels.zone?").unwrap();
        assert_eq!(zone.topology, "node.labels.zone");
        assert!(zone.anti && zone.preferred);
        for wrong in ["", "?", "@node.id", "db@"] {
            assert!(parse_affinity(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn preference_requires_spread_prefix() {
        assert_eq!(spread("spread=node.labels.zone").unwrap(), "node.labels.zone");
        assert!(spread("node.labels.zone").is_err());
    }
}

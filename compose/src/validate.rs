//! Validates a merged project: references must resolve and attributes must not conflict.

mod conflict;
mod cycle;
mod reference;
mod top_level;

use shoal_proto::text::suggest::{any_of, nearest};

use crate::diagnostic::Log;
use crate::name::is_key;
use crate::spec::{Kind, TOP};
use crate::tree::{Map, Node, Place, Value};
pub(crate) use cycle::{Edges, cycles};

/// A validation rule applied to every service.
type Rule = fn(&Checker<'_>, &str, &Node, &mut Log);

const RULES: &[Rule] = &[
    conflict::image,
    conflict::build,
    conflict::network_mode,
    conflict::amounts,
    conflict::container_name,
    conflict::mounts,
    conflict::watch,
    conflict::health_test,
    conflict::devices,
    conflict::host_ip,
    reference::dependencies,
    reference::namespace,
    reference::networks,
    reference::volumes,
    reference::payloads,
    reference::models,
];

struct Checker<'a> {
    project: &'a Node,
    /// Services whose profiles are not active.
    inactive: &'a Map,
}

impl<'a> Checker<'a> {
    /// Returns the top-level section `kind`, such as `networks`.
    fn all(&self, kind: &str) -> Option<&'a Map> {
        self.project.get(kind)?.as_map()
    }

    fn has(&self, kind: &str, name: &str) -> bool {
        match self.project.get(kind).map(|all| &all.value) {
            // The section is invalid and already reported. Avoid follow-on errors.
            Some(Value::Wrong) => true,
            Some(Value::Map(all)) => all.contains_key(name),
            _ => false,
        }
    }

    fn names(&self, kind: &str) -> impl Iterator<Item = &'a str> {
        self.all(kind).into_iter().flatten().map(|(key, _)| key.name.as_str())
    }
}

pub(crate) fn check(project: &Node, inactive: &Map, log: &mut Log) {
    needed(&TOP, "", project, log);
    let checker = Checker { project, inactive };
    for kind in ["services", "networks", "volumes", "secrets", "configs"] {
        for key in
            checker.all(kind).into_iter().flat_map(Map::keys).filter(|key| !is_key(&key.name))
        {
            let one = kind.trim_end_matches('s');
            let rule = format!("a {one} name may contain only letters, digits, '.', '_' and '-'");
            log.error(key.place, format!("{kind}: {:?}: {rule}", key.name));
        }
    }
    for (key, service) in checker.all("services").into_iter().flatten() {
        let at = format!("services.{}", key.name);
        RULES.iter().for_each(|rule| rule(&checker, &at, service, log));
    }
    top_level::check(&checker, log);
    cycle::check(&checker, log);
}

/// Recursively reports missing required attributes.
fn needed(kind: &'static Kind, at: &str, node: &Node, log: &mut Log) {
    match (kind, &node.value) {
        (Kind::Short(_, kind) | Kind::Named(_, kind) | Kind::Either(_, kind), _) => {
            needed(kind, at, node, log);
        }
        (Kind::List(kind, _), Value::List(items)) if is_deep(kind) => {
            items.iter().for_each(|item| needed(kind, at, item, log));
        }
        (Kind::Map(kind), Value::Map(entries)) if is_deep(kind) => {
            let below =
                |name: &str| if at.is_empty() { name.to_owned() } else { format!("{at}.{name}") };
            entries.iter().for_each(|(key, node)| needed(kind, &below(&key.name), node, log));
        }
        (Kind::Record(attributes) | Kind::RecordOf(_, attributes), Value::Map(entries)) => {
            for attribute in *attributes {
                let name = attribute.name;
                let own = entries.get(name).filter(|node| node.value != Value::Null);
                let below = || if at.is_empty() { name.to_owned() } else { format!("{at}.{name}") };
                match own {
                    Some(own) if is_deep(&attribute.kind) => {
                        needed(&attribute.kind, &below(), own, log);
                    }
                    Some(_) => {}
                    None => {
                        let Some(want) = attribute.needed else { continue };
                        let want = match attribute.kind {
                            Kind::Choice(known) => {
                                format!("; expected {}", any_of(known.iter().copied()))
                            }
                            _ if want.is_empty() => String::new(),
                            _ => format!("; expected {want}"),
                        };
                        log.error(node.place, format!("{}: is missing{want}", below()));
                    }
                }
            }
        }
        _ => {}
    }
}

/// Returns whether a value of this kind can contain mappings.
fn is_deep(kind: &Kind) -> bool {
    match kind {
        Kind::Short(_, kind) | Kind::Map(kind) | Kind::List(kind, _) => is_deep(kind),
        Kind::Record(_) | Kind::RecordOf(..) | Kind::Named(..) | Kind::Either(..) => true,
        _ => false,
    }
}

/// Reports a reference to an undefined name and suggests a close match, if any.
fn unknown<'n>(
    log: &mut Log,
    place: Place,
    at: &str,
    (kind, name): (&str, &str),
    known: impl Iterator<Item = &'n str>,
    rule: &str,
) {
    // Skip the expensive suggestion search once the error limit is reached.
    if log.is_full() {
        return;
    }
    let rule = match nearest(name, known) {
        Some(near) => format!("; did you mean {near:?}?"),
        None if rule.is_empty() => String::new(),
        None => format!("; {rule}"),
    };
    log.error(place, format!("{at}: undefined {kind} {name:?}{rule}"));
}

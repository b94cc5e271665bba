//! Validates a merged project: references must resolve and attributes must not conflict.

mod conflict;
mod cycle;
mod reference;
mod top_level;

use shoal_proto::text::suggest::{join_with_or, nearest};

use crate::diagnostic::Log;
use crate::name::is_valid_key;
use crate::spec::{Attribute, Kind, TOP_LEVEL};
use crate::syntax_tree::{Map, Node, SourceLocation, Value};
pub(crate) use cycle::{Edges, cycles};

/// A validation rule applied to every service.
type Rule = fn(&Checker<'_>, &str, &Node, &mut Log);

const RULES: &[Rule] = &[
    conflict::image,
    conflict::build,
    conflict::network_mode,
    conflict::legacy_attributes,
    conflict::container_name,
    conflict::mounts,
    conflict::watch,
    conflict::health_test,
    conflict::devices,
    conflict::host_ip,
    conflict::blank_access_rules,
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
    fn section(&self, kind: &str) -> Option<&'a Map> {
        self.project.get(kind)?.as_map()
    }

    fn has(&self, kind: &str, name: &str) -> bool {
        match self.project.get(kind).map(|all| &all.value) {
            // The section is invalid and already reported. Avoid follow-on errors.
            Some(Value::Invalid) => true,
            Some(Value::Map(all)) => all.contains_key(name),
            _ => false,
        }
    }

    fn names(&self, kind: &str) -> impl Iterator<Item = &'a str> {
        self.section(kind).into_iter().flatten().map(|(key, _)| key.name.as_str())
    }
}

pub(crate) fn check(project: &Node, inactive: &Map, log: &mut Log) {
    check_required(&TOP_LEVEL, "", project, log);

    let checker = Checker { project, inactive };
    for kind in ["services", "networks", "volumes", "secrets", "configs"] {
        let keys = checker.section(kind).into_iter().flat_map(Map::keys);
        for key in keys.filter(|key| !is_valid_key(&key.name)) {
            let singular = kind.trim_end_matches('s');
            let rule =
                format!("a {singular} name may contain only letters, digits, '.', '_' and '-'");
            log.error(key.location, format!("{kind}: {:?}: {rule}", key.name));
        }
    }

    for (key, service) in checker.section("services").into_iter().flatten() {
        let at = format!("services.{}", key.name);
        RULES.iter().for_each(|rule| rule(&checker, &at, service, log));
    }

    top_level::check(&checker, log);
    cycle::check(&checker, log);
}

/// Recursively reports missing required attributes.
fn check_required(kind: &'static Kind, at: &str, node: &Node, log: &mut Log) {
    match (kind, &node.value) {
        (Kind::Short(_, kind) | Kind::Named(_, kind) | Kind::Either(_, kind), _) => {
            check_required(kind, at, node, log);
        }
        (Kind::List(kind, _), Value::List(items)) if may_contain_mappings(kind) => {
            items.iter().for_each(|item| check_required(kind, at, item, log));
        }
        (Kind::Map(kind), Value::Map(entries)) if may_contain_mappings(kind) => {
            for (key, entry) in entries {
                check_required(kind, &key_path(at, &key.name), entry, log);
            }
        }
        (Kind::Record(attributes) | Kind::TaggedRecord(_, attributes), Value::Map(entries)) => {
            for attribute in *attributes {
                let name = attribute.name;
                match entries.get(name).filter(|value| value.value != Value::Null) {
                    Some(value) if may_contain_mappings(&attribute.kind) => {
                        check_required(&attribute.kind, &key_path(at, name), value, log);
                    }
                    Some(_) => {}
                    None => report_if_required(attribute, at, node.location, log),
                }
            }
        }
        _ => {}
    }
}

/// Reports that the mapping at the path `at` lacks `attribute`, unless the attribute is optional.
fn report_if_required(attribute: &Attribute, at: &str, location: SourceLocation, log: &mut Log) {
    let Some(want) = attribute.required else { return };
    let hint = match attribute.kind {
        Kind::Choice(known) => format!("; expected {}", join_with_or(known.iter().copied())),
        _ if want.is_empty() => String::new(),
        _ => format!("; expected {want}"),
    };
    log.error(location, format!("{}: is missing{hint}", key_path(at, attribute.name)));
}

fn key_path(at: &str, name: &str) -> String {
    if at.is_empty() { name.to_owned() } else { format!("{at}.{name}") }
}

/// Returns whether a value of this kind can contain mappings.
fn may_contain_mappings(kind: &Kind) -> bool {
    match kind {
        Kind::Short(_, kind) | Kind::Map(kind) | Kind::List(kind, _) => may_contain_mappings(kind),
        Kind::Record(_) | Kind::TaggedRecord(..) | Kind::Named(..) | Kind::Either(..) => true,
        _ => false,
    }
}

/// Reports a reference to an undefined name and suggests a close match, if any.
fn report_undefined<'n>(
    log: &mut Log,
    location: SourceLocation,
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
    log.error(location, format!("{at}: undefined {kind} {name:?}{rule}"));
}

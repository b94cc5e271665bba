//! Detects constraints that no node could ever satisfy, individually or in combination.
//!
//! Each attribute is tested with representative values: every value that the constraints name, one
//! value that they do not, and samples from each numeric interval or address range that they
//! define.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use shoal_proto::v1::NodeRole;

use super::{Constraint, ConstraintError, Rule, Subject, Value};

/// A value that no constraint names.
const OTHER: &str = "\0";
/// Maximum number of values that are compared for one attribute, which takes quadratic time. With
/// more values, only the scheduler reports that no node matches.
const MAX_COMPARED_VALUES: usize = 100;

/// Explains why no node can satisfy all `constraints`, or returns `None` if they are satisfiable
/// or too many to compare. Unparsable constraints are ignored.
#[must_use]
pub fn contradiction(constraints: &[String]) -> Option<String> {
    let mut by_subject: BTreeMap<Subject, Vec<(Constraint, &str)>> = BTreeMap::new();
    for text in constraints {
        let Ok(rule) = text.parse::<Constraint>() else { continue };
        if let Some(message) = invalid_role(&rule, text) {
            return Some(message);
        }
        by_subject.entry(rule.subject.clone()).or_default().push((rule, text.trim()));
    }
    by_subject.values().find_map(|rules| find_for_subject(rules))
}

/// Finds a contradiction among constraints on one attribute, naming as few constraints as possible.
fn find_for_subject(rules: &[(Constraint, &str)]) -> Option<String> {
    let all: Vec<&Constraint> = rules.iter().map(|(rule, _)| rule).collect();
    let values: usize = all.iter().map(|rule| value_count(rule)).sum();
    if values > MAX_COMPARED_VALUES || is_satisfiable(&all) {
        return None;
    }

    if let Some((rule, text)) = rules.iter().find(|(rule, _)| !is_satisfiable(&[rule])) {
        return Some(format!("no node can satisfy {text}{}", hint(rule)));
    }
    for (index, (second, after)) in rules.iter().enumerate() {
        let mut earlier = rules[..index].iter();
        if let Some((_, before)) = earlier.find(|(first, _)| !is_satisfiable(&[first, second])) {
            return Some(format!("no node can satisfy both {before} and {after}"));
        }
    }

    let texts: Vec<&str> = rules.iter().map(|(_, text)| *text).collect();
    Some(format!("no node can satisfy all of {}", texts.join(", ")))
}

fn value_count(constraint: &Constraint) -> usize {
    match &constraint.rule {
        Rule::OneOf { values, .. } => values.len().max(1),
        Rule::Exists { .. } | Rule::Less(_) | Rule::Greater(_) => 1,
    }
}

fn invalid_role(rule: &Constraint, text: &str) -> Option<String> {
    let (Subject::Role, Rule::OneOf { values, .. }) = (&rule.subject, &rule.rule) else {
        return None;
    };
    let roles = roles();
    let value = values.iter().find_map(|value| match value {
        Value::Text(value) if !roles.contains(value) => Some(value.clone()),
        Value::Text(_) | Value::Range(_) => None,
    })?;
    let (text, wanted) = (text.to_owned(), "a role: manager or worker");
    Some(ConstraintError::Value { text, value, wanted }.to_string())
}

fn hint(rule: &Constraint) -> &'static str {
    match &rule.rule {
        Rule::OneOf { values, wanted: true } if values.is_empty() => ": the list is empty",
        Rule::Exists { wanted: false } => ": every node has this attribute",
        _ => "",
    }
}

/// Returns whether any value satisfies all `rules`, which must have the same subject.
fn is_satisfiable(rules: &[&Constraint]) -> bool {
    let Some(first) = rules.first() else { return true };
    let holds = |value: Option<&str>| rules.iter().all(|rule| rule.holds(value));
    let (samples, may_be_missing) = match first.subject {
        Subject::Role => (roles(), false),
        Subject::Ip => (addresses(rules), false),
        Subject::Label(_) | Subject::EngineLabel(_) => (texts(rules), true),
        Subject::Id | Subject::Hostname | Subject::PlatformOs | Subject::PlatformArch => {
            (texts(rules), false)
        }
    };
    (may_be_missing && holds(None)) || samples.iter().any(|sample| holds(Some(sample)))
}

fn roles() -> Vec<String> {
    [NodeRole::Manager, NodeRole::Worker].iter().map(ToString::to_string).collect()
}

/// Returns sample values: every named value, one other value, and numbers within the bounds.
fn texts(rules: &[&Constraint]) -> Vec<String> {
    let mut texts = vec![OTHER.to_owned()];
    let (mut low, mut high) = (None, None);
    for rule in rules {
        match &rule.rule {
            Rule::OneOf { values, .. } => {
                texts.extend(values.iter().filter_map(|value| match value {
                    Value::Text(text) => Some(text.clone()),
                    Value::Range(_) => None,
                }))
            }
            Rule::Greater(bound) => low = Some(low.map_or(*bound, |low: f64| low.max(*bound))),
            Rule::Less(bound) => high = Some(high.map_or(*bound, |high: f64| high.min(*bound))),
            Rule::Exists { .. } => {}
        }
    }
    // Generate more numbers than the other rules can exclude.
    let count = texts.len() + 1;
    let numbers = (1..=count).filter_map(|nth| {
        let nth = nth as f64;
        match (low, high) {
            (None, None) => None,
            (Some(low), Some(high)) => Some(low + (high - low) * nth / (count as f64 + 1.0)),
            (Some(low), None) => Some(low + (low.abs() + 1.0) * nth),
            (None, Some(high)) => Some(high - (high.abs() + 1.0) * nth),
        }
    });
    texts.extend(numbers.map(|number| number.to_string()));
    texts
}

/// Returns the first address of each range that the rules delimit.
fn addresses(rules: &[&Constraint]) -> Vec<String> {
    let mut firsts = vec![IpAddr::from(Ipv4Addr::UNSPECIFIED), IpAddr::from(Ipv6Addr::UNSPECIFIED)];
    for rule in rules {
        let Rule::OneOf { values, wanted } = &rule.rule else { continue };
        for value in values {
            let Value::Range(range) = value else { continue };
            match wanted {
                true => firsts.push(range.network()),
                false => firsts.extend(after(range.broadcast())),
            }
        }
    }
    firsts.iter().map(ToString::to_string).collect()
}

fn after(last: IpAddr) -> Option<IpAddr> {
    Some(match last {
        IpAddr::V4(last) => Ipv4Addr::from(u32::from(last).checked_add(1)?).into(),
        IpAddr::V6(last) => Ipv6Addr::from(u128::from(last).checked_add(1)?).into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(constraints: &[&str]) -> Option<String> {
        contradiction(&constraints.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn detects_contradictory_pairs() {
        for constraints in [
            &["node.labels.x exists", "node.labels.x not exists"][..],
            &["node.labels.x==a", "node.labels.x !exists"],
            &["node.labels.x in (a, b)", "node.labels.x not exists"],
            &["node.labels.x>8", "node.labels.x not exists"],
            &["node.labels.x>8", "node.labels.x<3"],
            &["node.labels.x>8", "node.labels.x<8"],
            &["node.labels.x>8", "node.labels.x==8"],
            &["node.labels.x<8", "node.labels.x==many"],
            &["node.labels.x in (a, b)", "node.labels.x==c"],
            &["node.labels.x in (a, b)", "node.labels.x in (c, d)"],
            &["node.labels.x==a", "node.labels.x not in (a)"],
            &["node.labels.x in (a, b)", "node.labels.x not in (b, a)"],
            &["engine.labels.x==a", "engine.labels.x!=a"],
            &["node.role==manager", "node.role==worker"],
            &["node.role!=manager", "node.role!=worker"],
            &["node.hostname==a", "node.hostname==b"],
            &["node.ip==10.0.0.1", "node.ip==10.0.0.2"],
            &["node.ip==10.0.0.0/24", "node.ip==10.0.1.0/24"],
            &["node.ip==10.0.0.0/24", "node.ip!=10.0.0.0/16"],
            &["node.ip in (10.0.0.0/24, fd00::/64)", "node.ip==fd01::1"],
        ] {
            let message =
                format!("no node can satisfy both {} and {}", constraints[0], constraints[1]);
            assert_eq!(check(constraints), Some(message));
        }
    }

    #[test]
    fn detects_single_and_three_way_contradictions() {
        for (constraints, message) in [
            (
                &["node.labels.x in ()"][..],
                "no node can satisfy node.labels.x in (): the list is empty",
            ),
            (
                &["node.id not exists"][..],
                "no node can satisfy node.id not exists: every node has this attribute",
            ),
            (&["node.role > 1"][..], "no node can satisfy node.role > 1"),
            (&["node.ip < 1"][..], "no node can satisfy node.ip < 1"),
            (
                &["node.ip!=0.0.0.0/0", "node.ip!=::/0"][..],
                "no node can satisfy both node.ip!=0.0.0.0/0 and node.ip!=::/0",
            ),
            (
                &["node.labels.x in (a, b)", "node.labels.x!=a", "node.labels.x!=b"][..],
                "no node can satisfy all of node.labels.x in (a, b), node.labels.x!=a, \
                 node.labels.x!=b",
            ),
            (
                &["node.role==boss"][..],
                "constraint \"node.role==boss\": \"boss\" is not a role: manager or worker",
            ),
            (
                &["node.role in (manager, boss)"][..],
                "constraint \"node.role in (manager, boss)\": \"boss\" is not a role: manager or worker",
            ),
        ] {
            assert_eq!(check(constraints).as_deref(), Some(message));
        }
    }

    #[test]
    fn accepts_satisfiable_constraints() {
        for constraints in [
            &["node.role!=manager"][..],
            &["node.labels.x not exists", "node.labels.x!=a", "node.labels.x not in (b)"],
            &["node.labels.x==a", "node.labels.y==b", "engine.labels.x==c"],
            &["node.labels.x>3", "node.labels.x<3.5", "node.labels.x!=3.25"],
            &["node.labels.x>8", "node.labels.x!=9", "node.labels.x!=10"],
            &["node.labels.x<-8", "node.labels.x exists"],
            &["node.labels.x in (1, 9)", "node.labels.x>8"],
            &["node.labels.x=="],
            &["node.labels.x not in ()"],
            &["node.hostname!=a", "node.hostname not in (b, c)", "node.id exists"],
            &["node.platform.arch==x86_64", "node.platform.arch==amd64"],
            &["node.ip==10.0.0.0/16", "node.ip==10.0.1.0/24", "node.ip!=10.0.1.0/25"],
            &["node.ip!=0.0.0.0/0"],
            &["nonsense"],
        ] {
            assert_eq!(check(constraints), None, "{constraints:?}");
        }
    }
}

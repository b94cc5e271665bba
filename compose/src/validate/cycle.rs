//! Detects `depends_on` cycles, which would block startup forever.

use std::collections::{BTreeMap, BTreeSet};

use super::Checker;
use crate::diagnostic::Log;
use crate::syntax_tree::Node;

/// Dependency graph: maps each service to the services it depends on.
pub(crate) type Edges<'a> = BTreeMap<&'a str, Vec<&'a str>>;

/// Reports each dependency cycle at its alphabetically first service.
pub(super) fn check(checker: &Checker<'_>, log: &mut Log) {
    let services = checker.section("services").into_iter().flatten();
    let edges: Edges<'_> = services
        .map(|(key, service)| {
            let others = service.get("depends_on").and_then(Node::as_map).into_iter().flatten();
            (key.name.as_str(), others.map(|(other, _)| other.name.as_str()).collect())
        })
        .collect();
    for cycle in cycles(&edges) {
        let (path, first) = (cycle.join(" -> "), cycle.first().copied().unwrap_or_default());
        let place = checker.section("services").and_then(|all| all.get_key_value(first));
        let place = place.map(|(key, _)| key.location).unwrap_or_default();
        log.error(place, format!("dependency cycle detected: {path} -> {first}"));
    }
}

/// Returns one cycle per back edge of a depth-first search. Each service is visited once.
pub(crate) fn cycles<'a>(edges: &Edges<'a>) -> Vec<Vec<&'a str>> {
    let next = |name: &str| edges.get(name).map(Vec::as_slice).unwrap_or_default().iter();
    let mut seen = BTreeSet::new();
    let mut found = Vec::new();
    for &start in edges.keys() {
        if !seen.insert(start) {
            continue;
        }
        let mut path = vec![(start, next(start))];
        let mut on_path = BTreeSet::from([start]);
        while let Some((name, rest)) = path.last_mut() {
            match rest.next() {
                Some(&other) if on_path.contains(other) => {
                    let cycle =
                        path.iter().map(|(name, _)| *name).skip_while(|name| *name != other);
                    let mut cycle: Vec<&str> = cycle.collect();
                    let first = cycle.iter().min().copied();
                    let first = cycle.iter().position(|name| Some(*name) == first);
                    cycle.rotate_left(first.unwrap_or(0));
                    found.push(cycle);
                }
                Some(&other) => {
                    if seen.insert(other) {
                        on_path.insert(other);
                        path.push((other, next(other)));
                    }
                }
                None => {
                    on_path.remove(*name);
                    path.pop();
                }
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::{Edges, cycles};

    #[test]
    fn finds_cycles_past_dead_ends() {
        let edges = Edges::from([
            ("b", vec!["d"]),
            ("c", vec!["b", "d", "e"]),
            ("e", vec!["a"]),
            ("a", vec!["b", "c"]),
            ("f", vec!["f", "a"]),
        ]);
        assert_eq!(cycles(&edges), [vec!["a", "c", "e"], vec!["f"]]);
    }

    #[test]
    fn visits_shared_dependencies_once() {
        let names: Vec<[String; 2]> =
            (0..60).map(|layer| [format!("a{layer}"), format!("b{layer}")]).collect();
        let mut edges = Edges::new();
        for layers in names.windows(2) {
            for name in &layers[0] {
                edges.insert(name, layers[1].iter().map(String::as_str).collect());
            }
        }
        assert!(cycles(&edges).is_empty());
    }
}

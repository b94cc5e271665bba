//! Merges later files over earlier ones (Compose Specification, "Merge"). Depending on the
//! attribute's kind, scalars are replaced, mappings are merged and lists are concatenated.

use std::collections::{BTreeMap, BTreeSet};

use crate::spec::{Kind, MergeKey};
use crate::syntax_tree::{Map, Node, Origin, Tag, Value};

/// Merges `over` into `base`. Nodes tagged `!reset` are kept for further merges until
/// [`strip_resets`] removes them.
pub(crate) fn merge(kind: &'static Kind, base: Node, over: Node) -> Node {
    // `!reset` and `!override` discard the base, and a base that was reset has nothing to merge.
    if over.tag != Tag::Merged || base.tag == Tag::Reset {
        return over;
    }
    match kind {
        Kind::Short(_, long) | Kind::Named(_, long) => return merge(long, base, over),
        // Null is meaningful here: it selects the image's command or inherits a variable.
        Kind::Command | Kind::Variable => return over,
        Kind::Either(_, long) => {
            let are_maps = base.as_map().is_some() && over.as_map().is_some();
            return if are_maps { merge(long, base, over) } else { over };
        }
        _ if over.value == Value::Null => return base,
        _ => {}
    }

    let origin = if over.origin == Origin::Any { base.origin } else { over.origin };
    let value = match (kind, base.value, over.value) {
        (Kind::TaggedRecord(name, _), Value::Map(base), Value::Map(over))
            if differ(base.get(*name), over.get(*name)) =>
        {
            Value::Map(over)
        }
        (kind, Value::Map(base), Value::Map(over)) => Value::Map(merge_maps(kind, base, over)),
        (kind, Value::List(base), Value::List(over)) => Value::List(merge_lists(kind, base, over)),
        (_, _, over) => over,
    };
    Node { location: over.location, tag: base.tag, origin, value }
}

fn differ(base: Option<&Node>, over: Option<&Node>) -> bool {
    base.zip(over).is_some_and(|(base, over)| base.value != over.value)
}

fn merge_maps(kind: &'static Kind, mut base: Map, over: Map) -> Map {
    for (key, node) in over {
        let merged = match base.get_mut(&key) {
            Some(earlier) => {
                // Leave a placeholder, so that the key keeps its position.
                let earlier = std::mem::replace(earlier, Node::new(node.location, Value::Null));
                merge(kind.child(&key.name).unwrap_or(&Kind::Any), earlier, node)
            }
            None => node,
        };
        base.insert(key, merged);
    }
    base
}

fn merge_lists(kind: &'static Kind, mut base: Vec<Node>, over: Vec<Node>) -> Vec<Node> {
    match kind {
        Kind::List(item, MergeKey::Merged(name)) => merge_keyed_items(item, name, base, over),
        Kind::List(_, merge_key) if !matches!(merge_key, MergeKey::Whole) => {
            base.extend(over);
            dedup_by_key(*merge_key, base)
        }
        _ => {
            let mut seen: BTreeSet<String> = base.iter().map(Node::canonical_string).collect();
            base.extend(over.into_iter().filter(|node| seen.insert(node.canonical_string())));
            base
        }
    }
}

/// Keeps only the items of `over`, merging each with the `base` item that has the same value for
/// `name` (compose-go, `mergeIPAMConfig`).
fn merge_keyed_items(
    item: &'static Kind,
    name: &str,
    base: Vec<Node>,
    over: Vec<Node>,
) -> Vec<Node> {
    if over.is_empty() {
        return base;
    }
    let key = |node: &Node| node.text_of(name).map(str::to_owned);
    let mut base: BTreeMap<_, _> = base.into_iter().map(|node| (key(&node), node)).collect();
    let merged = over.into_iter().map(|node| match base.remove(&key(&node)) {
        Some(earlier) => merge(item, earlier, node),
        None => node,
    });
    merged.collect()
}

/// Deduplicates items by merge key. A later item replaces the earlier one in its position.
pub(crate) fn dedup_by_key(merge_key: MergeKey, items: Vec<Node>) -> Vec<Node> {
    let key = |node: &Node| match merge_key {
        // Conflicts among these items, such as duplicate subnets, are reported when they are
        // converted.
        MergeKey::Whole | MergeKey::Merged(_) => None,
        MergeKey::Name => {
            node.as_text().map(|text| text.split('=').next().unwrap_or(text).to_owned())
        }
        MergeKey::Field(name) => node.text_of(name).map(str::to_owned),
        MergeKey::Text => node.as_text().map(str::to_owned),
        MergeKey::By(key) => Some(key(node)),
    };

    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    let mut kept: Vec<Node> = Vec::with_capacity(items.len());
    for node in items {
        let Some(key) = key(&node) else {
            kept.push(node);
            continue;
        };
        let index = *seen.entry(key).or_insert(kept.len());
        match kept.get_mut(index) {
            None => kept.push(node),
            Some(earlier) => *earlier = node,
        }
    }
    kept
}

/// Removes nodes tagged `!reset` and clears all tags. Call it after the last merge.
pub(crate) fn strip_resets(node: &mut Node) {
    node.tag = Tag::Merged;
    match &mut node.value {
        Value::Map(entries) => {
            entries.retain(|_, node| node.tag != Tag::Reset);
            entries.values_mut().for_each(strip_resets);
        }
        Value::List(items) => {
            items.retain(|node| node.tag != Tag::Reset);
            items.iter_mut().for_each(strip_resets);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::ErrorKind;

    use serde_json::{Value, json};

    use crate::{LoadOptions, SourceFile, load};

    /// Merges file `over` into file `base` and returns the project as JSON.
    fn merged(base: String, over: String) -> Value {
        let options = LoadOptions {
            project_name: None,
            default_name: "shop",
            working_dir: "/srv",
            environment: &BTreeMap::new(),
            profiles: &[],
        };
        let files = vec![SourceFile::new("one.yml", base), SourceFile::new("two.yml", over)];
        let read = load(files, &options, &|_| Err(ErrorKind::NotFound.into()));
        let read = read.unwrap_or_else(|errors| panic!("{errors}"));
        serde_json::to_value(&read.project).unwrap()
    }

    #[test]
    fn attributes_merge_like_docker_compose() {
        let (a, b) = (json!({"command": ["a"]}), json!({"command": ["b"]}));
        let gpu = "generic_resources: [{discrete_resource_spec: {kind: gpu, value: 1}}]";
        let generic = format!("deploy: {{resources: {{reservations: {{{gpu}}}}}}}");
        for (path, base, over, expected) in [
            ("post_start", "post_start: [{command: a}]", "post_start: [{command: a}]", json!([a])),
            (
                "pre_stop",
                "pre_stop: [{command: a}, {command: a}]",
                "pre_stop: [{command: b}, {command: a}, {command: b}]",
                json!([a, a, b]),
            ),
            (
                "security_opt",
                "security_opt: [a, b]",
                "security_opt: [b, c]",
                json!(["a", "b", "c"]),
            ),
            ("group_add", "group_add: [a]", "group_add: [a]", json!(["a"])),
            (
                "gpus",
                "gpus: [{count: 1, driver: x}]",
                "gpus: [{driver: x, count: 1}]",
                json!([{"count": 1, "driver": "x"}]),
            ),
            (
                "deploy/placement/constraints",
                "deploy: {placement: {constraints: [a==b]}}",
                "deploy: {placement: {constraints: [a==b, c==d]}}",
                json!(["a==b", "c==d"]),
            ),
            (
                "deploy/resources/reservations/generic_resources",
                generic.as_str(),
                generic.as_str(),
                json!([{"discrete_resource_spec": {"kind": "gpu", "value": 1}}]),
            ),
            (
                "ulimits/nofile",
                "ulimits: {nofile: {soft: 1024, hard: 65536}}",
                "ulimits: {nofile: {soft: 32768}}",
                json!({"soft": 32768, "hard": 65536}),
            ),
            (
                "ulimits/nofile",
                "ulimits: {nofile: {soft: 1024, hard: 65536}}",
                "ulimits: {nofile: 5}",
                json!(5),
            ),
        ] {
            let project = merged(
                format!("services: {{web: {{image: a, {base}}}}}"),
                format!("services: {{web: {{{over}}}}}"),
            );
            let found = project.pointer(&format!("/services/web/{path}"));
            assert_eq!(found, Some(&expected), "{base}, {over}");
        }
    }

    #[test]
    fn last_nonempty_ipam_config_wins() {
        let file = |ranges: &str| {
            format!(
                "services: {{a: {{image: a}}}}\nnetworks: {{default: {{ipam: {{config: [{ranges}]}}}}}}"
            )
        };
        let base = "{subnet: 10.1.0.0/24, gateway: 10.1.0.9}, {subnet: 'fd00::/64'}";
        for (over, expected) in [
            ("{subnet: 10.2.0.0/24}", json!([{"subnet": "10.2.0.0/24"}])),
            (
                "{subnet: 10.1.0.0/24, ip_range: 10.1.0.0/28}",
                json!([{"subnet": "10.1.0.0/24", "gateway": "10.1.0.9", "ip_range": "10.1.0.0/28"}]),
            ),
            (
                "",
                json!([{"subnet": "10.1.0.0/24", "gateway": "10.1.0.9"}, {"subnet": "fd00::/64"}]),
            ),
        ] {
            let project = merged(file(base), file(over));
            assert_eq!(project["networks"]["default"]["ipam"]["config"], expected, "{over}");
        }
    }
}

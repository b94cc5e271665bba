//! Merges the resources of included projects.
//!
//! A file that is included several times contributes its resources once. If different resources
//! share a name, the first overrides the second, as in Docker Compose (compose-go,
//! `importResource`). The including file overrides both.

use indexmap::map::Entry;

use super::Loader;
use crate::merge::merge;
use crate::spec::{Kind, TOP_LEVEL};
use crate::syntax_tree::{Map, Node, Value};

impl Loader<'_> {
    /// Merges the resources of an included project into `all`.
    pub(super) fn import(&mut self, all: &mut Map, project: Node) {
        let Value::Map(kinds) = project.value else { return };
        for (kind, node) in kinds.into_iter().filter(|(_, node)| node.value != Value::Null) {
            match all.entry(kind) {
                Entry::Vacant(entry) => drop(entry.insert(node)),
                Entry::Occupied(mut entry) => {
                    let kind = entry.key().name.clone();
                    if let (Some(existing), Value::Map(others)) =
                        (entry.get_mut().as_map_mut(), node.value)
                    {
                        self.merge_section(&kind, existing, others);
                    }
                }
            }
        }
    }

    fn merge_section(&mut self, kind: &str, all: &mut Map, others: Map) {
        let below = TOP_LEVEL.child(kind).unwrap_or(&Kind::Any);
        for (key, node) in others {
            let Some((first_key, existing)) = all.get_key_value(&key) else {
                all.insert(key, node);
                continue;
            };

            if self.has_conflicting_variable(existing, &node) {
                let file = &self.log.source(first_key.location.file).path;
                let rule = format!("already defined in {file} with a different value");
                let want =
                    "rename one of them, or include both files as one project: path: [FILE, FILE]";
                self.log.error(key.location, format!("{kind}.{}: {rule}; {want}", key.name));
                continue;
            }
            if existing.value_eq(&node) {
                continue;
            }

            // Each additional file traverses the merged resource again, so charge for it again.
            if self.log.charge(key.location, existing.weight()).is_none() {
                return;
            }
            if let Some(existing) = all.get_mut(&key) {
                // The first definition overrides the later one.
                let first = std::mem::replace(existing, Node::new(key.location, Value::Null));
                *existing = merge(below.child(&key.name).unwrap_or(&Kind::Any), node, first);
            }
        }
    }

    /// Returns whether two secrets or configs read the same environment variable but get different
    /// values. Each included project can have its own environment.
    fn has_conflicting_variable(&self, left: &Node, right: &Node) -> bool {
        let value = |node: &Node| {
            let name = node.text_of("environment")?;
            Some((name.to_owned(), self.environments.for_node(node).peek(name).cloned()))
        };
        match (value(left), value(right)) {
            (Some((name, value)), Some((other_name, other_value))) => {
                name == other_name && value != other_value
            }
            _ => false,
        }
    }
}

/// Merges `document` over the resources it includes, deduplicating identical definitions.
pub(super) fn merge_over_included(mut included: Map, document: Node) -> Node {
    for (kind, all) in &mut included {
        let (Some(defined), Some(all)) =
            (document.get(&kind.name).and_then(Node::as_map), all.as_map_mut())
        else {
            continue;
        };
        all.retain(|key, node| {
            defined.get(key).is_none_or(|definition| !definition.value_eq(node))
        });
    }
    merge(&TOP_LEVEL, Node::new(document.location, Value::Map(included)), document)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::ErrorKind;

    use serde_json::json;

    use crate::{LoadOptions, LoadedProject, SourceFile, load};

    fn read(files: &[(&str, &str)]) -> Result<LoadedProject, String> {
        let options = LoadOptions {
            project_name: None,
            default_name: "shop",
            working_dir: "/srv",
            environment: &BTreeMap::new(),
            profiles: &[],
        };
        let read = |path: &str| {
            let found = files.iter().find(|(name, _)| path == format!("/srv/{name}"));
            found.map(|(_, text)| (*text).to_owned()).ok_or(ErrorKind::NotFound.into())
        };
        let file = SourceFile::new("compose.yml", files[0].1);
        load(vec![file], &options, &read).map_err(|errors| errors.to_string())
    }

    const COMMON: (&str, &str) = (
        "common.yml",
        "services:\n  db:\n    image: db\n    post_start: [{command: [migrate]}]\n    \
         deploy: {placement: {constraints: [node.role==worker]}}\nnetworks: {back: }\n",
    );

    #[test]
    fn repeated_include_is_deduplicated() {
        let once = read(&[("compose.yml", "include: [common.yml]"), COMMON]).unwrap();
        for text in [
            "include: [x/a.yml, y/b.yml]",
            "include: [common.yml, x/a.yml, common.yml]",
            "include: [x/a.yml]\nnetworks: {back: }",
        ] {
            let twice = read(&[
                ("compose.yml", text),
                ("x/a.yml", "include: [../common.yml]"),
                ("x/.env", "A=a"),
                ("y/b.yml", "include: [../common.yml]"),
                ("y/.env", "A=b"),
                COMMON,
            ]);
            assert_eq!(twice.unwrap().project.to_yaml(), once.project.to_yaml(), "{text}");
        }
    }

    #[test]
    fn first_include_wins_on_name_conflict() {
        let files = |a, b| {
            let main = ("compose.yml", "include: [a/a.yml, b/b.yml]");
            read(&[main, ("a/a.yml", a), ("b/b.yml", b), ("a/.env", "T=1"), ("b/.env", "T=2")])
        };
        let merged = files(
            "services: {db: {image: a, command: a, cap_add: [X, A], volumes: ['./v:/v']}}\n\
             networks: {default: {ipam: {config: [{subnet: 10.1.0.0/24}]}}}",
            "services: {db: {image: b, cap_add: [X, B], user: b, volumes: ['./v:/v', './w:/w']}}\n\
             networks: {default: {internal: true, ipam: {config: [{subnet: 10.2.0.0/24}]}}}",
        );
        let merged = serde_json::to_value(&merged.unwrap().project).unwrap();
        let db = &merged["services"]["db"];
        assert_eq!(db["image"], "a");
        assert_eq!((&db["command"], &db["user"]), (&json!(["a"]), &json!("b")));
        assert_eq!(db["cap_add"], json!(["X", "B", "A"]));
        assert_eq!(db["volumes"][0]["source"], "/srv/a/v");
        assert_eq!(db["volumes"][1]["source"], "/srv/b/w");
        let network = &merged["networks"]["default"];
        assert_eq!(network["ipam"]["config"], json!([{"subnet": "10.1.0.0/24"}]));
        assert_eq!(network["internal"], true);
        let web = |secret| format!("services: {{web: {{image: a}}}}\nsecrets: {{t: {{{secret}}}}}");
        let own = web("environment: T");
        let error = files(&own, &own).unwrap_err();
        let expected =
            "/srv/b/b.yml:2:11: secrets.t: already defined in /srv/a/a.yml with a different value";
        assert!(error.starts_with(expected), "each has its own T: {error}");
        let file = web("file: /key");
        assert!(files(&file, &file).is_ok());
    }

    #[test]
    fn rejects_remote_files() {
        for (text, at) in [
            (
                "include: ['https://example.com/app.git#main']",
                "include: https://example.com/app.git#main",
            ),
            (
                "services: {a: {extends: {file: 'oci://example.com/app', service: a}}}",
                "services.a.extends: oci://example.com/app",
            ),
        ] {
            let error = read(&[("compose.yml", text)]).unwrap_err();
            let expected = format!("{at} is a remote file, which is not supported");
            assert!(error.contains(&expected), "{error}");
        }
    }

    #[test]
    fn including_file_overrides_included() {
        let main = "include: [common.yml]\nservices: {db: {image: own}}";
        let read = read(&[("compose.yml", main), COMMON]).unwrap();
        let printed = read.project.to_yaml();
        assert!(printed.contains("image: own") && printed.contains("- migrate"), "{printed}");
    }
}

//! Checks that `docs/compose.md` lists every attribute in the compose-spec schema with its support
//! status, by loading a sample of each attribute.
//!
//! `SHOAL_BLESS=1` regenerates the tables and preserves the handwritten descriptions.

// Unlike the crate itself, this test reads files.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, clippy::disallowed_types)]

#[path = "corpus/archive.rs"]
mod archive;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::{env, fs};

use serde_json::{Map, Value, json};
use shoal_compose::{LoadOptions, SourceFile, load, load_stack};

use archive::{ROOT, files};

const BEGIN: &str = "<!-- from here on written by compose/tests/schema.rs -->\n";

/// Returns sample values for attributes that reject a generic value, and the required keys of
/// mappings.
fn samples() -> BTreeMap<&'static str, Value> {
    let hook = json!({"command": ["true"]});
    let device = json!({"capabilities": ["gpu"]});
    BTreeMap::from([
        ("services.*", json!({"image": "image"})),
        ("services.*.build.additional_contexts", json!({"it": "/srv"})),
        ("services.*.build.extra_hosts", json!(["host=192.0.2.1"])),
        ("services.*.build.isolation", json!("default")),
        ("services.*.build.network", json!("host")),
        ("services.*.build.platforms", json!(["linux"])),
        ("services.*.build.ssh", json!(["default"])),
        ("services.*.build.dockerfile_inline", json!("FROM scratch")),
        ("services.*.container_name", json!("name")),
        ("services.*.working_dir", json!("/app")),
        ("services.*.depends_on", json!(["other"])),
        ("services.*.depends_on.*", json!({"condition": "service_started"})),
        ("services.*.deploy.endpoint_mode", json!("vip")),
        ("services.*.deploy.mode", json!("replicated")),
        ("services.*.deploy.placement.constraints", json!(["node.role==worker"])),
        ("services.*.deploy.placement.preferences.spread", json!("node.labels.zone")),
        ("services.*.deploy.resources.reservations.devices", device.clone()),
        (
            "services.*.deploy.resources.reservations.generic_resources.discrete_resource_spec",
            json!({"kind": "gpu", "value": 1}),
        ),
        ("services.*.deploy.restart_policy.condition", json!("any")),
        ("services.*.deploy.rollback_config.failure_action", json!("pause")),
        ("services.*.deploy.update_config.failure_action", json!("pause")),
        ("services.*.develop.watch", json!({"action": "rebuild", "path": "/srv"})),
        ("services.*.develop.watch.exec", hook.clone()),
        ("services.*.devices", json!({"source": "/dev/null"})),
        ("services.*.devices.source", json!("/dev/null")),
        ("services.*.devices.permissions", json!("r")),
        ("services.*.blkio_config.weight", json!(100)),
        ("services.*.blkio_config.device_read_bps", json!({"path": "/dev/sda", "rate": 1})),
        ("services.*.blkio_config.device_read_iops", json!({"path": "/dev/sda", "rate": 1})),
        ("services.*.blkio_config.device_write_bps", json!({"path": "/dev/sda", "rate": 1})),
        ("services.*.blkio_config.device_write_iops", json!({"path": "/dev/sda", "rate": 1})),
        ("services.*.blkio_config.device_read_bps.path", json!("/dev/sda")),
        ("services.*.blkio_config.device_read_iops.path", json!("/dev/sda")),
        ("services.*.blkio_config.device_write_bps.path", json!("/dev/sda")),
        ("services.*.blkio_config.device_write_iops.path", json!("/dev/sda")),
        ("services.*.blkio_config.weight_device", json!({"path": "/dev/sda", "weight": 100})),
        ("services.*.blkio_config.weight_device.path", json!("/dev/sda")),
        ("services.*.blkio_config.weight_device.weight", json!(100)),
        ("services.*.gpus.driver", json!("nvidia")),
        ("services.*.ipc", json!("host")),
        ("services.*.pid", json!("host")),
        ("services.*.uts", json!("host")),
        ("services.*.userns_mode", json!("host")),
        ("services.*.isolation", json!("default")),
        ("services.*.logging.driver", json!("local")),
        ("services.*.logging.options", json!({"max-size": "1m"})),
        ("services.*.mac_address", json!("02:42:0a:01:02:03")),
        ("services.*.memswap_limit", json!(-1)),
        ("services.*.networks.*.mac_address", json!("02:42:0a:01:02:03")),
        ("services.*.networks.*.link_local_ips", json!(["169.254.7.7"])),
        ("services.*.networks.*.driver_opts", json!({"com.docker.network.endpoint.ifname": "in"})),
        ("services.*.runtime", json!("runc")),
        ("services.*.deploy.resources.reservations.devices.driver", json!("nvidia")),
        ("services.*.dns", json!(["192.0.2.1"])),
        ("services.*.env_file", json!({"path": "/srv/file"})),
        ("services.*.env_file.format", json!("raw")),
        ("services.*.expose", json!(["80"])),
        ("services.*.extends", json!({"service": "other"})),
        ("services.*.extends.file", json!("/srv/base")),
        ("services.*.external_links", json!(["elsewhere:it"])),
        ("services.*.extra_hosts", json!(["host=192.0.2.1"])),
        ("services.*.gpus", device),
        ("services.*.healthcheck.test", json!(["CMD", "true"])),
        ("services.*.label_file", json!(["/srv/file"])),
        ("services.*.links", json!(["other"])),
        ("services.*.network_mode", json!("host")),
        ("services.*.networks.*.ipv4_address", json!("192.0.2.1")),
        ("services.*.networks.*.ipv6_address", json!("2001:db8::1")),
        ("services.*.platform", json!("linux")),
        ("services.*.ports", json!({"target": 80})),
        ("services.*.ports.host_ip", json!("192.0.2.1")),
        ("services.*.ports.mode", json!("host")),
        ("services.*.ports.protocol", json!("udp")),
        ("services.*.post_start", hook.clone()),
        ("services.*.pre_stop", hook),
        ("services.*.provider", json!({"type": "it"})),
        ("services.*.pull_policy", json!("always")),
        ("services.*.pull_refresh_after", json!("24h")),
        ("services.*.restart", json!("always")),
        ("services.*.secrets", json!({"source": "it"})),
        ("services.*.secrets.mode", json!("0400")),
        ("services.*.configs", json!({"source": "it"})),
        ("services.*.configs.mode", json!("0400")),
        ("services.*.build.ulimits.*", json!({"soft": 1, "hard": 1})),
        ("services.*.build.secrets.source", json!("it")),
        ("services.*.configs.source", json!("it")),
        ("services.*.secrets.source", json!("it")),
        ("services.*.extends.service", json!("other")),
        ("services.*.volumes.type", json!("volume")),
        ("services.*.build.secrets", json!({"source": "it"})),
        ("services.*.build.secrets.mode", json!("0400")),
        ("services.*.security_opt", json!(["no-new-privileges"])),
        ("services.*.tmpfs", json!(["/run"])),
        ("services.*.ulimits.*", json!({"soft": 1, "hard": 1})),
        ("services.*.volumes", json!({"type": "volume", "target": "/it"})),
        ("services.*.volumes.source", json!("it")),
        ("services.*.volumes.target", json!("/it")),
        ("services.*.volumes.tmpfs", json!({})),
        ("services.*.volumes_from", json!(["other"])),
        ("networks.*.driver", json!("overlay")),
        ("networks.*.driver_opts", json!({"com.docker.network.driver.mtu": "1400"})),
        ("networks.*.external", json!(true)),
        ("networks.*.ipam.config", json!({"subnet": "10.9.0.0/16"})),
        ("networks.*.ipam.config.subnet", json!("10.9.0.0/16")),
        ("networks.*.ipam.config.gateway", json!("10.9.0.1")),
        ("networks.*.ipam.config.ip_range", json!("10.9.1.0/24")),
        ("networks.*.ipam.config.aux_addresses", json!({"it": "10.9.0.9"})),
        ("networks.*.ipam.driver", json!("default")),
        ("volumes.*.driver", json!("local")),
        ("volumes.*.driver_opts", json!({"type": "tmpfs", "device": "tmpfs"})),
        ("volumes.*.external", json!(true)),
        ("secrets.*", json!({"file": "/srv/file"})),
        ("secrets.*.external", json!(true)),
        ("secrets.*.environment", json!("HOME")),
        ("secrets.*.template_driver", json!("golang")),
        ("configs.*", json!({"file": "/srv/file"})),
        ("configs.*.external", json!(true)),
        ("configs.*.environment", json!("HOME")),
        ("configs.*.template_driver", json!("golang")),
        ("models.*", json!({"model": "it"})),
    ])
}

/// Returns unsupported values of otherwise supported attributes, as (path, label in the docs,
/// value).
fn refused_values() -> [(&'static str, &'static str, Value); 6] {
    [
        ("networks.*.driver", "macvlan", json!("macvlan")),
        ("networks.*.driver_opts", "encrypted", json!({"encrypted": "true"})),
        ("networks.*.enable_ipv4", "false", json!(false)),
        ("services.*.logging.driver", "syslog", json!("syslog")),
        ("services.*.runtime", "runsc", json!("runsc")),
        ("volumes.*.driver", "rexray", json!("rexray")),
    ]
}

const DURATIONS: [&str; 7] = [
    "delay",
    "window",
    "monitor",
    "interval",
    "_grace_period",
    "start_period",
    "healthcheck.timeout",
];

/// Returns the base file to which the attribute under test is added.
fn base_file() -> Value {
    json!({
        "services": {"other": {"image": "image"}, "it": {"image": "image"}},
        "secrets": {"it": {"file": "/srv/file"}},
        "configs": {"it": {"file": "/srv/file"}},
        "volumes": {"it": null},
        "networks": {"it": {"enable_ipv6": true}},
    })
}

struct Schema(Value);

impl Schema {
    /// Returns all forms of a schema node, resolving `$ref` and expanding `oneOf`, `anyOf` and
    /// array items.
    fn forms<'a>(&'a self, node: &'a Value) -> Vec<&'a Value> {
        if let Some(name) = node["$ref"].as_str() {
            let name = name.rsplit('/').next().unwrap_or_default();
            return self.forms(&self.0["definitions"][name]);
        }
        let others = ["oneOf", "anyOf"].into_iter().filter_map(|key| node[key].as_array());
        let others = others.flatten().flat_map(|form| self.forms(form));
        let items = node.get("items").into_iter().flat_map(|items| self.forms(items));
        std::iter::once(node).chain(others).chain(items).collect()
    }

    /// Returns the child attributes of `node`, with `*` for user-defined names.
    fn children<'a>(&'a self, node: &'a Value) -> Vec<(String, &'a Value)> {
        let mut children = Vec::new();
        for form in self.forms(node) {
            for (name, node) in form["properties"].as_object().into_iter().flatten() {
                children.push((name.clone(), node));
            }
            for (name, node) in form["patternProperties"].as_object().into_iter().flatten() {
                if name != "^x-" && !self.children(node).is_empty() {
                    children.push(("*".to_owned(), node));
                }
            }
        }
        children.sort_by(|one, other| one.0.cmp(&other.0));
        children.dedup_by(|one, other| one.0 == other.0);
        children
    }

    /// Returns the paths of all leaf attributes under `node`.
    fn leaves(&self, node: &Value, at: &str) -> Vec<String> {
        let children = self.children(node);
        // The mapping form of `external` is legacy syntax.
        if children.is_empty() || at.ends_with(".external") {
            return vec![at.to_owned()];
        }
        let leaves =
            children.iter().flat_map(|(name, node)| self.leaves(node, &format!("{at}.{name}")));
        leaves.collect()
    }

    fn sample(&self, node: &Value, at: &str, samples: &BTreeMap<&str, Value>) -> Value {
        if let Some(sample) = samples.get(at) {
            return sample.clone();
        }
        let forms = self.forms(node);
        let choice = forms.iter().find_map(|form| form["enum"].get(0).cloned());
        let is = |kind: &str| {
            let named = |value: &Value| value == kind;
            forms.iter().any(|form| {
                named(&form["type"])
                    || form["type"].as_array().is_some_and(|it| it.iter().any(named))
            })
        };
        match choice {
            Some(choice) if is("array") => json!([choice]),
            Some(choice) => choice,
            None if DURATIONS.iter().any(|name| at.ends_with(name)) => json!("1s"),
            None if is("array") => json!(["it"]),
            None if is("object") => json!({"it": "1"}),
            None if is("boolean") => json!(true),
            None if is("integer") || is("number") => json!(1),
            None => json!("1"),
        }
    }

    /// Inserts a sample value into the file at path `segments` under `node`.
    fn insert_sample(
        &self,
        into: &mut Value,
        node: &Value,
        at: &str,
        segments: &[&str],
        samples: &BTreeMap<&str, Value>,
    ) {
        let Some((name, segments)) = segments.split_first() else {
            *into = self.sample(node, at, samples);
            return;
        };
        let children = self.children(node);
        let (_, child) = children.iter().find(|(own, _)| own == name).unwrap();
        let is_list = |form: &&Value| form["type"] == "array" && !self.children(form).is_empty();
        let list = self.forms(node).into_iter().any(|form| is_list(&form));
        let mut own = match samples.get(at) {
            Some(Value::Object(own)) => own.clone(),
            _ => Map::new(),
        };
        if let Value::Object(there) = &*into {
            own.extend(there.clone());
        }
        let key = match *name {
            "*" if at.ends_with("depends_on") => "other",
            "*" => "it",
            name => name,
        };
        if ["environment", "content", "external"].contains(&key) && !at.starts_with("services") {
            own.remove("file");
        }
        let mut value = own.get(key).cloned().unwrap_or_default();
        self.insert_sample(&mut value, child, &format!("{at}.{name}"), segments, samples);
        own.insert(key.to_owned(), value);
        *into = if list { json!([own]) } else { Value::Object(own) };
    }
}

/// Attributes that are accepted but ignored. Docker Compose also ignores them when deploying on
/// Linux.
const IGNORED: [&str; 17] = [
    "services.*.attach",
    "services.*.build.isolation",
    "services.*.build.provenance",
    "services.*.build.sbom",
    "services.*.build.secrets.gid",
    "services.*.build.secrets.mode",
    "services.*.build.secrets.uid",
    "services.*.cpu_count",
    "services.*.cpu_percent",
    "services.*.deploy.resources.reservations.devices.options",
    "services.*.develop",
    "services.*.expose",
    "services.*.gpus.options",
    "services.*.isolation",
    "services.*.ports.app_protocol",
    "services.*.volumes.bind.selinux",
    "services.*.volumes.consistency",
];

/// The support status of an attribute.
enum Support {
    Supported,
    /// Accepted, with no effect on the stack spec.
    Ignored,
    /// Rejected for the given reason.
    Rejected(String),
}

/// Returns a copy of `file` with the attribute at the given path removed.
fn without(file: &Value, segments: &[&str]) -> Value {
    let mut file = file.clone();
    let Some((last, segments)) = segments.split_last() else { return file };
    let mut node = &mut file;
    for name in segments {
        node = match node {
            Value::Array(items) => &mut items[0],
            node => node,
        };
        node = &mut node[key(name)];
    }
    let node = match node {
        Value::Array(items) => &mut items[0],
        node => node,
    };
    if let Some(entries) = node.as_object_mut() {
        entries.remove(key(last));
    }
    file
}

/// Maps the wildcard `*` to the name used in samples.
fn key(name: &str) -> &str {
    if name == "*" { "it" } else { name }
}

/// Returns the support status of the attribute at `at`, or an error if the sample file is invalid.
fn support_of(file: &Value, at: &str) -> Result<Support, String> {
    let read = |path: &str| match path {
        "/srv/base" => Ok("services: {other: {image: image}}".to_owned()),
        _ => Ok("A=1".to_owned()),
    };
    let options = LoadOptions {
        project_name: Some("it"),
        default_name: "",
        working_dir: "/srv",
        environment: &BTreeMap::from([("HOME".to_owned(), "/root".to_owned())]),
        profiles: &["*".to_owned()],
    };
    let source =
        |file: &Value| vec![SourceFile::new("it.json", file.to_string().replace('$', "$$"))];
    let segments: Vec<&str> = at.split('.').collect();
    let others = load_stack(source(&without(file, &segments)), &options, &read);
    let source = source(file);
    if let Err(errors) = load(source.clone(), &options, &read) {
        return Err(format!("{at}: {errors}"));
    }
    Ok(match load_stack(source, &options, &read) {
        Ok(stack) if IGNORED.iter().any(|ignored| at.starts_with(ignored)) => {
            // If the attribute is required, the file without it does not load and there is nothing
            // to compare.
            let differs = others.is_ok_and(|others| others.spec != stack.spec);
            assert!(!differs, "{at} is listed as ignored but changes the spec");
            Support::Ignored
        }
        Ok(_) => Support::Supported,
        Err(errors) => {
            let message = &errors.as_slice()[0].message;
            Support::Rejected(
                message.split_once(": ").map_or(message.as_str(), |it| it.1).to_owned(),
            )
        }
    })
}

/// Parses the handwritten single-node and multi-node descriptions, keyed by section title and
/// attribute name.
fn parse_descriptions(page: &str) -> BTreeMap<(&str, &str), (&str, &str)> {
    let (mut descriptions, mut title) = (BTreeMap::new(), "");
    for line in page.lines() {
        title = line.strip_prefix("## ").unwrap_or(title);
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        if let ["", name, one, several, _, _, ""] = cells[..] {
            descriptions.insert((title, name.trim_matches('`')), (one, several));
        }
    }
    descriptions
}

fn render_tables(schema: &Schema, descriptions: &BTreeMap<(&str, &str), (&str, &str)>) -> String {
    let samples = samples();
    let (mut text, mut problems) = (String::new(), Vec::new());
    for (kind, title) in [
        ("services", "Services"),
        ("networks", "Networks"),
        ("volumes", "Volumes"),
        ("secrets", "Secrets"),
        ("configs", "Configs"),
        ("models", "Models"),
    ] {
        let _ = write!(
            text,
            "\n## {title}\n\n| attribute | on one node | on several | does nothing | refused |\n| --- | --- | --- | --- | --- |\n"
        );
        let top = &schema.0["properties"][kind];
        let (_, one) = schema.children(top).into_iter().find(|(name, _)| name == "*").unwrap();
        for (name, node) in schema.children(one) {
            let at = format!("{kind}.*.{name}");
            let (mut supported, mut ignored) = (Vec::new(), Vec::new());
            let mut refused: BTreeMap<String, Vec<String>> = BTreeMap::new();
            for leaf in schema.leaves(node, &at) {
                let segments: Vec<&str> = leaf.split('.').skip(1).collect();
                let mut file = base_file();
                let mut all = file[kind].take();
                schema.insert_sample(&mut all, top, kind, &segments, &samples);
                file[kind] = all;
                if leaf.starts_with("services.*.models") {
                    file["models"] = json!({"it": {"model": "it"}});
                }
                let own = leaf.strip_prefix(&at).unwrap_or_default().trim_start_matches('.');
                let own = own.trim_start_matches("*.");
                let own = if own.is_empty() { "yes".to_owned() } else { format!("`{own}`") };
                match support_of(&file, &leaf) {
                    Ok(Support::Supported) => supported.push(own),
                    Ok(Support::Ignored) => ignored.push(own),
                    Ok(Support::Rejected(reason)) => refused.entry(reason).or_default().push(own),
                    Err(error) => problems.push(error),
                }
            }
            let values = refused_values().into_iter().filter(|(leaf, ..)| {
                *leaf == at || leaf.strip_prefix(&at).is_some_and(|rest| rest.starts_with('.'))
            });
            let mut partly = Vec::new();
            for (leaf, name, value) in values {
                let segments: Vec<&str> = leaf.split('.').skip(1).collect();
                let mut file = base_file();
                let mut all = file[kind].take();
                schema.insert_sample(
                    &mut all,
                    top,
                    kind,
                    &segments,
                    &BTreeMap::from([(leaf, value)]),
                );
                file[kind] = all;
                match support_of(&file, leaf) {
                    Ok(Support::Rejected(reason)) => partly.push(format!("`{name}`: {reason}")),
                    other => {
                        let reason = other.err().unwrap_or_default();
                        problems.push(format!("{leaf}: expected {name} to be rejected: {reason}"));
                    }
                }
            }
            let words = |mut words: Vec<String>| {
                words.dedup();
                words.join(", ")
            };
            let all = |words: String| words.replace("yes", "all of it");
            let refused =
                refused.into_iter().map(|(reason, own)| match (&supported[..], &ignored[..]) {
                    ([], []) => reason,
                    _ => format!("{}: {reason}", all(words(own))),
                });
            let refused: Vec<String> = refused.chain(partly).collect();
            let (refused, ignored) = (refused.join("; "), all(words(ignored)));
            let (one, several) =
                descriptions.get(&(title, name.as_str())).copied().unwrap_or_default();
            if !supported.is_empty() && (one.is_empty() || several.is_empty()) {
                problems.push(format!("{at}: missing description in docs/compose.md"));
            }
            let _ = writeln!(text, "| `{name}` | {one} | {several} | {ignored} | {refused} |");
        }
    }
    assert!(
        problems.is_empty(),
        "fix the documentation or the samples for these attributes:\n{}",
        problems.join("\n")
    );
    text
}

#[test]
fn docs_list_support_status_of_every_attribute() {
    let schema = files().remove(&format!("{ROOT}/schema/compose-spec.json")).unwrap();
    let schema = Schema(serde_json::from_slice(&schema).unwrap());
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/compose.md");
    let page = fs::read_to_string(&path).unwrap();
    let (before, found) = page.split_once(BEGIN).unwrap();
    let expected = render_tables(&schema, &parse_descriptions(found));
    if env::var_os("SHOAL_BLESS").is_some_and(|value| value == "1") {
        fs::write(&path, format!("{before}{BEGIN}{expected}")).unwrap();
    } else {
        let lines = expected.lines().filter(|line| !found.lines().any(|own| own == *line));
        let lines: Vec<&str> = lines.collect();
        assert!(
            found == expected,
            "docs/compose.md is out of date; run with SHOAL_BLESS=1 to regenerate these lines:\n{}",
            lines.join("\n")
        );
    }
}

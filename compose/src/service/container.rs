//! Converts service attributes to a `ContainerSpec`.

use std::net::IpAddr;

use shoal_proto::spec::{signal, template};
use shoal_proto::v1::{ContainerSpec, Ulimit};

use super::{health, hook, port, secrets_configs, volume};
use crate::diagnostic::Log;
use crate::mapping_reader::{Section, parse_int};
use crate::stack::ProjectIndex;
use crate::syntax_tree::{Node, Value};
use crate::value_error::ValueError;

pub(super) fn read(
    names: &ProjectIndex<'_>,
    section: &mut Section<'_>,
    log: &mut Log,
) -> ContainerSpec {
    let mut spec = ContainerSpec {
        image: section.text("image").unwrap_or_default(),
        env: environment(section, log),
        working_dir: section.parsed("working_dir", log, working_dir).unwrap_or_default(),
        user: section.text("user").unwrap_or_default(),
        hostname: section.parsed("hostname", log, hostname).unwrap_or_default(),
        labels: section.labels("labels"),
        mounts: volume::read(names, section, log),
        payloads: secrets_configs::read(names, section, log),
        healthcheck: health::read(section, log),
        stop_signal: section.parsed("stop_signal", log, stop_signal).unwrap_or_default(),
        stop_grace_period: section.duration("stop_grace_period"),
        read_only: section.flag("read_only").unwrap_or(false),
        init: section.flag("init").unwrap_or(false),
        cap_add: section.texts("cap_add"),
        cap_drop: section.texts("cap_drop"),
        group_add: section.texts("group_add"),
        sysctls: section.labels("sysctls"),
        ulimits: ulimits(section, log),
        extra_hosts: extra_hosts(section, log),
        name: section.text("container_name").unwrap_or_default(),
        tty: section.flag("tty").unwrap_or(false),
        open_stdin: section.flag("stdin_open").unwrap_or(false),
        domainname: section.text("domainname").unwrap_or_default(),
        annotations: section.labels("annotations"),
        post_start: hook::read(section, "post_start", log),
        pre_stop: hook::read(section, "pre_stop", log),
        ..ContainerSpec::default()
    };

    if let Some(words) = words(section, "entrypoint") {
        // As in Docker, `[""]` clears the image's entrypoint.
        spec.command = if words == [""] { Vec::new() } else { words };
        spec.set_command = true;
    }
    if let Some(words) = words(section, "command") {
        spec.args = words;
        spec.set_args = true;
    }

    let shm = section.parsed("shm_size", log, super::deploy::bytes);
    spec.shm_size_bytes = shm.unwrap_or(0);
    let exposed = exposed_ports(section, log);
    if !exposed.is_empty() {
        spec.labels.insert(EXPOSE_LABEL.to_owned(), exposed.join(","));
    }
    spec
}

/// The label from which nodes report a task's exposed ports. Proxies such as Traefik select a
/// container's port from them.
const EXPOSE_LABEL: &str = "shoal.expose";

fn exposed_ports(section: &mut Section<'_>, log: &mut Log) -> Vec<String> {
    let path = section.key_path("expose");
    let mut ports = Vec::new();
    for item in section.items("expose") {
        let text = item.as_text().unwrap_or_default();
        match port::check_expose(text) {
            Ok(()) => ports.push(text.to_owned()),
            Err(rule) => {
                log.warn_at(item.location, &path, &format!("{text:?} is ignored: {rule}"));
            }
        }
    }
    ports
}

pub(crate) fn working_dir(text: &str) -> Result<String, ValueError> {
    match text.is_empty() || text.starts_with('/') {
        true => Ok(text.to_owned()),
        false => Err(ValueError::RelativePath(text.to_owned())),
    }
}

fn hostname(text: &str) -> Result<String, ValueError> {
    /// `HOST_NAME_MAX` of gethostname(2).
    const MAX_HOSTNAME_LEN: usize = 64;
    match text.len() <= MAX_HOSTNAME_LEN || template::has_placeholders(text) {
        true => Ok(text.to_owned()),
        false => Err(ValueError::HostnameTooLong { length: text.len(), max: MAX_HOSTNAME_LEN }),
    }
}

fn stop_signal(text: &str) -> Result<String, ValueError> {
    match text.is_empty() || signal::parse(text).is_some() {
        true => Ok(text.to_owned()),
        false => Err(ValueError::invalid("signal", text, "a name such as SIGTERM, or a number")),
    }
}

pub(crate) fn words(section: &mut Section<'_>, key: &str) -> Option<Vec<String>> {
    let node = section.take(key)?;
    Some(node.as_list().iter().filter_map(Node::as_text).map(str::to_owned).collect())
}

/// The start of a value that SOPS has encrypted.
const SOPS_CIPHERTEXT: &str = "ENC[AES256_GCM,data:";

/// Converts `environment:` to `NAME=VALUE` strings. A bare `NAME` unsets the variable, even if the
/// image sets it.
pub(crate) fn environment(section: &mut Section<'_>, log: &mut Log) -> Vec<String> {
    let path = section.key_path("environment");
    let mut variables = Vec::new();
    for (key, value) in section.pairs("environment") {
        let name = &key.name;
        match value {
            _ if name.is_empty() => {
                log.error(key.location, format!("{path}: variable name is empty"));
            }
            // The file's own metadata remains after stored variables have replaced its values.
            Some(value) if value.contains(SOPS_CIPHERTEXT) && !name.starts_with("sops_") => {
                let rule = "is still encrypted with SOPS; deploy with \"sops exec-env\", or store \
                            the decrypted file with the Git source (--var-file or --secret-file), as \
                            the guide to secrets in Git explains";
                log.error(key.location, format!("{path}: the value of {name} {rule}"));
            }
            Some(value) => variables.push(format!("{name}={value}")),
            None => variables.push(name.clone()),
        }
    }
    variables
}

pub(crate) fn ulimits(section: &mut Section<'_>, log: &mut Log) -> Vec<Ulimit> {
    let Some(limits) = section.subsection("ulimits") else { return Vec::new() };
    let mut ulimits = Vec::new();
    for (name, node) in limits.entries() {
        let mut ulimit = Ulimit { name: name.to_owned(), ..Ulimit::default() };
        if let Value::Map(_) = node.value {
            let mut both = Section::new(&limits.key_path(name), node);
            ulimit.soft = both.parsed("soft", log, parse_int::<i64>).unwrap_or(0);
            ulimit.hard = both.parsed("hard", log, parse_int::<i64>).unwrap_or(0);
        } else {
            let limit = node.as_text().and_then(|text| text.parse().ok()).unwrap_or(0);
            ulimit.soft = limit;
            ulimit.hard = limit;
        }
        ulimits.push(ulimit);
    }
    ulimits
}

/// Converts `extra_hosts:` to `NAME=ADDRESS` strings. `host-gateway` is resolved later by the
/// container's node.
pub(crate) fn extra_hosts(section: &mut Section<'_>, log: &mut Log) -> Vec<String> {
    let path = section.key_path("extra_hosts");
    let mut hosts = Vec::new();
    for item in section.items("extra_hosts") {
        let Some((name, address)) = item.as_text().and_then(|text| text.split_once('=')) else {
            continue;
        };
        if address == "host-gateway" {
            hosts.push(format!("{name}={address}"));
            continue;
        }
        match address.parse::<IpAddr>() {
            Ok(address) => hosts.push(format!("{name}={address}")),
            Err(_) => log.error(item.location, format!("{path}: invalid IP address {address:?}")),
        }
    }

    // Sort as in the printed config, so that loading that output yields the same spec.
    hosts.sort();
    hosts
}

//! Compares the compose files with the running containers. They differ if a file was edited, or if
//! `docker compose up` had other shell variables. Values are not shown, because they may be secret.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::Value;
use shoal_proto::spec::image_name::fully_qualified;
use shoal_proto::v1::{ContainerSpec, MountType, PortSpec, ServiceSpec, StackSpec};

use super::{Facts, Plan, abridge, privileges, specs};
use crate::command::migrate::container::Container;
use crate::command::migrate::docker::{entries, items, text};

/// Directories whose files a service does not expect to last.
const TRANSIENT_DIRS: [&str; 8] = [
    "/tmp",
    "/run",
    "/var/run",
    "/var/tmp",
    "/var/cache",
    "/dev",
    "/sbin/docker-init",
    "/usr/sbin/docker-init",
];
/// `Kind` of a deleted path in Docker's list of changes.
const DELETED: u64 = 2;

pub(super) fn check(facts: &Facts, stack: &StackSpec, plan: &mut Plan) {
    for (name, spec) in specs(stack) {
        for container in facts.replicas(name) {
            check_layer(facts, container, spec, plan);
            let Some(image) = facts.images.get(container.image_id()) else { continue };
            let mut keys = changed_settings(container, &image["Config"], spec);
            keys.extend(privileges::changed(container, spec.task().container()));
            keys.extend(changed_mounts(container, &image["Config"], spec));
            keys.extend(extra_networks(container, stack, spec));

            if !keys.is_empty() {
                plan.risks.push(format!(
                    "{name}: the files differ from its container in {}; set the variables that \
                     \"docker compose up\" had, preferably in .env, or apply the files with it",
                    keys.join(", ")
                ));
            }
        }
    }
}

/// Applies `NAME=VALUE` entries in order. A bare `NAME` unsets the variable.
fn environment<'a>(entries: impl Iterator<Item = &'a str>) -> BTreeMap<&'a str, &'a str> {
    let mut variables = BTreeMap::new();
    for entry in entries {
        match entry.split_once('=') {
            Some((name, value)) => variables.insert(name, value),
            None => variables.remove(entry),
        };
    }
    variables
}

fn strings(list: &Value) -> Vec<String> {
    items(list).map(|item| text(item).to_owned()).collect()
}

/// Returns the compose keys whose values differ from the container's. `image` is the image's
/// configuration, which supplies the defaults.
fn changed_settings(container: &Container, image: &Value, spec: &ServiceSpec) -> Vec<String> {
    let config = &container.0["Config"];
    let from_files = spec.task().container();
    let mut keys = changed_variables(config, image, from_files);
    keys.extend(changed_labels(config, from_files));

    let is_set_to = |key: &str, value: &str| {
        Path::new(text(&config[key]))
            == Path::new(if value.is_empty() { text(&image[key]) } else { value })
    };
    // Compose 1 joined the names of built images with an underscore.
    let image_key = |name: &str| fully_qualified(name).replace('_', "-");
    let started_from = text(&config["Image"]);

    let checks = [
        (
            "image",
            started_from.starts_with("sha256:")
                || image_key(started_from) == image_key(&from_files.image),
        ),
        ("command", has_same_command(config, image, from_files)),
        ("user", is_set_to("User", &from_files.user)),
        (
            "working_dir",
            from_files.working_dir.is_empty() || is_set_to("WorkingDir", &from_files.working_dir),
        ),
        ("hostname", from_files.hostname.is_empty() || is_set_to("Hostname", &from_files.hostname)),
        (
            "healthcheck",
            from_files.healthcheck.as_ref().is_none_or(|check| {
                check.test.is_empty() || check.test == strings(&config["Healthcheck"]["Test"])
            }),
        ),
        ("ports", !from_files.network_mode.is_empty() || has_same_ports(container, spec)),
    ];
    keys.extend(checks.iter().filter(|(_, is_same)| !is_same).map(|(key, _)| (*key).to_owned()));
    keys
}

fn changed_variables(config: &Value, image: &Value, from_files: &ContainerSpec) -> Vec<String> {
    let actual = environment(items(&config["Env"]).map(text));
    let planned = environment(
        items(&image["Env"]).map(text).chain(from_files.env.iter().map(String::as_str)),
    );
    let names: BTreeSet<&str> = actual.keys().chain(planned.keys()).copied().collect();
    let changed = names.into_iter().filter(|name| actual.get(name) != planned.get(name));
    changed.map(|name| format!("environment.{name}")).collect()
}

fn changed_labels(config: &Value, from_files: &ContainerSpec) -> Vec<String> {
    let labels = from_files.labels.iter().filter(|(key, value)| {
        // The compose loader adds labels of its own, as for `expose`.
        let is_generated = key.starts_with("com.docker.") || key.starts_with("shoal.");
        !is_generated && text(&config["Labels"][key.as_str()]) != value.as_str()
    });
    labels.map(|(key, _)| format!("labels.{key}")).collect()
}

fn has_same_command(config: &Value, image: &Value, from_files: &ContainerSpec) -> bool {
    let entrypoint = if from_files.overrides_command() {
        from_files.command.clone()
    } else {
        strings(&image["Entrypoint"])
    };
    let args = if from_files.overrides_args() || !from_files.command.is_empty() {
        from_files.args.clone()
    } else {
        strings(&image["Cmd"])
    };
    [entrypoint, args].concat()
        == [strings(&config["Entrypoint"]), strings(&config["Cmd"])].concat()
}

fn has_same_ports(container: &Container, spec: &ServiceSpec) -> bool {
    let port_key = |port: PortSpec| {
        let address = port.address().filter(|address| !address.is_unspecified());
        (address, port.published_port, port.target_port, port.protocol)
    };
    let fixed = spec.ports.iter().filter(|port| port.published_port != 0 && !port.single_target);
    let ports: BTreeSet<_> = fixed.flat_map(|port| port.individual_ports()).map(port_key).collect();
    let published: BTreeSet<_> = container.ports().into_iter().map(port_key).collect();
    ports == published
}

/// Describes the mounts that the compose files change, remove or add.
fn changed_mounts(container: &Container, image: &Value, spec: &ServiceSpec) -> Vec<String> {
    let from_files = spec.task().container();
    let is_same = |path: &str, other: &str| Path::new(path) == Path::new(other);
    let mut keys = Vec::new();
    for mount in container.mounts() {
        let is_read_only = !mount.is_writable;
        let declared =
            from_files.mounts.iter().find(|candidate| is_same(&candidate.target, mount.target));
        let is_unchanged = match declared {
            Some(planned) if planned.read_only != is_read_only => false,
            Some(planned) if planned.source.is_empty() => mount.is_anonymous(),
            Some(planned) => {
                let is_socket = planned.docker_socket_role().is_some()
                    && mount.source.ends_with("/docker.sock");
                is_same(&planned.source, mount.source) || is_socket
            }
            // The files need not declare a volume that comes from the image or `volumes_from`.
            None if mount.is_anonymous() => {
                entries(&image["Volumes"]).any(|(target, _)| is_same(target, mount.target))
                    || !spec.task().volumes_from.is_empty()
            }
            None => {
                from_files.payloads.iter().any(|payload| is_same(&payload.target, mount.target))
            }
        };
        if !is_unchanged {
            keys.push(format!("the mount at {} (now {})", mount.target, mount.source));
        }
    }

    let added = from_files.mounts.iter().filter(|planned| {
        matches!(planned.r#type(), MountType::Volume | MountType::Bind)
            && !container.mounts().any(|mount| is_same(mount.target, &planned.target))
    });
    keys.extend(added.map(|planned| format!("the new mount at {}", planned.target)));
    keys
}

/// Names the networks that only `docker network connect` has attached.
fn extra_networks(container: &Container, stack: &StackSpec, spec: &ServiceSpec) -> Vec<String> {
    let joined = stack.networks.iter().filter(|network| {
        spec.task().networks.iter().any(|attachment| attachment.network_id == network.key)
    });
    let planned: Vec<&str> =
        joined.filter_map(|network| Some(network.spec.as_ref()?.name.as_str())).collect();
    let extra = container.networks().filter(|name| *name != "bridge" && !planned.contains(name));
    extra.map(|name| format!("network {name}")).collect()
}

/// Warns of files in the writable layer, which a new container does not have.
fn check_layer(facts: &Facts, container: &Container, spec: &ServiceSpec, plan: &mut Plan) {
    let prefix = format!("{}: files outside its volumes stay in Docker", container.name());
    let Some(changes) = facts.changes.get(container.id()) else {
        plan.warnings.push(prefix);
        return;
    };

    let from_files = spec.task().container();
    let mut ignored: Vec<&str> = container.mounts().map(|mount| mount.target).collect();
    ignored.extend(from_files.mounts.iter().map(|mount| mount.target.as_str()));
    ignored.extend(
        from_files
            .payloads
            .iter()
            .map(|payload| payload.target.as_str())
            .filter(|target| !target.is_empty()),
    );
    ignored.extend(TRANSIENT_DIRS);

    // Docker also lists the parent directories of each change; report only the leaves.
    let parents: BTreeSet<&Path> =
        items(changes).filter_map(|change| Path::new(text(&change["Path"])).parent()).collect();
    let present = items(changes).filter(|change| change["Kind"] != DELETED);
    let mut files: Vec<&str> = present.map(|change| text(&change["Path"])).collect();
    files.retain(|file| {
        let path = Path::new(file);
        !parents.contains(path)
            && !file.ends_with(".pyc")
            && !ignored.iter().any(|dir| path.starts_with(dir))
    });
    files.sort_unstable();

    if !files.is_empty() {
        plan.warnings.push(format!("{prefix}: {}", abridge(&files)));
    }
}

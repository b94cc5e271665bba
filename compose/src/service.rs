//! Converts a compose service to a `ServiceSpec`.

mod canary;
mod container;
mod depends_on;
mod deploy;
mod device;
mod dns;
mod generic_resources;
mod health;
mod hook;
mod host_config;
mod image;
mod image_update;
mod ineffective;
mod ingress;
mod limits;
mod mode;
mod namespace;
mod network;
mod placement;
mod port;
mod schedule;
mod secrets_configs;
mod semantics;
mod update;
mod volume;
mod volumes_from;

use shoal_proto::v1::{
    ContainerSpec, Resources, RestartCondition, RestartPolicy, ServiceSpec, TaskSpec,
};

use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::stack::ProjectIndex;
use crate::syntax_tree::Node;
pub(crate) use container::{environment, extra_hosts, ulimits, words, working_dir};
pub(crate) use deploy::bytes;
pub(crate) use image::check_policy;
pub(crate) use placement::platform;

/// Unsupported service attributes and their error messages.
const UNSUPPORTED_KEYS: [(&str, &str); 4] = [
    ("models", "not supported; deploy the model runner as a service"),
    ("provider", "provider plugins are not supported; deploy the provided resource as a service"),
    (
        "use_api_socket",
        "not supported because it copies your registry credentials into the container; mount \
         /var/run/docker.sock instead",
    ),
    (
        "storage_opt",
        "limits on the container's writable layer are not supported; limit a volume or tmpfs \
         instead",
    ),
];

/// Attributes that do not affect deployment. They only configure the output of `compose up` and
/// `compose watch`.
const IGNORED_KEYS: [&str; 2] = ["attach", "develop"];

/// Converts a service to its spec, reporting invalid or unsupported attributes to `log`.
pub(crate) fn read(
    names: &ProjectIndex<'_>,
    name: &str,
    node: &Node,
    log: &mut Log,
) -> ServiceSpec {
    let mut section = Section::new(&format!("services.{name}"), node);
    let mut spec = ServiceSpec { name: names.qualified_name(name), ..ServiceSpec::default() };
    let mut task = TaskSpec {
        restart: Some(RestartPolicy::default()),
        reservations: Some(Resources::default()),
        ..TaskSpec::default()
    };

    report_ineffective_keys(&mut section, node, log);

    let mut container = read_container(names, name, &mut section, &mut task, log);

    spec.ports = port::read(&mut section, log);
    if !container.network_mode.is_empty() {
        spec.ports.clear();
    }
    spec.depends_on = depends_on::read(names, &mut section, log);
    depends_on::add_shared(&container, &mut spec.depends_on);

    // `limits::read` consumes the key, but the check needs the limits from `deploy` too.
    let swap_location = section.location_of("memswap_limit");
    container.limits = Some(limits::read(&mut section, log));
    task.container = Some(container);
    restart(&mut section, &mut task, log);

    let mut deploy = section.subsection("deploy");
    spec.mode = Some(mode::read(&mut section, deploy.as_mut(), log));
    spec.schedule = schedule::read(&mut section, log);
    read_extensions(names, &mut section, &mut spec, &mut task, log);

    if let Some(deploy) = deploy {
        deploy::read(names, deploy, &mut spec, &mut task, log);
    }
    let is_awaited = names.is_awaited(name);
    semantics::apply(node, &mut section, is_awaited, &mut task);
    if let Some(platform) = section.parsed("platform", log, placement::platform) {
        task.placement.get_or_insert_default().platforms.push(platform);
    }
    if let Some(place) = swap_location {
        limits::check_swap(place, &section.key_path("memswap_limit"), &task, log);
    }

    // A `Vec` starts with capacity for four items, and a file may have tens of thousands of
    // services.
    task.networks.shrink_to_fit();
    spec.depends_on.shrink_to_fit();
    spec.task = Some(task);
    section.finish(log);
    spec
}

/// Converts the container's image, process, mounts and networking.
fn read_container(
    names: &ProjectIndex<'_>,
    name: &str,
    section: &mut Section<'_>,
    task: &mut TaskSpec,
    log: &mut Log,
) -> ContainerSpec {
    image::read(section, task, log);
    let mut container = container::read(names, section, log);
    task.volumes_from = volumes_from::read(names, section, &mut container.mounts, log);
    if container.image.is_empty() {
        container.image = names.default_image_name(name);
    }

    container.network_mode = network::mode(names, name, section, log);
    task.networks = match container.network_mode.as_str() {
        "" => network::read(names, (name, &container.name), section, log),
        _ => Vec::new(),
    };
    host_config::read(names, name, section, &mut container, log);
    dns::read(section, &mut container, log);
    container
}

/// Converts settings that the Compose Specification lacks, and that are therefore `x-` extensions.
fn read_extensions(
    names: &ProjectIndex<'_>,
    section: &mut Section<'_>,
    spec: &mut ServiceSpec,
    task: &mut TaskSpec,
    log: &mut Log,
) {
    spec.sticky = section.flag("x-shoal-sticky").unwrap_or(false);
    spec.cloud_metadata = section.flag("x-shoal-cloud-metadata");
    spec.image_update = image_update::read(section, &task.container().image, log);
    spec.routes = ingress::read(names, section, log);
    ingress::forward_auth::warn_of_bypasses(spec, section, log);
    let fencing = section.flag("x-shoal-fencing");
    task.fenced = fencing == Some(true);
    spec.unfenced = fencing == Some(false);
}

/// Reports or skips the attributes that are unsupported or have no effect on a deploy.
fn report_ineffective_keys(section: &mut Section<'_>, node: &Node, log: &mut Log) {
    // Profiles were applied when the project was loaded.
    section.ignore(&["profiles"]);
    // These hooks become services of their own.
    section.ignore(&["pre_start"]);
    section.ignore(&IGNORED_KEYS);
    for (key, rule) in UNSUPPORTED_KEYS {
        section.reject(key, rule, log);
    }
    section.warn_no_effect("credential_spec", "it applies only to Windows containers", log);
    network::check_mode(section, node.text_of("network_mode").unwrap_or_default(), log);
}

/// Converts `restart:`. `deploy.restart_policy` takes precedence over it.
fn restart(section: &mut Section<'_>, task: &mut TaskSpec, log: &mut Log) {
    let parse = |text: &str| {
        let (name, attempts) = match text.split_once(':') {
            Some((name, attempts)) => (name, Some(attempts)),
            None => (text, None),
        };
        let condition = match name {
            "no" | "none" => RestartCondition::None,
            "always" | "any" | "unless-stopped" => RestartCondition::Any,
            "on-failure" => RestartCondition::OnFailure,
            _ => return Err("expected no, always, on-failure[:TIMES] or unless-stopped"),
        };
        let attempts = match attempts {
            None => 0,
            Some(_) if name != "on-failure" => {
                return Err("only on-failure accepts a retry count, as in on-failure:3");
            }
            Some(attempts) => {
                attempts.parse::<u32>().map_err(|_| "expected a number after on-failure:")?
            }
        };
        Ok((condition, attempts))
    };

    if let Some((condition, attempts)) = section.parsed("restart", log, parse) {
        let policy = task.restart.get_or_insert_default();
        policy.set_condition(condition);
        policy.max_attempts = attempts;
    }
}

//! What one service of a project asks of the cluster.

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
mod limits;
mod mode;
mod namespace;
mod network;
mod placement;
mod port;
mod schedule;
mod secrets_configs;
mod update;
mod volume;
mod volumes_from;

use shoal_proto::v1::{Resources, RestartCondition, RestartPolicy, ServiceSpec, TaskSpec};

use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::stack::Names;
use crate::tree::Node;
pub(crate) use container::{extra_hosts, ulimits};
pub(crate) use deploy::bytes;
pub(crate) use image::check_policy;
pub(crate) use placement::platform;

/// What there is no sense in here, with why.
const REFUSED: [(&str, &str); 5] = [
    ("credential_spec", "is for containers of Windows"),
    ("models", "nothing here runs models; make the one that runs it a service"),
    ("provider", "is a program that makes what it provides; make that a service"),
    (
        "use_api_socket",
        "gives away the host to the container; mount the socket of a service instead",
    ),
    ("storage_opt", "a container's own files have no limit of their own; limit a volume or tmpfs"),
];

/// What Compose does nothing with either when it deploys: whose output `compose up` shows, and what `compose
/// watch` looks at.
const IDLE: [&str; 2] = ["attach", "develop"];

/// What cannot be asked for is in the log.
pub(crate) fn read(names: &Names<'_>, name: &str, node: &Node, log: &mut Log) -> ServiceSpec {
    let mut section = Section::of(&format!("services.{name}"), node);
    let mut spec = ServiceSpec { name: names.full(name), ..ServiceSpec::default() };
    let mut task = TaskSpec {
        restart: Some(RestartPolicy::default()),
        reservations: Some(Resources::default()),
        ..TaskSpec::default()
    };
    // Whether it is there was for the project to say.
    section.ignore(&["profiles"]);
    section.ignore(&IDLE);
    for (key, rule) in REFUSED {
        section.refuse(key, rule, log);
    }
    network::check_mode(&section, node.text_of("network_mode").unwrap_or_default(), log);
    image::read(&mut section, &mut task, log);
    let mut container = container::read(names, &mut section, log);
    task.volumes_from = volumes_from::read(names, &mut section, &mut container.mounts, log);
    if container.image.is_empty() {
        container.image = names.built(name);
    }
    container.network_mode = network::mode(names, name, &mut section, log);
    task.networks = match container.network_mode.as_str() {
        "" => network::read(names, (name, &container.name), &mut section, log),
        _ => Vec::new(),
    };
    host_config::read(names, name, &mut section, &mut container, log);
    dns::read(&mut section, &mut container, log);
    spec.ports = port::read(&mut section, log);
    if !container.network_mode.is_empty() {
        spec.ports.clear();
    }
    spec.depends_on = depends_on::read(names, &mut section, log);
    depends_on::add_shared(&container, &mut spec.depends_on);
    let swap = section.place_of("memswap_limit");
    container.limits = Some(limits::read(&mut section, log));
    task.container = Some(container);
    // Compose starts nothing again unless told to, Swarm everything: who says nothing of either wants what
    // has ended well to be over, and what fails to be mended.
    let may_end = names.is_awaited(name) || !(section.has("restart") || is_swarms(node));
    restart(&mut section, &mut task, log);
    let mut deploy = section.part("deploy");
    spec.mode = Some(mode::read(&mut section, deploy.as_mut(), log));
    spec.schedule = schedule::read(&mut section, log);
    // The specification has no words for these: extensions are `x-` keys.
    spec.sticky = section.flag("x-shoal-sticky").unwrap_or(false);
    task.fenced = section.flag("x-shoal-fencing").unwrap_or(false);
    if let Some(deploy) = deploy {
        deploy::read(names, deploy, &mut spec, &mut task, log);
    }
    let policy = task.restart.get_or_insert_default();
    if may_end && policy.condition() == RestartCondition::Any {
        policy.set_condition(RestartCondition::OnFailure);
    }
    if let Some(platform) = section.parsed("platform", log, placement::platform) {
        task.placement.get_or_insert_default().platforms.push(platform);
    }
    if let Some(place) = swap {
        limits::check_swap(place, &section.at("memswap_limit"), &task, log);
    }
    // A list begins with room for four, and a file may have tens of thousands of services.
    task.networks.shrink_to_fit();
    spec.depends_on.shrink_to_fit();
    spec.task = Some(task);
    section.finish(log);
    spec
}

/// Whether `deploy:` says how often it is to run. Labels, limits and the like do for single runs, too.
fn is_swarms(service: &Node) -> bool {
    let deploy = service.get("deploy").map(|deploy| Section::of("", deploy));
    let has = |deploy: Section<'_>| {
        ["mode", "replicas", "restart_policy"].iter().any(|key| deploy.has(key))
    };
    deploy.is_some_and(has)
}

/// `restart:`; `deploy.restart_policy` goes before it.
fn restart(section: &mut Section<'_>, task: &mut TaskSpec, log: &mut Log) {
    let parse = |text: &str| {
        let (name, attempts) = match text.split_once(':') {
            Some((name, attempts)) => (name, Some(attempts)),
            None => (text, None),
        };
        let condition = match name {
            "no" => RestartCondition::None,
            "always" | "unless-stopped" => RestartCondition::Any,
            "on-failure" => RestartCondition::OnFailure,
            _ => return Err("want no, always, on-failure[:TIMES] or unless-stopped"),
        };
        let attempts = match attempts {
            None => 0,
            Some(_) if name != "on-failure" => {
                return Err("only on-failure takes how many times, as in on-failure:3");
            }
            Some(attempts) => {
                attempts.parse::<u32>().map_err(|_| "want a number after on-failure:")?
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

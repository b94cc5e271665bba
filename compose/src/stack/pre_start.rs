//! Converts each `pre_start:` hook to a one-shot service that its owner waits for.

use shoal_proto::spec::label::{CLONE_HOST_ACCESS_LABEL, CLONE_OUTBOUND_LABEL};
use shoal_proto::spec::pre_start;
use shoal_proto::v1::{
    ContainerSpec, Dependency, DependencyCondition, MountType, ServiceSpec, StackService, TaskSpec,
    VolumeReplicas,
};

use super::ProjectIndex;
use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::service::{environment, words, working_dir};
use crate::syntax_tree::Node;

const KEY: &str = "pre_start";

/// Appends the hooks of all `services`, and makes each service wait for its own.
pub(super) fn add_hooks(names: &ProjectIndex<'_>, services: &mut Vec<StackService>, log: &mut Log) {
    let mut hooks = Vec::new();
    for service in &mut *services {
        if let Some((node, owner)) = names.service(&service.name).zip(service.spec.as_mut()) {
            hooks.extend(hooks_of(names, (&service.name, node), owner, log));
        }
    }
    services.extend(hooks);
}

/// Returns the full names of the services with inactive profiles and of their hooks.
pub(super) fn inactive_names(names: &ProjectIndex<'_>) -> Vec<String> {
    let mut inactive = Vec::new();
    for (key, node) in &names.project.inactive {
        let owner = names.qualified_name(&key.name);
        inactive.push(owner.clone());
        inactive.extend((1..=items(node).len()).map(|number| pre_start::name(&owner, number)));
    }
    inactive
}

fn items(service: &Node) -> &[Node] {
    service.get(KEY).map(Node::as_list).unwrap_or_default()
}

/// Returns the hooks of one service. Each waits for the owner's dependencies and the previous hook.
fn hooks_of(
    names: &ProjectIndex<'_>,
    (owner_name, node): (&str, &Node),
    owner: &mut ServiceSpec,
    log: &mut Log,
) -> Vec<StackService> {
    let path = format!("services.{owner_name}.{KEY}");
    let mut hooks = Vec::new();
    let mut completions: Vec<Dependency> = Vec::new();
    for (number, item) in (1..).zip(items(node)) {
        // Every hook is a copy of its owner.
        if log.charge(item.location, node.weight()).is_none() {
            break;
        }

        let name = pre_start::name(owner_name, number);
        if names.has_service(&name) || names.project.inactive.contains_key(name.as_str()) {
            let rule = format!("the hook runs as the service {name}; rename that service");
            log.error(item.location, format!("{path}: {rule}"));
            continue;
        }

        let mut spec = read(Section::new(&path, item), owner, log);
        spec.name = names.qualified_name(&name);
        // A restart of the owner does not run its hooks.
        let awaited = owner.depends_on.iter().chain(completions.last());
        spec.depends_on =
            awaited.map(|dependency| Dependency { restart: false, ..dependency.clone() }).collect();

        completions.push(Dependency {
            service: spec.name.clone(),
            condition: DependencyCondition::Completed.into(),
            required: true,
            restart: false,
        });
        hooks.push(StackService { name, spec: Some(spec), replicas_omitted: None });
    }

    owner.depends_on.extend(completions);
    hooks
}

/// Converts one hook to a spec without a name or dependencies.
fn read(mut section: Section<'_>, owner: &ServiceSpec, log: &mut Log) -> ServiceSpec {
    let inherited = owner.task().container();
    // The loader has filled in the service's image where the hook names none.
    let image =
        section.text("image").filter(|image| !image.is_empty() && *image != inherited.image);
    let command = words(&mut section, "command");
    let user = section.text("user");
    let directory = section.parsed("working_dir", log, working_dir);
    let privileged = section.flag("privileged");
    let is_per_replica = section.flag("per_replica").unwrap_or(false);
    // As in other hooks, a name without a value keeps the service's variable.
    let mut env = environment(&mut section, log);
    env.retain(|variable| variable.contains('='));

    check(&section, owner, is_per_replica, log);
    section.finish(log);

    let attributes = [
        ("image", image.is_some()),
        ("per_replica", is_per_replica),
        ("privileged", privileged.is_some()),
        ("user", user.is_some()),
        ("working_dir", directory.is_some()),
    ];
    let set = attributes.into_iter().filter(|(_, is_set)| *is_set);
    let mut own: Vec<String> = set.map(|(name, _)| name.to_owned()).collect();
    own.extend(env.iter().map(|variable| pre_start::variable_attribute(variable)));

    let container = ContainerSpec {
        image: image.unwrap_or_default(),
        set_args: command.is_some(),
        args: command.unwrap_or_default(),
        env,
        user: user.unwrap_or_default(),
        working_dir: directory.unwrap_or_default(),
        privileged: privileged.unwrap_or(false),
        ..ContainerSpec::default()
    };
    let task = TaskSpec { container: Some(container), ..TaskSpec::default() };
    let mut spec = ServiceSpec { task: Some(task), ..ServiceSpec::default() };
    spec.labels.insert(pre_start::LABEL.to_owned(), own.join(","));

    // Other labels stay with the owner, because proxies and monitors select containers by them.
    for key in [CLONE_HOST_ACCESS_LABEL, CLONE_OUTBOUND_LABEL] {
        if let Some(clone) = owner.labels.get(key).or(inherited.labels.get(key)) {
            spec.labels.insert(key.to_owned(), clone.clone());
        }
    }

    pre_start::inherit(&mut spec, owner);
    spec
}

/// Reports what a hook cannot do for `owner`, because it runs in a task of its own.
fn check(section: &Section<'_>, owner: &ServiceSpec, is_per_replica: bool, log: &mut Log) {
    if is_per_replica && owner.schedule.is_some() {
        let rule = "a scheduled job has no lasting replicas; run the step in the job's command";
        log.error(section.location(), format!("{}: {rule}", section.key_path("per_replica")));
    }

    for mount in &owner.task().container().mounts {
        let is_anonymous = mount.r#type() == MountType::Volume && mount.source.is_empty();
        let is_unshared = is_anonymous || (is_per_replica && mount.r#type() == MountType::Tmpfs);
        let is_separate = mount.replicas() == VolumeReplicas::Separate && !mount.read_only;

        let target = &mount.target;
        let rule = if is_unshared {
            format!("the service does not see what the hook writes to {target}; use a named volume")
        } else if is_separate && !is_per_replica {
            format!("only one replica sees what the hook writes to {target}; set per_replica: true")
        } else {
            continue;
        };
        log.warn_at(section.location(), &section.path(), &rule);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::ErrorKind;

    use shoal_proto::v1::ReplicatedMode;
    use shoal_proto::v1::service_mode::Mode;

    use super::*;
    use crate::{LoadOptions, SourceFile, Stack, load_stack};

    fn load(web: &str) -> Result<Stack, String> {
        let text = format!(
            "services:\n  db: {{image: db}}\n  web: {{image: app, {web}}}\n\
             volumes: {{data: {{}}, own: {{x-shoal-replicas: separate}}}}\n"
        );
        let options = LoadOptions {
            project_name: None,
            default_name: "shop",
            working_dir: "/srv/shop",
            environment: &BTreeMap::new(),
            profiles: &[],
        };
        let none = |_: &str| Err(ErrorKind::NotFound.into());
        load_stack(vec![SourceFile::new("compose.yml", text)], &options, &none)
            .map_err(|errors| errors.to_string())
    }

    fn spec<'a>(stack: &'a Stack, name: &str) -> &'a ServiceSpec {
        let service = stack.spec.services.iter().find(|service| service.name == name);
        service.unwrap().spec.as_ref().unwrap()
    }

    #[test]
    fn hooks_run_in_order_between_dependencies_and_service() {
        let stack = load("depends_on: [db], pre_start: [{command: a}, {command: b}]").unwrap();

        for (name, expected) in [
            ("web-pre-start-1", "shop_db"),
            ("web-pre-start-2", "shop_db shop_web-pre-start-1"),
            ("web", "shop_db shop_web-pre-start-1 shop_web-pre-start-2"),
        ] {
            let awaited = spec(&stack, name).depends_on.iter();
            let awaited: Vec<&str> = awaited.map(|other| other.service.as_str()).collect();
            assert_eq!(awaited.join(" "), expected, "{name}");
        }
    }

    #[test]
    fn hook_inherits_what_it_does_not_set() {
        for (hook, expected) in [
            ("command: a", "app|7|/app|A=1 B=2|false"),
            ("image: tool", "tool||/app|A=1 B=2|false"),
            ("user: root, working_dir: /, privileged: true", "app|root|/|A=1 B=2|true"),
            ("environment: [A=3, B]", "app|7|/app|B=2 A=3|false"),
        ] {
            let stack = load(&format!(
                "user: '7', working_dir: /app, environment: [A=1, B=2], entrypoint: serve, \
                 container_name: web, ports: ['80:80'], volumes: ['data:/data'], \
                 pre_start: [{{{hook}}}]"
            ))
            .unwrap();
            let spec = spec(&stack, "web-pre-start-1");
            let container = spec.task().container();

            let ContainerSpec { image, user, working_dir, privileged, .. } = container;
            let env = container.env.join(" ");
            assert_eq!(format!("{image}|{user}|{working_dir}|{env}|{privileged}"), expected);
            assert_eq!(container.mounts[0].source, "shop_data");
            assert!(spec.ports.is_empty() && container.name.is_empty() && !container.set_command);
            assert!(spec.task().networks[0].aliases.is_empty());
        }
    }

    #[test]
    fn hook_has_default_capabilities_and_a_writable_root() {
        let hardened = "cap_drop: [ALL], cap_add: [NET_ADMIN], read_only: true";
        let stack = load(&format!("{hardened}, pre_start: [{{user: root}}]")).unwrap();

        let hook = spec(&stack, "web-pre-start-1").task().container();
        assert!(hook.cap_drop.is_empty() && hook.cap_add.is_empty() && !hook.read_only);
        assert!(spec(&stack, "web").task().container().read_only);
    }

    #[test]
    fn warns_about_storage_that_a_hook_does_not_share() {
        for (volume, per_replica, expected) in [
            ("data:/data", false, None),
            ("/data", false, Some("use a named volume")),
            ("own:/data", false, Some("set per_replica: true")),
            ("own:/data", true, None),
        ] {
            let web = format!("volumes: ['{volume}'], pre_start: [{{per_replica: {per_replica}}}]");
            let warnings = format!("{:?}", load(&web).unwrap().warnings);

            assert_eq!(warnings.contains("the hook writes"), expected.is_some(), "{web}");
            assert!(warnings.contains(expected.unwrap_or_default()), "{web}: {warnings}");
        }
    }

    #[test]
    fn hook_runs_once_or_per_replica() {
        for (scale, per_replica, replicas) in [(3, false, 1), (3, true, 3), (0, false, 0)] {
            let web = format!("scale: {scale}, pre_start: [{{per_replica: {per_replica}}}]");
            let stack = load(&web).unwrap();

            let mode = spec(&stack, "web-pre-start-1").mode.as_ref().unwrap();
            assert_eq!(mode.mode, Some(Mode::Replicated(ReplicatedMode { replicas })), "{web}");
        }
    }

    #[test]
    fn rejects_hook_per_replica_of_scheduled_job() {
        let error = load("x-shoal-schedule: '@daily', pre_start: [{per_replica: true}]");
        assert!(error.unwrap_err().contains("services.web.pre_start.per_replica"));
    }
}

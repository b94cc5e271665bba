//! Applies project defaults: resource names, the default network, attribute values, and implicit
//! dependencies on services whose namespaces or volumes are shared.

use shoal_proto::spec::namespace::NamespaceMode;

use crate::diagnostic::Log;
use crate::load::Scope;
use crate::syntax_tree::{Key, Map, Node, Origin, Value, weight_of};

/// Resource kinds whose default names are prefixed with the project name.
const PREFIXED_SECTIONS: [&str; 4] = ["networks", "volumes", "secrets", "configs"];

/// Sections whose entries are later resolved with the environment of the project that defined them.
const WITH_VARIABLES: [&str; 3] = ["services", "secrets", "configs"];

/// Resolves values that depend on the project's scope. Variables without a value come from its
/// environment, and the build context defaults to its directory.
pub(crate) fn apply_scope(project: &mut Node, scope: &Scope, log: &mut Log) {
    let is_included_project = scope.env_index > 0;
    if is_included_project {
        for kind in WITH_VARIABLES {
            let all = project.as_map_mut().and_then(|entries| entries.get_mut(kind));
            for node in all.into_iter().flat_map(Node::children_mut) {
                // Nodes from nested includes already have an environment index.
                if node.origin == Origin::Any {
                    node.origin = Origin::Environment(scope.env_index);
                }
            }
        }
    }

    let services = project.as_map_mut().and_then(|entries| entries.get_mut("services"));
    for service in services.into_iter().flat_map(Node::children_mut) {
        let Some(entries) = service.as_map_mut() else { continue };
        if let Some(variables) = entries.get_mut("environment").and_then(Node::as_map_mut) {
            pass_through(variables, scope, log);
        }

        let Some(build) = entries.get_mut("build") else { continue };
        build.set_default("context", || Value::text(&scope.dir));
        let arguments = build.as_map_mut().and_then(|build| build.get_mut("args"));
        if let Some(arguments) = arguments.and_then(Node::as_map_mut) {
            pass_through(arguments, scope, log);
            arguments.retain(|_, value| value.value != Value::Null);
        }
    }
}

/// Gives each variable without a value its value from the environment.
fn pass_through(variables: &mut Map, scope: &Scope, log: &mut Log) {
    for (key, node) in variables {
        if let (Value::Null, Some(value)) = (&node.value, scope.environment.get(&key.name))
            && log.charge(node.location, weight_of(value.len())).is_some()
        {
            node.value = Value::text(value);
        }
    }
}

/// Sets the project name, the defaults of each service, the default network and the resource names.
pub(crate) fn apply_defaults(project: &mut Node, name: &str) {
    let Some(entries) = project.as_map_mut() else { return };
    let location = entries.values().next().map(|node| node.location).unwrap_or_default();
    let key = Key { location, name: "name".to_owned() };
    entries.insert(key, Node::text(location, name));

    let mut is_default_used = false;
    for service in entries.get_mut("services").into_iter().flat_map(Node::children_mut) {
        apply_service_defaults(service);
        is_default_used |= attach_default_network(service);
    }
    if is_default_used && let Some(networks) = project.get_or_insert_map("networks") {
        let key = Key { location, name: "default".to_owned() };
        networks.entry(key).or_insert_with(|| Node::new(location, Value::Null));
    }

    let Some(entries) = project.as_map_mut() else { return };
    for kind in PREFIXED_SECTIONS {
        for (key, resource) in
            entries.get_mut(kind).and_then(Node::as_map_mut).into_iter().flatten()
        {
            if resource.value == Value::Null {
                resource.value = Value::Map(Map::new());
            }
            let is_external = resource.is_true("external");
            resource.set_default("name", || match is_external {
                true => Value::text(&key.name),
                false => Value::text(format!("{name}_{}", key.name)),
            });
        }
    }
}

/// Attaches a service without network settings to the default network. Returns whether the service
/// uses that network.
fn attach_default_network(service: &mut Node) -> bool {
    if service.get("provider").is_some() || service.get("network_mode").is_some() {
        return false;
    }
    let location = service.location;
    let Some(networks) = service.get_or_insert_map("networks") else { return false };
    if networks.is_empty() {
        let key = Key { location, name: "default".to_owned() };
        networks.insert(key, Node::new(location, Value::Null));
    }
    networks.contains_key("default")
}

fn apply_service_defaults(service: &mut Node) {
    let image = service.text_of("image").map(str::to_owned);
    if service.text_of("pull_policy") == Some("if_not_present") {
        replace(service, "pull_policy", Value::text("missing"));
    }
    add_implicit_dependencies(service);

    let Some(entries) = service.as_map_mut() else { return };
    for dependency in entries.get_mut("depends_on").into_iter().flat_map(Node::children_mut) {
        if dependency.value == Value::Null {
            dependency.value = Value::Map(Map::new());
        }
        dependency.set_default("condition", || Value::text("service_started"));
        dependency.set_default("required", || Value::Bool(true));
    }

    if let Some(build) = entries.get_mut("build") {
        apply_build_defaults(build);
    }

    for secret in entries.get_mut("secrets").into_iter().flat_map(Node::children_mut) {
        if secret.get("x-shoal-env").is_some() {
            continue;
        }
        let target = format!("/run/secrets/{}", secret.text_of("source").unwrap_or_default());
        secret.set_default("target", || Value::Text(target));
    }

    for hook in entries.get_mut("pre_start").into_iter().flat_map(Node::children_mut) {
        if let Some(image) = &image {
            hook.set_default("image", || Value::text(image));
        }
    }

    if let Some(Value::List(ports)) = entries.get_mut("ports").map(|ports| &mut ports.value) {
        for port in &mut *ports {
            port.set_default("mode", || Value::text("ingress"));
            port.set_default("protocol", || Value::text("tcp"));
        }
    }
}

fn replace(node: &mut Node, name: &str, value: Value) {
    if let Some(node) = node.as_map_mut().and_then(|entries| entries.get_mut(name)) {
        node.value = value;
    }
}

fn apply_build_defaults(build: &mut Node) {
    if build.get("dockerfile_inline").is_none() {
        build.set_default("dockerfile", || Value::text("Dockerfile"));
    }
    let Some(entries) = build.as_map_mut() else { return };
    // Match the output format of Docker Compose.
    if let Some(ssh) = entries.get_mut("ssh") {
        let keys = ssh.as_map().into_iter().flatten().map(|(key, path)| match path.as_text() {
            Some(path) => Node::text(key.location, format!("{}: {path}", key.name)),
            None => Node::text(key.location, &key.name),
        });
        ssh.value = Value::List(keys.collect());
    }
}

/// Adds the `depends_on` entries implied by `links`, shared namespaces and `volumes_from`.
fn add_implicit_dependencies(service: &mut Node) {
    // Each dependency's name, and whether its entry gets `restart: true`.
    let mut others: Vec<(String, bool)> = Vec::new();
    let texts = |name| service.get(name).map(Node::as_list).unwrap_or_default().iter();
    for link in texts("links").filter_map(Node::as_text) {
        others.push((link.split(':').next().unwrap_or(link).to_owned(), true));
    }
    for namespace in ["network_mode", "ipc", "pid", "uts", "cgroup"] {
        let shared =
            service.text_of(namespace).and_then(|text| NamespaceMode::parse(text).service());
        others.extend(shared.map(|other| (other.to_owned(), true)));
    }
    for volumes in texts("volumes_from").filter_map(Node::as_text) {
        if !volumes.starts_with("container:") {
            others.push((volumes.split(':').next().unwrap_or(volumes).to_owned(), false));
        }
    }

    if others.is_empty() {
        return;
    }
    let location = service.location;
    let Some(dependencies) = service.get_or_insert_map("depends_on") else { return };
    for (name, restart) in others {
        dependencies.entry(Key { location, name }).or_insert_with(|| {
            let restart = restart.then(|| ("restart".to_owned(), Value::Bool(true)));
            Node::map(location, restart)
        });
    }
}

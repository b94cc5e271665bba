//! Adapts the syntax tree of a template's compose file, and refuses what a template may not do.

use std::collections::{BTreeMap, BTreeSet};

use super::TemplateError;
use super::mounts::{Files, Mounts, file_path};
use super::ports;
use super::routes::{Route, Routes, secure_urls};
use crate::diagnostic::{Errors, Log};
use crate::interpolate::{interpolate, substitute};
use crate::syntax_tree::{Key, Map, Node, SourceLocation, Value};
use crate::{SourceFile, variable, yaml};

/// Maximum size of a compose file in nodes, after its aliases and variables are expanded.
const MAX_WEIGHT: usize = 20_000;
/// The network of Dokploy's proxy. Shoal's ingress needs none.
const PROXY_NETWORK: &str = "dokploy-network";
const ROUTES_KEY: &str = "x-shoal-ingress";
const READS_FILES: &str = "which could read your files";

/// The keys that a service may not have, each with the reason.
const REFUSED_KEYS: [(&str, &str); 6] = [
    ("build", "and a template must use published images"),
    ("credential_spec", READS_FILES),
    ("develop", READS_FILES),
    ("extends", READS_FILES),
    ("label_file", READS_FILES),
    (ROUTES_KEY, "and a template must declare its routes in config.domains"),
];

/// The settings to which a compose file is adapted.
pub(super) struct Context<'a> {
    pub(super) stack: &'a str,
    pub(super) env: &'a BTreeMap<String, String>,
    pub(super) files: &'a Files,
    pub(super) routes: &'a Routes,
    /// The addresses that may use the routes. Empty for all.
    pub(super) allow: &'a [String],
}

/// Parses a compose file. Anchors are expanded, so the extension fields that hold them are dropped.
pub(super) fn parse(text: &str) -> Result<Node, TemplateError> {
    let mut log = Log::default();
    let file = log.add_file(SourceFile::new("docker-compose.yml", text));
    let mut documents = yaml::parse(file, text, &mut log).unwrap_or_default();
    log.finish().map_err(|errors| invalid(&errors))?;

    let root = documents.pop().filter(|root| documents.is_empty() && root.weight() <= MAX_WEIGHT);
    let Some(mut root) = root.filter(|root| root.get("services").is_some()) else {
        return Err(TemplateError::unavailable(format!(
            "docker-compose.yml must be one document with services and at most {MAX_WEIGHT} values"
        )));
    };

    if let Some(entries) = root.as_map_mut() {
        entries.retain(|key, _| !key.name.starts_with("x-") || key.name.starts_with("x-shoal-"));
        entries.shift_remove("version");
        entries.shift_remove("name");
    }
    Ok(root)
}

/// Converts the first error of a compose file.
pub(super) fn invalid(errors: &Errors) -> TemplateError {
    let message = errors.as_slice().first().map_or("", |error| error.message.as_str());
    TemplateError::unavailable(format!("the compose file is invalid: {message}"))
}

/// Returns the names of the variables that the file interpolates or passes on.
pub(super) fn used_variables(root: &Node) -> BTreeSet<String> {
    let mut interpolated = BTreeMap::new();
    variable::collect(root, &mut interpolated);
    let mut names: BTreeSet<String> = interpolated.into_keys().collect();

    for (_, service) in section(root, "services") {
        let listed = service.get("environment").map(Node::as_list).unwrap_or_default();
        let bare = listed.iter().filter_map(Node::as_text).filter(|item| !item.contains('='));
        names.extend(bare.map(str::to_owned));

        let null = section(service, "environment").filter(|(_, node)| node.value == Value::Null);
        names.extend(null.map(|(key, _)| key.name.clone()));
    }
    for (_, payload) in section(root, "secrets").chain(section(root, "configs")) {
        names.extend(payload.text_of("environment").map(str::to_owned));
    }
    names
}

/// Adapts `root` to Shoal and to the user's values. Returns notes for the user.
pub(super) fn adapt(root: &mut Node, context: &Context<'_>) -> Result<Vec<String>, TemplateError> {
    refuse_unsafe_keys(root)?;
    check_expanded_size(root, context.env)?;
    for route in &context.routes.list {
        if section(root, "services").all(|(key, _)| key.name != route.service) {
            let reason = format!("config.domains names the unknown service {:?}", route.service);
            return Err(TemplateError::unavailable(reason));
        }
    }

    confine_objects(root, context)?;
    let notes = adapt_services(root, context)?;
    secure_variable_urls(root, context);

    if let Some(entries) = root.as_map_mut() {
        insert(entries, "name", literal(context.stack));
        entries.move_index(entries.len() - 1, 0);
    }
    Ok(notes)
}

/// Limits the sum of all interpolated values. [`resolve`] limits only each single value.
fn check_expanded_size(root: &Node, env: &BTreeMap<String, String>) -> Result<(), TemplateError> {
    let lookup = |name: &str| env.get(name).cloned();
    let mut expanded = root.clone();
    let mut log = Log::default();
    interpolate(&mut expanded, &lookup, &mut log);

    if log.is_too_large() || expanded.weight() > MAX_WEIGHT {
        return Err(TemplateError::unavailable(format!(
            "the variables in docker-compose.yml expand to more than {MAX_WEIGHT} values"
        )));
    }
    Ok(())
}

fn refuse_unsafe_keys(root: &Node) -> Result<(), TemplateError> {
    if root.get("include").is_some() {
        return Err(TemplateError::unavailable(format!("it uses include, {READS_FILES}")));
    }

    for (key, service) in section(root, "services") {
        if let Some((what, reason)) = refused_key(service) {
            let reason = format!("service {} uses {what}, {reason}", key.name);
            return Err(TemplateError::unavailable(reason));
        }
    }
    Ok(())
}

/// Returns the first setting of `service` that a template may not have, and the reason.
fn refused_key(service: &Node) -> Option<(&'static str, &'static str)> {
    let env_files = match service.get("env_file") {
        Some(Node { value: Value::List(items), .. }) => items.as_slice(),
        Some(single) => std::slice::from_ref(single),
        None => &[],
    };
    let is_own = |file: &Node| {
        matches!(file.as_text().or_else(|| file.text_of("path")), Some(".env" | "./.env"))
    };
    if !env_files.iter().all(is_own) {
        return Some(("an env_file other than .env", READS_FILES));
    }

    let options = service.get("security_opt").map(Node::as_list).unwrap_or_default();
    let may_name_file = |option: &str| match option.strip_prefix("seccomp") {
        Some(profile) => !matches!(profile, ":unconfined" | "=unconfined"),
        None => option.contains('$'),
    };
    if options.iter().filter_map(Node::as_text).any(may_name_file) {
        return Some(("a seccomp profile", READS_FILES));
    }
    REFUSED_KEYS.into_iter().find(|(key, _)| service.get(key).is_some())
}

/// Makes the volumes, networks, secrets and configs belong to the new stack alone.
fn confine_objects(root: &mut Node, context: &Context<'_>) -> Result<(), TemplateError> {
    for kind in ["volumes", "networks", "secrets", "configs"] {
        let Some(objects) = section_mut(root, kind) else { continue };
        objects.shift_remove(PROXY_NETWORK);

        for (key, object) in objects {
            if object.get("external").is_some_and(|node| node.value != Value::Bool(false)) {
                let reason = format!("it uses {kind}.{}, which is external to the stack", key.name);
                return Err(TemplateError::unavailable(reason));
            }
            if let Some(settings) = object.as_map_mut() {
                confine_object(settings, context)?;
            }
        }
    }
    Ok(())
}

fn confine_object(settings: &mut Map, context: &Context<'_>) -> Result<(), TemplateError> {
    settings.shift_remove("name");

    if let Some(written) = settings.get("file").and_then(Node::as_text) {
        let path = file_path(written)?;
        if !context.files.contains_key(&path) {
            let reason = format!("it uses the file {written}, which is not part of the template");
            return Err(TemplateError::unavailable(reason));
        }
        insert(settings, "file", literal(&format!("./files/{path}")));
    }

    // As in mounts, a later value could name a directory of the user.
    let Some(options) = settings.get_mut("driver_opts").and_then(Node::as_map_mut) else {
        return Ok(());
    };
    for option in options.values_mut() {
        if let Value::Text(text) = &option.value {
            option.value = literal(&resolve(text, context.env)?);
        }
    }
    if options.values().all(|option| option.as_text() == Some("")) {
        settings.shift_remove("driver_opts");
    }
    Ok(())
}

fn adapt_services(root: &mut Node, context: &Context<'_>) -> Result<Vec<String>, TemplateError> {
    let mut mounts = Mounts {
        files: context.files,
        env: context.env,
        declared: section(root, "volumes").map(|(key, _)| key.name.clone()).collect(),
        added: BTreeSet::new(),
        notes: Vec::new(),
    };

    for (key, service) in section_mut(root, "services").into_iter().flatten() {
        let Some(service) = service.as_map_mut() else { continue };
        let routes: Vec<&Route> =
            context.routes.list.iter().filter(|route| route.service == key.name).collect();
        let routed_ports: Vec<u16> = routes.iter().map(|route| route.port).collect();

        ports::restrict(service, &routed_ports, context.env)?;
        replace_proxy_network(service);
        for mount in service.get_mut("volumes").into_iter().flat_map(Node::children_mut) {
            mounts.rewrite(mount)?;
        }
        if !routes.is_empty() {
            let nodes = routes.iter().map(|route| route_node(route, context.allow));
            insert(service, ROUTES_KEY, Value::List(nodes.collect()));
        }
    }

    for key in &mounts.added {
        if let Some(volumes) = root.get_or_insert_map("volumes") {
            insert(volumes, key, Value::Map(Map::new()));
        }
    }
    Ok(mounts.notes)
}

/// Attaches `service` to the stack's default network in place of [`PROXY_NETWORK`].
fn replace_proxy_network(service: &mut Map) {
    let Some(networks) = service.get_mut("networks") else { return };
    match &mut networks.value {
        Value::Map(entries) => {
            if let Some(settings) = entries.shift_remove(PROXY_NETWORK) {
                insert(entries, "default", settings.value);
            }
        }
        Value::List(names) if names.iter().any(|name| name.as_text() == Some(PROXY_NETWORK)) => {
            names.retain(|name| !matches!(name.as_text(), Some(PROXY_NETWORK | "default")));
            names.push(Node::text(SourceLocation::default(), "default"));
        }
        _ => {}
    }
}

fn route_node(route: &Route, allow: &[String]) -> Node {
    let location = SourceLocation::default();
    let mut entries = Map::new();
    insert(&mut entries, "host", literal(&route.host));
    insert(&mut entries, "port", Value::Number(route.port.to_string()));

    if !route.path.is_empty() {
        insert(&mut entries, "path", literal(&route.path));
        if route.strips_path {
            insert(&mut entries, "strip_prefix", Value::Bool(true));
        }
    }
    if !allow.is_empty() {
        let addresses = allow.iter().map(|address| Node::new(location, literal(address)));
        insert(&mut entries, "allow", Value::List(addresses.collect()));
    }
    Node::new(location, Value::Map(entries))
}

/// Changes `http://${NAME}` to HTTPS for each variable whose value is a routed host.
fn secure_variable_urls(root: &mut Node, context: &Context<'_>) {
    for route in &context.routes.list {
        for (name, _) in context.env.iter().filter(|(_, value)| **value == route.host) {
            for reference in [format!("${{{name}}}"), format!("${name}")] {
                secure_urls_below(root, &reference, route.port);
            }
        }
    }
}

fn secure_urls_below(node: &mut Node, host: &str, port: u16) {
    if let Value::Text(text) = &mut node.value
        && text.contains(host)
    {
        *text = secure_urls(text, host, port);
    }
    for child in node.children_mut() {
        secure_urls_below(child, host, port);
    }
}

/// Returns the entries of the mapping under `name`.
pub(super) fn section<'a>(
    node: &'a Node,
    name: &str,
) -> impl Iterator<Item = (&'a Key, &'a Node)> + use<'a> {
    node.get(name).and_then(Node::as_map).into_iter().flatten()
}

fn section_mut<'a>(node: &'a mut Node, name: &str) -> Option<&'a mut Map> {
    node.as_map_mut()?.get_mut(name)?.as_map_mut()
}

/// Sets the entry `name`, which comes last if it is new.
pub(super) fn insert(entries: &mut Map, name: &str, value: Value) {
    let location = SourceLocation::default();
    entries.insert(Key { location, name: name.to_owned() }, Node::new(location, value));
}

/// Returns a value that is `text` after interpolation.
pub(super) fn literal(text: &str) -> Value {
    Value::Text(text.replace('$', "$$"))
}

/// Interpolates the variables of `env` in `text`.
pub(super) fn resolve(text: &str, env: &BTreeMap<String, String>) -> Result<String, TemplateError> {
    let lookup = |name: &str| env.get(name).cloned();
    substitute(text, &lookup, &mut Vec::new())
        .map_err(|error| TemplateError::unavailable(format!("cannot resolve {text}: {error}")))
}

//! The merged and fully resolved compose project.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use crate::diagnostic::{Log, MissingInput};
use crate::dotenv::{DotenvError, UnsetVariable};
use crate::environment::{Environment, Variables};
use crate::load::{Environments, ReadFile};
use crate::syntax_tree::{Key, Map, Node, Value, weight_of};
use crate::{defaults, dotenv, path, print, validate};

/// A seccomp profile that cannot be loaded.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum SeccompFileError {
    #[error(transparent)]
    Path(#[from] path::HomeNotSet),
    #[error(transparent)]
    Read(Arc<io::Error>),
    #[error("the profile was not loaded")]
    NotLoaded,
}

/// A resolved compose project in which every value keeps its source location. It serializes to the
/// same data as `docker compose config`.
#[derive(Debug, Clone)]
pub struct Project {
    pub(crate) name: String,
    /// The project directory.
    pub(crate) dir: String,
    /// Canonical tree, with short syntax expanded and defaults applied.
    pub(crate) root: Node,
    /// Services whose profiles are not active.
    pub(crate) inactive: Map,
    /// Environments for secrets and configs that are sourced from variables.
    pub(crate) environments: Environments,
    /// Contents of each seccomp profile, or the read error, keyed by the path in `security_opt`.
    pub(crate) seccomp: BTreeMap<String, Result<String, SeccompFileError>>,
    pub(crate) log: Log,
}

impl Project {
    /// Applies defaults and profiles, validates the project and reads referenced files. Errors go
    /// to the log.
    pub(crate) fn new(
        mut root: Node,
        name: String,
        profiles: &[String],
        dir: &str,
        environments: Environments,
        mut log: Log,
        files: ReadFile<'_>,
    ) -> Self {
        defaults::apply_defaults(&mut root, &name);

        let mut inactive = Map::new();
        let services = root.as_map_mut().and_then(|entries| entries.get_mut("services"));
        if let Some(services) = services.and_then(Node::as_map_mut) {
            let all = std::mem::take(services);
            let (active, others) =
                all.into_iter().partition(|(_, service)| is_active(service, profiles));
            *services = active;
            inactive = others;
        }
        validate::check(&root, &inactive, &mut log);

        let seccomp = BTreeMap::new();
        let mut project =
            Self { name, dir: dir.to_owned(), root, inactive, environments, seccomp, log };
        project.read_files(files);
        project.read_seccomp_profiles(dir, files);
        project
    }

    /// Returns the project name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the sorted names of all profiles that services declare, including inactive ones.
    #[must_use]
    pub fn profiles(&self) -> Vec<String> {
        let all = self.services().chain(&self.inactive);
        let lists = all.filter_map(|(_, service)| service.get("profiles"));
        let mut names: Vec<String> =
            lists.flat_map(Node::as_list).filter_map(Node::as_text).map(str::to_owned).collect();
        names.sort();
        names.dedup();
        names
    }

    /// Returns the profiles that a service declares, whether or not they are active.
    #[must_use]
    pub fn profiles_of(&self, service: &str) -> Vec<String> {
        let matching = self.services().chain(&self.inactive).filter(|(key, _)| key.name == service);
        let lists = matching.filter_map(|(_, node)| node.get("profiles"));
        lists.flat_map(Node::as_list).filter_map(Node::as_text).map(str::to_owned).collect()
    }

    /// Returns whether an active service lists the container port `port` in `ports` or `expose`.
    #[must_use]
    pub fn has_container_port(&self, service: &str, port: u32) -> bool {
        let Some(node) = self.root.get("services").and_then(|all| all.get(service)) else {
            return false;
        };
        let items = |key: &str| node.get(key).map(Node::as_list).unwrap_or_default();
        let published = items("ports").iter().filter_map(|item| item.text_of("target"));
        let exposed = items("expose").iter().filter_map(Node::as_text);
        published
            .chain(exposed)
            .any(|text| text.trim_end_matches("/tcp").parse::<u32>() == Ok(port))
    }

    /// Returns the keys of a top-level section, such as `services` or `volumes`.
    pub fn names(&self, kind: &str) -> Vec<&str> {
        let all = self.root.get(kind).and_then(Node::as_map).into_iter().flatten();
        all.map(|(key, _)| key.name.as_str()).collect()
    }

    /// Returns each service's image. A service with only `build` gets Docker Compose's default
    /// image name.
    pub fn images(&self) -> BTreeMap<&str, String> {
        let image = |name: &str, service: &Node| match service.text_of("image") {
            Some(image) if !image.is_empty() => image.to_owned(),
            _ => self.default_image_name(name),
        };
        self.services().map(|(key, node)| (key.name.as_str(), image(&key.name, node))).collect()
    }

    /// Returns the default image name for a service that has `build` but no `image`.
    pub(crate) fn default_image_name(&self, service: &str) -> String {
        // Service names allow uppercase letters, but image names do not (distribution/reference,
        // "path-component").
        format!("{}-{}", self.name, service.to_lowercase())
    }

    pub(crate) fn services(&self) -> impl Iterator<Item = (&Key, &Node)> {
        self.root.get("services").and_then(Node::as_map).into_iter().flatten()
    }

    /// Renders the project as YAML that loads to the same project. `$` is escaped as `$$`.
    #[must_use]
    pub fn to_yaml(&self) -> String {
        print::yaml(&self.root)
    }

    /// Merges `env_file:` into `environment:` and `label_file:` into `labels:`. Inline values take
    /// precedence.
    fn read_files(&mut self, files: ReadFile<'_>) {
        let Self { root, environments, log, .. } = self;
        let services = root.as_map_mut().and_then(|entries| entries.get_mut("services"));
        let services = services.and_then(Node::as_map_mut).into_iter().flatten();
        for (key, service) in services {
            let environment = environments.for_node(service);
            let mut reader = ServiceFileReader { name: &key.name, environment, log, files };
            reader.load_env_files(service);
            reader.load_label_files(service);
        }
    }

    /// Reads the seccomp profiles named in `security_opt`. Errors are stored and reported when a
    /// profile is used.
    fn read_seccomp_profiles(&mut self, dir: &str, files: ReadFile<'_>) {
        let options = self.services().filter_map(|(_, service)| service.get("security_opt"));
        let options = options.flat_map(Node::as_list).filter_map(Node::as_text);
        let named = options.filter_map(|option| option.strip_prefix("seccomp"));
        let named = named.filter_map(|rest| rest.strip_prefix(['=', ':']));
        let home = self.environments.root.peek("HOME").map(String::as_str);
        let read = |file: &str| {
            let path = path::absolute(dir, home, file)?;
            files(&path).map_err(|error| SeccompFileError::Read(Arc::new(error)))
        };
        let named: BTreeSet<&str> = named.filter(|file| *file != "unconfined").collect();
        self.seccomp = named.into_iter().map(|file| (file.to_owned(), read(file))).collect();
    }
}

/// Returns whether a service is enabled. A service without profiles always is, and the profile `""`
/// matches when no profile is selected.
fn is_active(service: &Node, profiles: &[String]) -> bool {
    let declared = service.get("profiles").map(Node::as_list).unwrap_or_default();
    let is_selected = |profile: &Node| match profile.as_text() {
        Some("") if profiles.is_empty() => true,
        name => profiles.iter().any(|selected| selected == "*" || name == Some(selected)),
    };
    declared.is_empty() || declared.iter().any(is_selected)
}

/// Reader for a service's `env_file` and `label_file` entries.
struct ServiceFileReader<'a> {
    name: &'a str,
    environment: &'a Environment,
    log: &'a mut Log,
    files: ReadFile<'a>,
}

impl ServiceFileReader<'_> {
    fn load_env_files(&mut self, service: &mut Node) {
        let Some(entries) = service.as_map_mut() else { return };
        let Some(files) = entries.swap_remove("env_file") else { return };
        let inline: Variables = entries
            .get("environment")
            .and_then(Node::as_map)
            .into_iter()
            .flatten()
            .filter_map(|(key, value)| Some((key.name.clone(), value.as_text()?.to_owned())))
            .collect();

        let mut from_files = Variables::new();
        let environment = self.environment;
        let lookup = |name: &str| environment.get(name).or_else(|| inline.get(name)).cloned();

        for file in files.as_list() {
            let format = file.text_of("format").unwrap_or_default();
            if let Some(node) = file.get("format").filter(|_| !["", "raw"].contains(&format)) {
                let rule = format!("invalid format {format:?}: use raw, or omit the format");
                self.log.error(node.location, format!("services.{}.env_file: {rule}", self.name));
            }

            let path = file.text_of("path");
            let Some(text) = self.read_file("env_file", file, path) else { continue };
            let copied = Cell::new(0);
            let result = match format {
                "raw" => dotenv::parse_raw(&text, &mut from_files, &lookup, &copied).map(|()| None),
                _ => dotenv::parse_counted(&text, &mut from_files, &lookup, &copied),
            };
            self.log.charge(file.location, weight_of(copied.get()));
            self.report("env_file", file, path, result);
        }
        insert_missing(service, "environment", from_files, self.log);
    }

    fn load_label_files(&mut self, service: &mut Node) {
        let Some(entries) = service.as_map_mut() else { return };
        let Some(files) = entries.swap_remove("label_file") else { return };
        let mut from_files = Variables::new();
        for file in files.as_list() {
            let Some(text) = self.read_file("label_file", file, file.as_text()) else { continue };
            let copied = Cell::new(0);
            let result = dotenv::parse_counted(&text, &mut from_files, &|_| None, &copied);
            self.log.charge(file.location, weight_of(copied.get()));
            self.report("label_file", file, file.as_text(), result);
        }
        insert_missing(service, "labels", from_files, self.log);
    }

    /// Reads a referenced file. On failure, returns `None` and reports an error unless the file is
    /// optional and missing.
    fn read_file(&mut self, kind: &str, file: &Node, path: Option<&str>) -> Option<String> {
        let path = path?;
        let is_required = file.get("required").is_none_or(|flag| flag.value != Value::Bool(false));
        match (self.files)(path) {
            // Each service reads its own copy, so charge for every read.
            Ok(text) => self.log.charge(file.location, weight_of(text.len())).map(|()| text),
            Err(error) if !is_required && error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                if error.kind() == io::ErrorKind::NotFound {
                    self.log.record_missing(MissingInput::File(path.to_owned()));
                }
                let message = format!("services.{}.{kind}: cannot read {path}: {error}", self.name);
                self.log.error(file.location, message);
                None
            }
        }
    }

    /// Reports a file's parse error or its unset-variable warnings.
    fn report(
        &mut self,
        kind: &str,
        file: &Node,
        path: Option<&str>,
        result: Result<Option<UnsetVariable>, DotenvError>,
    ) {
        let path = path.unwrap_or_default();
        match result {
            Ok(unset) => self.log.warn_unset(path, unset),
            Err(rule) => {
                if let Some(variable) = rule.missing_input() {
                    self.log.record_missing(variable);
                }
                let message = format!("services.{}.{kind}: {path}: {rule}", self.name);
                self.log.error(file.location, message);
            }
        }
    }
}

/// Adds values read from files to the service's mapping `name`, without overriding existing
/// entries.
fn insert_missing(service: &mut Node, name: &str, from_files: Variables, log: &mut Log) {
    let location = service.location;
    let weight = |(name, value): (&String, &String)| 1 + weight_of(name.len() + value.len());
    if from_files.is_empty() || log.charge(location, from_files.iter().map(weight).sum()).is_none()
    {
        return;
    }
    let Some(entries) = service.get_or_insert_map(name) else { return };
    for (name, value) in from_files {
        entries.entry(Key { location, name }).or_insert_with(|| Node::text(location, value));
    }
}

//! Builds one tree from the compose files. Each file is parsed, has its `include` and `extends`
//! resolved, and is merged over the earlier files.

mod extend;
mod include;
mod merge_included;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use crate::defaults::apply_scope;
use crate::diagnostic::Log;
use crate::environment::{Environment, Variables};
use crate::merge::{merge, strip_resets};
use crate::normalize::Reader;
use crate::spec::TOP_LEVEL;
use crate::syntax_tree::{Map, Node, Origin, SourceLocation, Tag, Value, weight_of};
use crate::{SourceFile, interpolate, path, yaml};

/// Callback that reads a file by its absolute path.
pub type ReadFile<'a> = &'a dyn Fn(&str) -> io::Result<String>;

/// Maximum nesting depth of `include` and `extends`.
const MAX_DEPTH: usize = 50;
/// Number of nodes charged per service for implicit defaults, such as its network.
const SERVICE_DEFAULTS_WEIGHT: usize = 12;

pub(crate) struct Loader<'a> {
    pub(crate) log: Log,
    files: ReadFile<'a>,
    /// Index of each loaded file, keyed by path.
    file_indexes: BTreeMap<String, u32>,
    /// Cache of `extends` base files, keyed by environment index and path.
    bases: BTreeMap<(usize, String), Node>,
    pub(crate) environments: Environments,
    /// Cache of included projects.
    included: BTreeMap<IncludeKey, Node>,
    /// The locations of the obsolete `version` keys.
    pub(crate) versions: Vec<SourceLocation>,
}

/// Cache key of an included project: parent environment index, directory, compose files and env
/// files.
type IncludeKey = (usize, String, Vec<String>, Vec<String>);

/// The environments of the root project and of the projects it includes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Environments {
    /// Environment of the root project (index 0).
    pub(crate) root: Arc<Environment>,
    /// Environments of included projects that define additional variables, indexed from 1.
    included: Vec<Arc<Environment>>,
}

impl Environments {
    /// Returns the environment of the project that defined a service, secret or config.
    pub(crate) fn for_node(&self, node: &Node) -> &Environment {
        let included = match node.origin {
            // Index 0 is the root project, for which the lookup finds nothing.
            Origin::Environment(number) => self.included.get(number.wrapping_sub(1)),
            Origin::Any | Origin::Project => None,
        };
        included.unwrap_or(&self.root)
    }
}

/// The context in which a file's paths and variables are resolved.
#[derive(Clone)]
pub(crate) struct Scope {
    /// Base directory for relative paths.
    pub(crate) dir: String,
    pub(crate) environment: Arc<Environment>,
    /// Index of `environment` in the loader's [`Environments`].
    pub(crate) env_index: usize,
    /// Chain of included files leading to this file, outermost first.
    pub(crate) include_chain: Vec<String>,
}

impl<'a> Loader<'a> {
    pub(crate) fn new(files: ReadFile<'a>) -> Self {
        Self {
            log: Log::default(),
            versions: Vec::new(),
            files,
            file_indexes: BTreeMap::new(),
            bases: BTreeMap::new(),
            environments: Environments::default(),
            included: BTreeMap::new(),
        }
    }

    /// Creates the scope of the root project.
    pub(crate) fn root_scope(&mut self, dir: &str, variables: Variables) -> Scope {
        let environment = Arc::new(Environment::new(variables));
        self.environments.root = Arc::clone(&environment);
        Scope { dir: dir.to_owned(), environment, env_index: 0, include_chain: Vec::new() }
    }

    /// Registers a file and returns its documents, not yet interpolated. Returns `None` for invalid
    /// YAML.
    pub(crate) fn parse(&mut self, file: SourceFile) -> Option<Vec<Node>> {
        let file = self.log.add_file(file);
        self.documents(file)
    }

    fn documents(&mut self, file: u32) -> Option<Vec<Node>> {
        let text = Arc::clone(&self.log.source(file).text);
        yaml::parse(file, &text, &mut self.log)
    }

    /// Loads the file at `path` and returns its index. On failure, reports an error at `location`
    /// and returns `None`.
    fn open(&mut self, location: SourceLocation, at: &str, path: &str) -> Option<u32> {
        if let Some(file) = self.file_indexes.get(path).copied() {
            // The file is parsed again, so it counts against the size budget again.
            self.log.charge(location, weight_of(self.log.source(file).text.len()))?;
            return Some(file);
        }
        if path::is_remote_file(path) {
            let rule = "is a remote file, which is not supported";
            let want = "download it and use the local path";
            self.log.error(location, format!("{at}: {path} {rule}; {want}"));
            return None;
        }
        match (self.files)(path) {
            Ok(text) => {
                self.log.charge(location, weight_of(text.len()))?;
                let file = self.log.add_file(SourceFile::new(path, text));
                self.file_indexes.insert(path.to_owned(), file);
                Some(file)
            }
            Err(error) => {
                self.log.error(location, format!("{at}: cannot read {path}: {error}"));
                None
            }
        }
    }

    /// Merges the documents into one project, with later documents overriding earlier ones.
    pub(crate) fn project(&mut self, documents: Vec<Node>, scope: &Scope) -> Node {
        let location = documents.first().map(|document| document.location).unwrap_or_default();
        let mut project = Node::new(location, Value::Null);
        for document in documents {
            let document = self.read(document, scope);
            let mut document = self.include(document, scope);
            self.extend(&mut document, scope);
            project = merge(&TOP_LEVEL, project, document);
        }
        strip_resets(&mut project);

        let services = project.get("services").and_then(Node::as_map).map_or(0, Map::len);
        if self.log.charge(location, services * SERVICE_DEFAULTS_WEIGHT).is_none() {
            return project;
        }
        apply_scope(&mut project, scope, &mut self.log);
        project
    }

    /// Interpolates variables and expands short syntax.
    fn read(&mut self, mut document: Node, scope: &Scope) -> Node {
        let services = document.as_map().and_then(|entries| entries.get("services"));
        if let Some(node) =
            services.filter(|section| section.value == Value::Null && section.tag == Tag::Merged)
        {
            self.log.error(node.location, "services: expected a mapping, found nothing");
        }

        let lookup = |name: &str| scope.environment.get(name).cloned();
        interpolate::interpolate(&mut document, &lookup, &mut self.log);
        let mut reader = Reader {
            log: &mut self.log,
            dir: &scope.dir,
            home: scope.environment.peek("HOME").cloned(),
            path: String::new(),
        };
        reader.read(&TOP_LEVEL, &mut document);

        let version = document.as_map_mut().and_then(|entries| entries.swap_remove("version"));
        if let Some(version) = version {
            self.versions.push(version.location);
        }
        document
    }
}

//! Builds one tree from the compose files. Each file is parsed, has its `include` and `extends`
//! resolved, and is merged over the earlier files.

mod extend;
mod import;
mod include;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use crate::defaults::settle;
use crate::diagnostic::Log;
use crate::merge::{merge, strip};
use crate::normalize::Reader;
use crate::spec::TOP;
use crate::tree::{Map, Node, Origin, Place, Tag, Value, weight_of};
use crate::{SourceFile, interpolate, path, yaml};

pub(crate) type Environment = BTreeMap<String, String>;

/// Callback that reads a file by its absolute path.
pub type ReadFile<'a> = &'a dyn Fn(&str) -> io::Result<String>;

/// Maximum nesting depth of `include` and `extends`.
const MAX_DEPTH: usize = 50;
/// Number of nodes charged per service for implicit defaults, such as its network.
const OF_A_SERVICE: usize = 12;

pub(crate) struct Loader<'a> {
    pub(crate) log: Log,
    files: ReadFile<'a>,
    /// Index of each loaded file, keyed by path.
    numbers: BTreeMap<String, u32>,
    /// Cache of `extends` base files, keyed by environment index and path.
    bases: BTreeMap<(usize, String), Node>,
    pub(crate) environments: Environments,
    /// Cache of included projects.
    included: BTreeMap<Included, Node>,
}

/// Cache key of an included project: parent environment index, directory, compose files and env
/// files.
type Included = (usize, String, Vec<String>, Vec<String>);

/// The environments of the root project and of the projects it includes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Environments {
    /// Environment of the root project (index 0).
    pub(crate) own: Arc<Environment>,
    /// Environments of included projects that define additional variables, indexed from 1.
    included: Vec<Arc<Environment>>,
}

impl Environments {
    /// Returns the environment of the project that defined a service, secret or config.
    pub(crate) fn of(&self, node: &Node) -> &Environment {
        let included = match node.origin {
            Origin::Environment(number) => self.included.get(number.wrapping_sub(1)),
            Origin::Any | Origin::Project => None,
        };
        included.unwrap_or(&self.own)
    }
}

/// The context in which a file's paths and variables are resolved.
#[derive(Clone)]
pub(crate) struct Scope {
    /// Base directory for relative paths.
    pub(crate) folder: String,
    pub(crate) environment: Arc<Environment>,
    /// Index of `environment` in the loader's [`Environments`].
    pub(crate) number: usize,
    /// Chain of included files leading to this file, outermost first.
    pub(crate) trail: Vec<String>,
}

impl<'a> Loader<'a> {
    pub(crate) fn new(files: ReadFile<'a>) -> Self {
        Self {
            log: Log::default(),
            files,
            numbers: BTreeMap::new(),
            bases: BTreeMap::new(),
            environments: Environments::default(),
            included: BTreeMap::new(),
        }
    }

    /// Creates the scope of the root project.
    pub(crate) fn scope(&mut self, folder: &str, environment: Environment) -> Scope {
        let environment = Arc::new(environment);
        self.environments.own = Arc::clone(&environment);
        Scope { folder: folder.to_owned(), environment, number: 0, trail: Vec::new() }
    }

    /// Registers a file and returns its documents, not yet interpolated. Returns `None` for invalid
    /// YAML.
    pub(crate) fn parse(&mut self, file: SourceFile) -> Option<Vec<Node>> {
        let file = self.log.file(file);
        self.documents(file)
    }

    fn documents(&mut self, file: u32) -> Option<Vec<Node>> {
        let text = Arc::clone(&self.log.source(file).text);
        yaml::parse(file, &text, &mut self.log)
    }

    /// Loads the file at `path` and returns its index. On failure, reports an error at `place` and
    /// returns `None`.
    fn open(&mut self, place: Place, at: &str, path: &str) -> Option<u32> {
        if let Some(file) = self.numbers.get(path) {
            return Some(*file);
        }
        if path::is_elsewhere(path) {
            let rule = "is a remote file, which is not supported";
            let want = "download it and use the local path";
            self.log.error(place, format!("{at}: {path} {rule}; {want}"));
            return None;
        }
        match (self.files)(path) {
            Ok(text) => {
                self.log.admit(place, weight_of(text.len()))?;
                let file = self.log.file(SourceFile::new(path, text));
                self.numbers.insert(path.to_owned(), file);
                Some(file)
            }
            Err(error) => {
                self.log.error(place, format!("{at}: cannot read {path}: {error}"));
                None
            }
        }
    }

    /// Merges the documents into one project, with later documents overriding earlier ones.
    pub(crate) fn project(&mut self, documents: Vec<Node>, scope: &Scope) -> Node {
        let place = documents.first().map(|document| document.place).unwrap_or_default();
        let mut project = Node::new(place, Value::Null);
        for document in documents {
            let document = self.read(document, scope);
            let mut document = self.include(document, scope);
            self.extend(&mut document, scope);
            project = merge(&TOP, project, document);
        }
        strip(&mut project);
        let services = project.get("services").and_then(Node::as_map).map_or(0, Map::len);
        if self.log.admit(place, services * OF_A_SERVICE).is_none() {
            return project;
        }
        settle(&mut project, scope, &mut self.log);
        project
    }

    /// Interpolates variables and expands short syntax.
    fn read(&mut self, mut document: Node, scope: &Scope) -> Node {
        let services = document.as_map().and_then(|entries| entries.get("services"));
        if let Some(node) = services.filter(|it| it.value == Value::Null && it.tag == Tag::Merged) {
            self.log.error(node.place, "services: expected a mapping, found nothing");
        }
        let lookup = |name: &str| scope.environment.get(name).cloned();
        interpolate::interpolate(&mut document, &lookup, &mut self.log);
        let mut reader = Reader {
            log: &mut self.log,
            folder: &scope.folder,
            home: lookup("HOME"),
            path: String::new(),
        };
        reader.read(&TOP, &mut document);
        let version = document.as_map_mut().and_then(|entries| entries.swap_remove("version"));
        if let Some(version) = version {
            let rule = "version: is obsolete and has no effect; it can be removed";
            self.log.warn(version.place, rule);
        }
        document
    }
}

//! From texts to one tree: each file is read, what it includes goes below it, its services get what
//! they extend, and it goes over the files before.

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

/// Gives the text of a file by its absolute path.
pub type ReadFile<'a> = &'a dyn Fn(&str) -> io::Result<String>;

/// Files that name others that name others are followed so far.
const MAX_DEPTH: usize = 50;
/// Values that each service has without saying so, such as its network.
const OF_A_SERVICE: usize = 12;

pub(crate) struct Loader<'a> {
    pub(crate) log: Log,
    files: ReadFile<'a>,
    /// Numbers of the files that were read, by their paths.
    numbers: BTreeMap<String, u32>,
    /// Files that services are extended from, by their variables and paths.
    bases: BTreeMap<(usize, String), Node>,
    pub(crate) environments: Environments,
    /// Projects that were included, by what they depend on.
    included: BTreeMap<Included, Node>,
}

/// What an included project depends on: the number of the variables around it, its folder, its files and its env
/// files.
type Included = (usize, String, Vec<String>, Vec<String>);

/// What a project's variables are.
#[derive(Debug, Clone, Default)]
pub(crate) struct Environments {
    /// Those of the project itself, which has number 0.
    pub(crate) own: Arc<Environment>,
    /// Those of included projects that have more, from 1.
    included: Vec<Arc<Environment>>,
}

impl Environments {
    /// Those that a service, secret or config is read with, which may have been included.
    pub(crate) fn of(&self, node: &Node) -> &Environment {
        let included = match node.origin {
            Origin::Environment(number) => self.included.get(number.wrapping_sub(1)),
            Origin::Any | Origin::Project => None,
        };
        included.unwrap_or(&self.own)
    }
}

/// What the words of a file depend on.
#[derive(Clone)]
pub(crate) struct Scope {
    /// Relative paths are from here.
    pub(crate) folder: String,
    pub(crate) environment: Arc<Environment>,
    /// The environment's, among those of the loader.
    pub(crate) number: usize,
    /// The files that include this one, from the first on.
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

    /// That of the project itself.
    pub(crate) fn scope(&mut self, folder: &str, environment: Environment) -> Scope {
        let environment = Arc::new(environment);
        self.environments.own = Arc::clone(&environment);
        Scope { folder: folder.to_owned(), environment, number: 0, trail: Vec::new() }
    }

    /// Keeps a file, and gives what is written in it, variables and all; none for what is no YAML.
    pub(crate) fn parse(&mut self, file: SourceFile) -> Option<Vec<Node>> {
        let file = self.log.file(file);
        self.documents(file)
    }

    fn documents(&mut self, file: u32) -> Option<Vec<Node>> {
        let text = Arc::clone(&self.log.source(file).text);
        yaml::parse(file, &text, &mut self.log)
    }

    /// The file with this path; none, with an error at `place`, when it can't be read.
    fn open(&mut self, place: Place, at: &str, path: &str) -> Option<u32> {
        if let Some(file) = self.numbers.get(path) {
            return Some(*file);
        }
        if path::is_elsewhere(path) {
            let rule = "is elsewhere, and only files of this machine are read";
            let want = "fetch it, and name the copy";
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
                self.log.error(place, format!("{at}: can't read {path}: {error}"));
                None
            }
        }
    }

    /// What the documents say together, each going over those before.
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

    /// Replaces variables and short forms.
    fn read(&mut self, mut document: Node, scope: &Scope) -> Node {
        let services = document.as_map().and_then(|entries| entries.get("services"));
        if let Some(node) = services.filter(|it| it.value == Value::Null && it.tag == Tag::Merged) {
            self.log.error(node.place, "services: want a mapping, found nothing");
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
            let rule = "version: is obsolete and has no effect; it can be taken out";
            self.log.warn(version.place, rule);
        }
        document
    }
}

//! Resolves `include:`. Each included project is loaded with its own directory and environment.

use std::cell::Cell;
use std::io::ErrorKind;
use std::sync::Arc;

use super::merge_included::merge_over_included;
use super::{Loader, MAX_DEPTH, Scope};
use crate::environment::{Environment, Variables};
use crate::syntax_tree::{Map, Node, Value, weight_of};
use crate::{dotenv, path};

/// Maximum number of included projects. Including the same files with different environments can
/// grow exponentially.
const MAX_INCLUDES: usize = 1000;
/// Sections imported from an included project.
const IMPORTED_SECTIONS: [&str; 6] =
    ["services", "volumes", "networks", "secrets", "configs", "models"];

impl Loader<'_> {
    pub(super) fn include(&mut self, mut document: Node, scope: &Scope) -> Node {
        let Value::Map(entries) = &mut document.value else { return document };
        let Some(included) = entries.swap_remove("include") else { return document };
        let mut all = Map::new();
        for entry in included.as_list() {
            if let Some(project) = self.load_include(entry, scope) {
                self.import(&mut all, project);
            }
        }
        merge_over_included(all, document)
    }

    fn load_include(&mut self, entry: &Node, scope: &Scope) -> Option<Node> {
        let texts = |name: &str| entry.get(name).map(Node::as_list).unwrap_or_default();
        let paths: Vec<&str> = texts("path").iter().filter_map(Node::as_text).collect();
        let Some(first) = paths.first().copied() else {
            self.log.error(entry.location, "include.path: is missing");
            return None;
        };
        if scope.include_chain.iter().any(|file| file == first) {
            let chain = scope.include_chain.join(" -> ");
            let rule = format!("include cycle detected: {chain} -> {first}");
            self.log.error(entry.location, format!("include: {rule}"));
            return None;
        }
        if scope.include_chain.len() > MAX_DEPTH {
            let rule = format!("the includes are nested more than {MAX_DEPTH} levels deep");
            self.log.error(entry.location, format!("include: {rule}"));
            return None;
        }

        let explicit_dir = entry.text_of("project_directory");
        let dir = explicit_dir.unwrap_or_else(|| path::parent(first)).to_owned();
        let owned = |texts: &[Node]| -> Vec<String> {
            texts.iter().filter_map(Node::as_text).map(str::to_owned).collect()
        };
        let cache_key =
            (scope.env_index, dir.clone(), owned(texts("path")), owned(texts("env_file")));
        if let Some(project) = self.included.get(&cache_key) {
            self.log.charge(entry.location, project.weight())?;
            return Some(project.clone());
        }
        if self.included.len() == MAX_INCLUDES {
            self.log.error(
                entry.location,
                format!("include: more than {MAX_INCLUDES} projects are included"),
            );
            return None;
        }

        let variables = self.load_env_files(entry, texts("env_file"), &dir, scope)?;
        let mut include_chain = scope.include_chain.clone();
        include_chain.push(first.to_owned());
        let mut documents = Vec::new();
        for path in paths {
            let file = self.open(entry.location, "include", path)?;
            documents.extend(self.documents(file)?);
        }

        let (environment, env_index) = self.extend_environment(variables, scope);
        if env_index != scope.env_index {
            self.log.charge(entry.location, environment.weight())?;
        }
        let scope = Scope { dir, environment, env_index, include_chain };
        let mut project = self.project(documents, &scope);

        if let Value::Map(entries) = &mut project.value {
            entries.retain(|key, _| IMPORTED_SECTIONS.contains(&key.name.as_str()));
        }
        // The cached copy also counts toward the size limit.
        self.log.charge(entry.location, project.weight())?;
        self.included.insert(cache_key, project.clone());
        Some(project)
    }

    /// Adds an included project's variables to the parent environment, which takes precedence.
    /// Returns the result and its index.
    fn extend_environment(
        &mut self,
        mut own: Variables,
        scope: &Scope,
    ) -> (Arc<Environment>, usize) {
        own.retain(|name, _| scope.environment.peek(name).is_none());
        if own.is_empty() {
            return (Arc::clone(&scope.environment), scope.env_index);
        }
        let environment = Arc::new(scope.environment.with_defaults(own));
        self.environments.included.push(Arc::clone(&environment));
        (environment, self.environments.included.len())
    }

    /// Loads an included project's env files, or by default the `.env` file in its directory.
    fn load_env_files(
        &mut self,
        entry: &Node,
        files: &[Node],
        dir: &str,
        scope: &Scope,
    ) -> Option<Variables> {
        let default_file = Node::text(entry.location, format!("{dir}/.env"));
        let is_explicit = !files.is_empty();
        let files = if is_explicit { files } else { std::slice::from_ref(&default_file) };

        let mut own = Variables::new();
        for file in files {
            let path = file.as_text().unwrap_or_default();
            let text = match (self.files)(path) {
                Ok(text) => text,
                Err(error) if !is_explicit && is_absent(error.kind()) => continue,
                Err(error) => {
                    if error.kind() == ErrorKind::NotFound {
                        self.log.record_missing(crate::MissingInput::File(path.to_owned()));
                    }
                    let rule = format!("include.env_file: cannot read {path}: {error}");
                    self.log.error(file.location, rule);
                    return None;
                }
            };

            let outside = |name: &str| scope.environment.get(name).cloned();
            self.log.charge(file.location, weight_of(text.len()))?;
            // The project inherits every variable anyway, so a bare name must not count as a use.
            let text = dotenv::without_bare_names(&text);
            let copied = Cell::new(0);
            let parsed = dotenv::parse_counted(&text, &mut own, &outside, &copied);
            self.log.charge(file.location, weight_of(copied.get()))?;
            match parsed {
                Ok(unset) => self.log.warn_unset(path, unset),
                Err(rule) => {
                    if let Some(variable) = rule.missing_input() {
                        self.log.record_missing(variable);
                    }
                    self.log.error(file.location, format!("include.env_file: {path}: {rule}"));
                    return None;
                }
            }
        }
        Some(own)
    }
}

/// Returns whether `error` means that there is no `.env` file. This includes a directory, since
/// Python virtual environments are often named `.env`.
fn is_absent(error: ErrorKind) -> bool {
    matches!(error, ErrorKind::NotFound | ErrorKind::IsADirectory)
}

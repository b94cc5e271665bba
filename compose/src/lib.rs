//! Loads compose files into a project and converts the project to a stack spec.
//!
//! This crate performs no I/O. File contents, the environment and the working directory are
//! arguments, and referenced files are read through a callback. Callers get the text of every file
//! from [`text::decode`].
//!
//! 1. [`yaml`] parses each file into a [`syntax_tree`] of nodes with source locations and tags.
//! 2. [`load`] substitutes variables ([`interpolate`]), normalizes values ([`mod@normalize`])
//!    against the schema ([`spec`]), expands short syntax ([`short_syntax`]), and resolves
//!    `include` and `extends`.
//! 3. [`merge`] combines the files according to the same schema.
//! 4. [`Project`] applies defaults ([`defaults`]), validates the result ([`validate`]) and can
//!    render it ([`print`]).
//! 5. [`stack`] builds the spec to deploy. Only this step rejects input that the Compose
//!    Specification allows.
//!
//! [`catalog`] creates such files from a template. [`template`] and [`dotenv`] edit their values.
//!
//! Unrecognized input is always reported as an error with its location, never ignored.

pub mod catalog;
mod data_policy;
mod defaults;
mod diagnostic;
pub mod dotenv;
mod environment;
mod go_format;
mod interpolate;
mod load;
mod mapping_reader;
mod merge;
mod name;
mod normalize;
mod number;
mod path;
mod print;
mod project;
mod service;
mod shellwords;
mod short_syntax;
mod spec;
mod stack;
mod syntax_tree;
pub mod template;
pub mod text;
mod validate;
mod value_error;
mod variable;
mod yaml;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

pub use diagnostic::{Diagnostic, Errors, MissingInput};
pub use load::ReadFile;
pub use name::normalize_project_name;
pub use path::{clean as clean_path, is_remote_file};
pub use project::Project;
pub use spec::json_schema;
pub use stack::{PayloadFile, ProjectPath, ServiceBuild, Stack};
pub use variable::Variable;

use load::Loader;

/// The path and contents of an input file.
#[derive(Debug, Clone)]
pub struct SourceFile {
    /// Path as specified by the user, shown in diagnostics.
    pub path: String,
    /// Contents of the file.
    pub text: Arc<str>,
}

impl SourceFile {
    /// Creates a source file from its path and contents.
    pub fn new(path: impl Into<String>, text: impl Into<Arc<str>>) -> Self {
        Self { path: path.into(), text: text.into() }
    }
}

/// Options for loading a compose project.
#[derive(Debug, Clone)]
pub struct LoadOptions<'a> {
    /// Explicit project name. Overrides `COMPOSE_PROJECT_NAME`, which in turn overrides `name:` in
    /// the files.
    pub project_name: Option<&'a str>,
    /// Fallback project name, usually the directory name. It is normalized before use.
    pub default_name: &'a str,
    /// Absolute directory against which relative paths are resolved.
    pub working_dir: &'a str,
    /// Environment used for `${…}` interpolation and pass-through variables.
    pub environment: &'a BTreeMap<String, String>,
    /// Active profiles; `*` enables all. Services that have only inactive profiles are excluded.
    pub profiles: &'a [String],
}

/// A successfully loaded project and its warnings.
#[derive(Debug, Clone)]
pub struct LoadedProject {
    /// The merged project.
    pub project: Project,
    /// Warnings to show to the user.
    pub warnings: Vec<Diagnostic>,
}

/// Loads and merges compose files, with later files overriding earlier ones. Referenced files are
/// read through `read`.
///
/// # Errors
///
/// Returns all syntax and validation errors with their source locations.
pub fn load(
    files: Vec<SourceFile>,
    options: &LoadOptions<'_>,
    read: ReadFile<'_>,
) -> Result<LoadedProject, Errors> {
    let (mut project, versions) = resolve(files, options, read)?;
    // The key is harmless, so a deploy does not mention it.
    for location in versions {
        project.log.warn(location, "version: is obsolete and has no effect; it can be removed");
    }

    let warnings = project.log.finish()?;
    Ok(LoadedProject { project, warnings })
}

/// Loads and merges compose files and converts the project to a deployable stack.
///
/// # Errors
///
/// Returns all syntax errors, validation errors and uses of unsupported features, with their source
/// locations.
pub fn load_stack(
    files: Vec<SourceFile>,
    options: &LoadOptions<'_>,
    read: ReadFile<'_>,
) -> Result<Stack, Errors> {
    // Keep a copy of every file that is read, for `Stack::texts`.
    let texts = RefCell::new(BTreeMap::new());
    let read = |path: &str| {
        read(path).inspect(|text| drop(texts.borrow_mut().insert(path.to_owned(), text.clone())))
    };
    let (mut project, _) = resolve(files, options, &read)?;

    let mut log = std::mem::take(&mut project.log);
    if log.is_too_large() {
        return Err(log.finish().err().unwrap_or_default());
    }

    let stack::ConvertedStack { spec, files, paths, builds } = stack::read(&project, &mut log);
    let warnings = log.finish()?;
    // Keep the source files so that later diagnostics can show source lines.
    project.log = log;
    Ok(Stack { spec, files, paths, builds, warnings, texts: texts.into_inner(), project })
}

/// Returns the project's name without loading the rest of it, which may need unset variables.
///
/// # Errors
///
/// Returns an error if a file is not valid YAML, or if the name is invalid.
pub fn project_name(
    files: Vec<SourceFile>,
    options: &LoadOptions<'_>,
    read: ReadFile<'_>,
) -> Result<String, Errors> {
    let mut loader = Loader::new(read);
    let documents: Vec<_> =
        files.into_iter().filter_map(|file| loader.parse(file)).flatten().collect();
    let name = name::project_name(&documents, options, &mut loader.log);
    loader.log.finish().map(|_| name.unwrap_or_default())
}

/// Returns the variables that the files reference, whether or not they are set.
///
/// # Errors
///
/// Returns an error if a file is not valid YAML.
pub fn variables(
    files: Vec<SourceFile>,
    read: ReadFile<'_>,
) -> Result<BTreeMap<String, Variable>, Errors> {
    let mut loader = Loader::new(read);
    let mut variables = BTreeMap::new();
    for file in files {
        let documents = loader.parse(file).into_iter().flatten();
        documents.for_each(|document| variable::collect(&document, &mut variables));
    }
    loader.log.finish().map(|_| variables)
}

/// Merges `files` into a project. Fails only on invalid or empty YAML; other errors go to the
/// project's log. Also returns the locations of the `version` keys.
fn resolve(
    files: Vec<SourceFile>,
    options: &LoadOptions<'_>,
    read: ReadFile<'_>,
) -> Result<(Project, Vec<syntax_tree::SourceLocation>), Errors> {
    let mut loader = Loader::new(read);
    loader.log.hide_secrets(options.environment);
    // Parse every file before checking for failures, so that all syntax errors are reported.
    let parsed: Vec<_> = files.into_iter().map(|file| loader.parse(file)).collect();
    let documents: Option<Vec<_>> = parsed.into_iter().collect();
    let documents = documents.map(|all| all.into_iter().flatten().collect::<Vec<_>>());
    let documents = match documents {
        Some(documents) if !documents.is_empty() => documents,
        documents => {
            if documents.is_some() {
                let rule = "the file is empty; a compose file needs a services section";
                loader.log.error(syntax_tree::SourceLocation { file: 0, line: 1, column: 1 }, rule);
            }
            return Err(loader.log.finish().err().unwrap_or_default());
        }
    };

    let name = name::project_name(&documents, options, &mut loader.log).unwrap_or_default();
    let mut environment = options.environment.clone();
    environment.insert("COMPOSE_PROJECT_NAME".to_owned(), name.clone());
    let scope = loader.root_scope(options.working_dir, environment);

    let root = loader.project(documents, &scope);
    if root.value == syntax_tree::Value::Null {
        loader.log.error(
            root.location,
            "the merged project is empty; a compose file needs a services section",
        );
    }

    let Loader { log, environments, versions, .. } = loader;
    let dir = options.working_dir;
    Ok((Project::new(root, name, options.profiles, dir, environments, log, read), versions))
}

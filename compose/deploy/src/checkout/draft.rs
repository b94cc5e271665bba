//! Loads a commit, and finds all variables and files that it lacks.
//!
//! One missing input can hide another, so the project is loaded again with a placeholder for each,
//! until nothing new is found. A project with placeholders is only ever previewed.

use std::io::ErrorKind;
use std::os::fd::OwnedFd;

use shoal_compose::{MissingInput, Stack};
use shoal_proto::v1::{GitMissingInputs, MissingVariable, ProjectFile, StackSource};
use tonic::Status;

use super::tree::{Observer, ROOT};
use super::{Additions, Checkout};
use crate::upload::{PARSER, trial};
use crate::{DeployError, ProjectSource, project_mounts, relative};

/// Maximum number of times that a project is loaded.
const MAX_ROUNDS: usize = 8;
/// The contents of a missing file. They are valid as an env file and as a secret.
const PLACEHOLDER_FILE: &[u8] = b"#\n";

/// A commit's project, as far as it can be loaded.
pub(super) struct Draft {
    /// The project. It has placeholders, or is `None`, only if `missing` lacks values.
    pub(super) project: Option<(Checkout, Stack)>,
    /// The missing variables and files.
    pub(super) missing: GitMissingInputs,
}

impl Draft {
    /// Returns the project if it has no placeholders.
    pub(super) fn complete_project(&self) -> Option<&(Checkout, Stack)> {
        self.project.as_ref().filter(|_| !self.missing.lacks_values())
    }
}

/// Parses the projects in one archive.
pub(super) struct Parser<'a> {
    pub(super) stack: &'a str,
    pub(super) additions: &'a Additions,
    pub(super) archive: OwnedFd,
    pub(super) limit: &'a trial::ParserLimit,
    pub(super) observer: Observer,
}

impl Parser<'_> {
    pub(super) async fn parse(
        &self,
        settings: StackSource,
    ) -> Result<(Checkout, Stack), DeployError> {
        let archive =
            || self.archive.try_clone().map_err(|error| Status::unavailable(error.to_string()));

        // A process with limits parses the commit first, so that it cannot exhaust this one's memory.
        let _permit = PARSER.acquire().await;
        trial::check(self.stack, &settings, Some((archive()?, self.additions)), self.limit)?;
        Checkout::parse(
            self.stack,
            settings,
            self.additions,
            archive()?,
            Some(self.observer.clone()),
        )
    }
}

/// Loads the project that `settings` selects with `parse`.
///
/// # Errors
/// Fails if the project is invalid although no variable or file is missing.
pub(super) async fn load(
    mut settings: StackSource,
    mut parse: impl AsyncFnMut(StackSource) -> Result<(Checkout, Stack), DeployError>,
) -> Result<Draft, DeployError> {
    let mut missing = GitMissingInputs::default();
    for _ in 0..MAX_ROUNDS {
        let parsed = parse(settings.clone()).await;
        let found = match &parsed {
            Ok((checkout, stack)) => missing_inputs(checkout, stack),
            Err(DeployError::InvalidProject { errors }) => errors.missing().to_vec(),
            Err(_) => Vec::new(),
        };

        // Variables come first, because they can change which files the project names.
        if add_variables(&found, &mut missing, &mut settings)
            || add_files(&found, &mut missing, &mut settings)
        {
            continue;
        }
        return match parsed {
            Err(error) if !missing.lacks_values() => Err(error),
            // An error that remains may be due to a placeholder.
            parsed => Ok(Draft { project: parsed.ok(), missing }),
        };
    }
    Ok(Draft { project: None, missing })
}

/// Returns the unset variables of a valid project, and the files that its deploy would not find.
fn missing_inputs(checkout: &Checkout, stack: &Stack) -> Vec<MissingInput> {
    let payloads = stack.files.iter().map(|file| file.path.as_str());
    let builds = stack.builds.iter().filter(|build| !build.only_missing);
    let build_secrets = builds.flat_map(|build| &build.secret_files).map(|(_, path)| path.as_str());
    let is_absent =
        |path: &&str| checkout.is_dir(path).is_err_and(|error| error.kind() == ErrorKind::NotFound);

    let files = payloads.chain(build_secrets).filter(is_absent);
    let files = files.chain(project_mounts::missing_paths(checkout, stack));
    let files = files.map(|path| MissingInput::File(path.to_owned()));
    stack.unset_variables().iter().cloned().chain(files).collect()
}

/// Lists the variables in `found`, and gives the required ones a placeholder. Returns whether that has
/// changed `settings`.
fn add_variables(
    found: &[MissingInput],
    missing: &mut GitMissingInputs,
    settings: &mut StackSource,
) -> bool {
    let mut has_changed = false;
    for input in found {
        let (name, hint, required) = match input {
            MissingInput::RequiredVariable { name, hint } => (name, hint.clone(), true),
            MissingInput::UnsetVariable(name) => (name, String::new(), false),
            MissingInput::File(_) => continue,
        };

        missing.variables.retain(|known| known.required || known.name != *name);
        if missing.variables.iter().any(|known| known.name == *name) {
            continue;
        }
        missing.variables.push(MissingVariable { name: name.clone(), hint, required });
        if required {
            let variables = &mut settings.project.get_or_insert_default().variables;
            variables.insert(name.clone(), GitMissingInputs::PLACEHOLDER.to_owned());
            has_changed = true;
        }
    }
    has_changed
}

/// Lists the files in `found`, and gives each a placeholder. Returns whether that has changed
/// `settings`.
fn add_files(
    found: &[MissingInput],
    missing: &mut GitMissingInputs,
    settings: &mut StackSource,
) -> bool {
    let mut has_changed = false;
    for input in found {
        let MissingInput::File(path) = input else { continue };
        let path = secret_file_path(&settings.directory, path);
        let files = &mut settings.project.get_or_insert_default().files;
        if files.iter().any(|file| file.path == path) {
            continue;
        }

        let is_known = !missing.lacks_values() || !path.contains(GitMissingInputs::PLACEHOLDER);
        if is_known {
            missing.files.push(path.clone());
        }
        files.push(ProjectFile { path, content: PLACEHOLDER_FILE.to_vec(), executable: false });
        has_changed = true;
    }
    has_changed
}

/// Returns the absolute `path` as `--secret-file` takes it: relative to the source's `directory`.
fn secret_file_path(directory: &str, path: &str) -> String {
    let below = relative(directory, path);
    if !below.starts_with('/') {
        return below;
    }
    let depth = relative(ROOT, directory).split('/').count();
    format!("{}{}", "../".repeat(depth), relative(ROOT, path))
}

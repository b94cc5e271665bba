//! Collects the variables and profiles of a project that is deployed without a process environment.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use shoal_compose::{Diagnostic, LoadOptions, ReadFile, SourceFile, dotenv};
use shoal_proto::v1::ComposeProject;

use super::limits;
use crate::DeployError;
use crate::stored_source::{DISABLE_ENV_FILE, ENV_FILE, absolute};

#[derive(Default)]
pub(crate) struct Environment {
    /// The project's own variables, over those of the env files.
    pub(crate) variables: BTreeMap<String, String>,
    pub(crate) files: Vec<SourceFile>,
    profiles: Vec<String>,
}

impl Environment {
    /// Reads the env files of `project`, whose directory is `dir`.
    pub(crate) fn read(
        dir: &str,
        project: &ComposeProject,
        read: ReadFile<'_>,
    ) -> Result<Self, DeployError> {
        let names = env_file_names(project);
        let uses_default_file = project.env_files.is_empty();
        let is_absent = |error: &std::io::Error| {
            matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory)
        };

        let mut variables = BTreeMap::new();
        let mut files = Vec::new();
        for path in names.into_iter().map(|name| absolute(dir, name)) {
            let text = match read(&path) {
                // The default file is optional, unlike a file that the project names.
                Err(error) if uses_default_file && is_absent(&error) => continue,
                text => text.map_err(|error| invalid(&path, 1, error))?,
            };
            dotenv::parse(&text, &mut variables, &|name| project.variables.get(name).cloned())
                .map_err(|error| invalid_entry(&path, &error))?;
            files.push(SourceFile::new(path, text));
        }
        variables.extend(project.variables.clone());

        let mut profiles = project.profiles.clone();
        if profiles.is_empty()
            && let Some(list) = variables.get("COMPOSE_PROFILES")
        {
            let names = list.split(',').map(str::trim).filter(|name| !name.is_empty());
            limits::check_profiles(names.clone().count())?;
            profiles = names.map(str::to_owned).collect();
        }
        Ok(Self { variables, files, profiles })
    }

    pub(crate) fn load_options<'a>(
        &'a self,
        name: Option<&'a str>,
        dir: &'a str,
    ) -> LoadOptions<'a> {
        LoadOptions {
            project_name: name,
            default_name: "",
            working_dir: dir,
            environment: &self.variables,
            profiles: &self.profiles,
        }
    }
}

/// Returns the paths of the files that supply the variables of `project`, in order.
pub(super) fn env_file_names(project: &ComposeProject) -> Vec<&str> {
    let disable_setting = project.variables.get(DISABLE_ENV_FILE).map(String::as_str);
    let is_default_file_disabled = matches!(disable_setting, Some("1" | "true"));
    if project.env_files.is_empty() && !is_default_file_disabled {
        return vec![ENV_FILE];
    }
    project.env_files.iter().map(String::as_str).collect()
}

/// Returns an error about a line of the file `path`.
pub(super) fn invalid(path: &str, line: usize, problem: impl ToString) -> DeployError {
    let file = path.to_owned();
    let message = problem.to_string();
    let error = Diagnostic { file, line, column: 1, message, source_line: String::new() };
    DeployError::InvalidProject { errors: error.into() }
}

/// Returns an error about an entry of the env file `path`, with the variable that it lacks, if any.
fn invalid_entry(path: &str, error: &dotenv::DotenvError) -> DeployError {
    match invalid(path, error.line, &error.source) {
        DeployError::InvalidProject { errors } => {
            DeployError::InvalidProject { errors: errors.with_missing(error.missing_input()) }
        }
        other => other,
    }
}

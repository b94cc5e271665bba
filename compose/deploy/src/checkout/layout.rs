//! Finds the compose files, the directory and the variables of the project in a commit.

use shoal_compose::{MissingInput, ReadFile, SourceFile, Stack};
use shoal_proto::v1::ComposeProject;

use super::additions::Additions;
use super::source::{first_existing, read_text, suggest_secret_file, unusable};
use super::tree::Tree;
use crate::default_files::{COMPOSE_FILES, DOCKERFILES, OVERRIDE_FILES, files_from_env};
use crate::upload::{Environment, limits};
use crate::{DeployError, absolute};

const HOME: &str = "HOME";
/// The names of the compose file that only previews merge over the others.
const PREVIEW_FILES: [&str; 2] = ["compose.preview.yaml", "compose.preview.yml"];

/// The inputs for loading a project.
pub(super) struct Layout {
    /// The project directory. As in Compose, it is that of the first compose file.
    pub(super) dir: String,
    pub(super) compose_files: Vec<SourceFile>,
    pub(super) environment: Environment,
}

impl Layout {
    /// Reads the files that `project` selects in the source's directory `base`. Adds the variables
    /// that describe the checkout to `project`, and makes the paths of its env files absolute.
    pub(super) fn read(
        tree: &Tree,
        base: &str,
        project: &mut ComposeProject,
        additions: &Additions,
    ) -> Result<Self, DeployError> {
        for (name, value) in additions.variables().into_iter().chain([("PWD", base)]) {
            project.variables.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        }
        project.env_files.iter_mut().for_each(|path| *path = absolute(base, path));

        // The variables come first, because COMPOSE_FILE may name the compose files.
        let mut names = project.compose_files.clone();
        let environment = read_environment(tree, &project_dir(base, &names), project)?;
        if names.is_empty() {
            names = discover_files(tree, base, &environment);
            limits::check_project(&ComposeProject {
                compose_files: names.clone(),
                ..ComposeProject::default()
            })?;
        }

        let mut committed = Vec::new();
        for path in names.iter().map(|name| absolute(base, name)) {
            committed.push(read_compose_file(tree, path)?);
        }

        let dir = project_dir(base, &names);
        let has_dockerfile = first_existing(tree, &dir, &DOCKERFILES).is_some();
        let mut compose_files = additions.compose_files(&dir, committed, has_dockerfile)?;
        let preview_file = first_existing(tree, &dir, &PREVIEW_FILES);
        if let Some(name) = preview_file.filter(|_| additions.is_preview()) {
            compose_files.push(read_compose_file(tree, absolute(&dir, name))?);
        }
        Ok(Self { dir, compose_files, environment })
    }

    /// Adds the variables of the project directory's own `.env`, if `COMPOSE_FILE` has led there from
    /// `base`. As in Compose, the variables that are already known take precedence.
    pub(super) fn with_own_env_file(
        self,
        tree: &Tree,
        base: &str,
        project: &ComposeProject,
    ) -> Result<Self, DeployError> {
        let has_default_files = project.compose_files.is_empty() && project.env_files.is_empty();
        if !has_default_files || self.dir == base {
            return Ok(self);
        }

        let Environment { variables, files, .. } = self.environment;
        let known = ComposeProject { variables, ..project.clone() };
        let mut environment = read_environment(tree, &self.dir, &known)?;
        environment.files.extend(files);
        Ok(Self { dir: self.dir, compose_files: self.compose_files, environment })
    }

    /// Loads the stack `name`, and reads the files that it refers to with `read`.
    pub(super) fn load(&self, name: &str, read: ReadFile<'_>) -> Result<Stack, DeployError> {
        let options = self.environment.load_options(Some(name), &self.dir);
        shoal_compose::load_stack(self.compose_files.clone(), &options, read)
            .map_err(|errors| DeployError::InvalidProject { errors })
    }

    /// Works like [`Self::load`], and gives a home directory to a project that is invalid without one.
    ///
    /// A commit has no user, so `~` is a directory of that name in the project. Its paths then become
    /// volumes and take secret files like any others, and never refer to a node's files.
    pub(super) fn load_with_home(
        &mut self,
        name: &str,
        read: ReadFile<'_>,
    ) -> Result<Stack, DeployError> {
        match self.load(name, read) {
            Err(DeployError::InvalidProject { errors }) if errors.missing().iter().any(is_home) => {
                let home = absolute(&self.dir, "~");
                self.environment.variables.entry(HOME.to_owned()).or_insert(home);
                self.load(name, read)
            }
            loaded => loaded,
        }
    }
}

fn read_compose_file(tree: &Tree, path: String) -> Result<SourceFile, DeployError> {
    let text = read_text(tree, &path).map_err(unusable("the compose file ", &path))?;
    Ok(SourceFile::new(path, text))
}

fn is_home(input: &MissingInput) -> bool {
    matches!(input, MissingInput::RequiredVariable { name, .. } if name == HOME)
}

fn project_dir(base: &str, compose_files: &[String]) -> String {
    match compose_files.first() {
        Some(first) => absolute(&absolute(base, first), ".."),
        None => base.to_owned(),
    }
}

fn read_environment(
    tree: &Tree,
    dir: &str,
    project: &ComposeProject,
) -> Result<Environment, DeployError> {
    Environment::read(dir, project, &|path| read_text(tree, path).map_err(suggest_secret_file))
}

/// Returns the compose files that the environment names, or else the default file and its override
/// file, if there is a default file.
fn discover_files(tree: &Tree, dir: &str, environment: &Environment) -> Vec<String> {
    if let Some(files) = files_from_env(&environment.variables).filter(|files| !files.is_empty()) {
        return files.into_iter().map(str::to_owned).collect();
    }
    let Some(main) = first_existing(tree, dir, &COMPOSE_FILES) else { return Vec::new() };
    let names = [main].into_iter().chain(first_existing(tree, dir, &OVERRIDE_FILES));
    names.map(str::to_owned).collect()
}

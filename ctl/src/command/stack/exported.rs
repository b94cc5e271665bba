//! Loads a project that `ctl stack export` wrote.
//!
//! Its paths are resolved as if it were still in its original directory, so that it yields the same
//! spec, and are then looked up in the export. What it omits is taken from the deployed stack.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use serde::{Deserialize, Serialize};
use shoal_compose::{ServiceBuild, SourceFile, Stack};
use shoal_deploy::{DeployState, absolute, read_files, relative, shorten_paths};
use shoal_proto::v1::StackSource;

use super::files::{ProjectInput, open_discovered, text};
use super::variables::Variables;
use crate::client::Client;

/// Name of the file that marks a directory as an export.
pub(super) const MANIFEST: &str = "shoal-export.json";
/// Directory in an export for the files from outside the project directory.
const OUTSIDE_DIR: &str = "_outside";
/// Variables that every shell sets, so they do not show an intent to override a saved value.
const AMBIENT_VARIABLES: [&str; 7] = ["HOME", "HOSTNAME", "LANG", "LOGNAME", "PATH", "PWD", "USER"];

/// The settings of an exported project that are in none of its files.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Manifest {
    pub(super) stack: String,
    /// The project directory from which the stack was deployed.
    pub(super) directory: String,
    pub(super) compose_files: Vec<String>,
    pub(super) env_files: Vec<String>,
    pub(super) profiles: Vec<String>,
    /// Variables that override the env files.
    pub(super) variables: Variables,
    /// The digest of each built image, by the fingerprint of its build section.
    pub(super) images: BTreeMap<String, String>,
    /// The files that were exported.
    pub(super) files: Vec<String>,
    /// The paths that the project uses, but that were not exported.
    pub(super) omitted: BTreeSet<String>,
}

impl Manifest {
    /// Returns whether a file was exported at or below `path`.
    fn has_files_in(&self, path: &str) -> bool {
        let path = absolute(&self.directory, path);
        self.files.iter().any(|file| Path::new(&absolute(&self.directory, file)).starts_with(&path))
    }

    /// Returns the place of a project path in the export. It never leaves the export's directory.
    pub(super) fn place(&self, path: &str) -> String {
        match relative(&self.directory, &absolute(&self.directory, path)) {
            outside if outside.starts_with('/') => format!("{OUTSIDE_DIR}{outside}"),
            inside => inside,
        }
    }
}

/// An export on the local disk.
#[derive(Clone)]
pub(crate) struct Exported {
    pub(super) manifest: Manifest,
    dir: String,
    /// The source of the deployed stack, after [`complete`].
    deployed: Option<StackSource>,
}

impl Exported {
    /// Reads the manifest in `dir`, if there is one.
    pub(super) fn find(dir: &Path) -> anyhow::Result<Option<Self>> {
        let path = dir.join(MANIFEST);
        if !path.exists() {
            return Ok(None);
        }
        let read = || {
            let manifest: Manifest = serde_json::from_str(&text(open_discovered(&path)?)?)?;
            ensure!(manifest.directory.starts_with('/'), "\"directory\" must be an absolute path");
            Ok(manifest)
        };
        let manifest = read().with_context(|| format!("cannot read {}", path.display()))?;
        Ok(Some(Self { manifest, dir: dir.display().to_string(), deployed: None }))
    }

    pub(super) fn original_dir(&self) -> &str {
        &self.manifest.directory
    }

    /// Returns where a project path is on this machine.
    pub(super) fn locate(&self, path: &str) -> String {
        absolute(&self.dir, &self.manifest.place(path))
    }

    /// Reverses [`Self::locate`] for each of `files`.
    pub(super) fn with_original_paths(&self, files: &[SourceFile]) -> Vec<SourceFile> {
        let original = |file: &SourceFile| {
            let place = relative(&self.dir, &file.path);
            let path = match place.strip_prefix(OUTSIDE_DIR).filter(|rest| rest.starts_with('/')) {
                _ if !file.path.starts_with('/') => file.path.clone(),
                Some(outside) => outside.to_owned(),
                None => absolute(self.original_dir(), &place),
            };
            SourceFile { path, ..file.clone() }
        };
        files.iter().map(original).collect()
    }

    /// Applies [`Self::locate`] to the inputs of a build.
    pub(super) fn locate_build(&self, build: &ServiceBuild) -> ServiceBuild {
        let mut build = build.clone();
        let secrets = build.secret_files.iter_mut().map(|(_, path)| path);
        let paths = secrets
            .chain(build.additional_contexts.values_mut())
            .chain(&mut build.dockerfile)
            .chain([&mut build.context]);
        paths.filter(|path| path.starts_with('/')).for_each(|path| *path = self.locate(path));
        build
    }

    /// Adds the stack's name and the saved variables to the process environment.
    pub(super) fn add_variables(&self, environment: &mut Variables) {
        environment
            .entry("COMPOSE_PROJECT_NAME".to_owned())
            .or_insert_with(|| self.manifest.stack.clone());
        environment.insert("PWD".to_owned(), self.original_dir().to_owned());
        for (name, value) in &self.manifest.variables {
            if AMBIENT_VARIABLES.contains(&name.as_str()) || !environment.contains_key(name) {
                environment.insert(name.clone(), value.clone());
            }
        }
    }

    /// Returns the exported digest of an image, unless the user has added its Dockerfile.
    pub(super) fn pinned_image(&self, build: &ServiceBuild, fingerprint: &str) -> Option<&str> {
        let dockerfile =
            build.dockerfile.as_ref().map(|name| self.locate(&absolute(&build.context, name)));
        let is_exported =
            |path: &str| self.manifest.files.iter().any(|file| self.locate(file) == path);
        let has_dockerfile =
            dockerfile.is_some_and(|path| Path::new(&path).exists() && !is_exported(&path));
        self.manifest.images.get(fingerprint).filter(|_| !has_dockerfile).map(String::as_str)
    }

    /// Returns the deployed source if the export omitted `path` and the user has not added it.
    pub(super) fn inherited(&self, path: &str) -> Option<&StackSource> {
        self.manifest.omitted.get(&relative(self.original_dir(), path))?;
        // A directory with exported files exists, but lacks the rest of its contents.
        let is_omitted =
            self.manifest.has_files_in(path) || !Path::new(&self.locate(path)).exists();
        self.deployed.as_ref().filter(|_| is_omitted)
    }
}

/// Reads the secrets and configs of an export, and takes those that it omits from the cluster. Does
/// nothing for another project.
pub(super) async fn complete(
    client: &Client,
    source: &mut ProjectInput,
    stack: &mut Stack,
) -> anyhow::Result<()> {
    let Some(exported) = &mut source.exported else { return Ok(()) };
    let state = DeployState::fetch(client.clone(), stack.spec.name.clone()).await?;
    let dir = exported.original_dir().to_owned();
    if let Some((deployed, id)) = state.source() {
        exported.deployed = Some(StackSource { directory: dir.clone(), ..deployed.clone() });
        // The export is a new version of the deployed files, so it removes what it deletes.
        if stack.spec.name == exported.manifest.stack {
            id.clone_into(&mut stack.spec.source);
        }
    }
    for path in exported.manifest.omitted.iter().filter(|path| exported.manifest.has_files_in(path))
    {
        crate::ui::output::note(format!(
            "warning: the mount of {path:?} keeps its deployed files; to deploy the local files, \
             delete the path from \"omitted\" in {MANIFEST}"
        ));
    }
    read_files(source, stack).map_err(|error| anyhow!(shorten_paths(&dir, &error.to_string())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_paths_cannot_leave_the_export() {
        let manifest = Manifest { directory: "/srv/shop".to_owned(), ..Manifest::default() };
        for (path, place) in [
            ("conf/a", "conf/a"),
            ("/srv/shop/a", "a"),
            ("../../../../etc/a", "_outside/etc/a"),
            ("/../etc/a", "_outside/etc/a"),
        ] {
            assert_eq!(manifest.place(path), place);
        }
    }
}

//! Loads a project that `ctl stack export` wrote.
//!
//! Its paths are resolved as if it were still in its original directory, so that it yields the same
//! spec, and are then looked up in the export. What it omits is taken from the deployed stack.
//!
//! Its author may have fewer permissions than its user. It therefore receives neither the user's
//! environment variables nor the user's SSH agent.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use serde::{Deserialize, Serialize};
use shoal_compose::{ServiceBuild, SourceFile, Stack};
use shoal_deploy::{DeployState, absolute, read_files, relative, shorten_paths};
use shoal_proto::v1::StackSource;

use super::files::{ProjectInput, open_discovered, read_text_file};
use super::variables::Variables;
use crate::client::Client;

/// Name of the file that marks a directory as an export.
pub(super) const MANIFEST: &str = "shoal-export.json";
/// Directory in an export for the files from outside the project directory.
const OUTSIDE_DIR: &str = "_outside";
/// Variables that every shell sets, so they do not show an intent to override a saved value.
const AMBIENT_VARIABLES: [&str; 7] = ["HOME", "HOSTNAME", "LANG", "LOGNAME", "PATH", "PWD", "USER"];
/// The only variables that an export takes from the process environment. They are options of `ctl`.
const OPTION_VARIABLES: [&str; 7] = [
    "BUILDKIT_PROGRESS",
    "COMPOSE_IGNORE_ORPHANS",
    "COMPOSE_PARALLEL_LIMIT",
    "COMPOSE_PROFILES",
    "COMPOSE_PROGRESS",
    "COMPOSE_PROJECT_NAME",
    "COMPOSE_REMOVE_ORPHANS",
];
/// Variables that select files on this machine, so that a saved value must not be used.
const FILE_VARIABLES: [&str; 2] = ["COMPOSE_ENV_FILES", "COMPOSE_FILE"];

/// The settings of an exported project that are in none of its files.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Manifest {
    pub(super) stack: String,
    /// The revision that was exported. Unset if `ctl` or the cluster was older than 0.4.
    pub(super) revision: Option<u64>,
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

    /// Maps a project path to a relative path in the export, which never leaves its directory.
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
    /// The source of the deployed stack, after [`complete_from_cluster`].
    deployed: Option<StackSource>,
}

impl Exported {
    /// Returns the export that wrote the files in `dir`, if there is one.
    pub(super) fn find(dir: &Path) -> anyhow::Result<Option<Self>> {
        if let Some(exported) = Self::read(dir)? {
            return Ok(Some(exported));
        }

        let mut parents = dir.ancestors().skip(1).filter_map(|parent| Self::read(parent).ok()?);
        Ok(parents.find(|exported| {
            let mut files = exported.manifest.files.iter();
            files.any(|file| Path::new(&exported.locate(file)).starts_with(dir))
        }))
    }

    /// Reads the manifest in `dir`, if there is one.
    fn read(dir: &Path) -> anyhow::Result<Option<Self>> {
        let path = dir.join(MANIFEST);
        if !path.exists() {
            return Ok(None);
        }
        let read = || {
            let manifest: Manifest =
                serde_json::from_str(&read_text_file(open_discovered(&path)?)?)?;
            ensure!(manifest.directory.starts_with('/'), "\"directory\" must be an absolute path");
            ensure!(!manifest.compose_files.is_empty(), "\"compose_files\" must not be empty");
            Ok(manifest)
        };
        let manifest = read().with_context(|| format!("cannot read {}", path.display()))?;
        Ok(Some(Self { manifest, dir: dir.display().to_string(), deployed: None }))
    }

    /// Returns whether this is an export of the latest revision of the stack `name`. Its files then
    /// started with every edit from the dashboard.
    pub(super) fn is_latest(&self, name: &str, state: &DeployState) -> bool {
        self.manifest.stack == name && self.manifest.revision == Some(state.revision())
    }

    /// Returns the directory of the export on this machine.
    pub(super) fn dir(&self) -> &Path {
        Path::new(&self.dir)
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
            if !file.path.starts_with('/') {
                return file.clone();
            }
            let place = relative(&self.dir, &file.path);
            let path = match place.strip_prefix(OUTSIDE_DIR).filter(|rest| rest.starts_with('/')) {
                Some(outside) => outside.to_owned(),
                None => absolute(self.original_dir(), &place),
            };
            SourceFile { path, ..file.clone() }
        };
        files.iter().map(original).collect()
    }

    /// Applies [`Self::locate`] to the inputs of a build.
    ///
    /// # Errors
    /// Fails if instructions from the export would receive an SSH agent.
    pub(super) fn locate_build(&self, build: &ServiceBuild) -> anyhow::Result<ServiceBuild> {
        ensure!(
            build.ssh.is_empty() || self.has_added_dockerfile(build),
            "an export cannot use your SSH agent; add the build context with a Dockerfile that you \
             trust, or remove \"ssh\" from the build"
        );

        let mut build = build.clone();
        // Make the Dockerfile's path absolute, so that `locate` confines it below. A relative path
        // could leave the export through `..`.
        if build.context.starts_with('/')
            && let Some(name) = build.dockerfile.as_mut().filter(|name| *name != "Dockerfile")
        {
            *name = absolute(&build.context, name);
        }

        let secrets = build.secret_files.iter_mut().map(|(_, path)| path);
        let paths = secrets
            .chain(build.additional_contexts.values_mut())
            .chain(&mut build.dockerfile)
            .chain([&mut build.context]);
        paths.filter(|path| path.starts_with('/')).for_each(|path| *path = self.locate(path));
        Ok(build)
    }

    /// Returns the variables of the export: the saved ones, and the options in `process_env`.
    pub(super) fn environment(&self, process_env: &Variables) -> Variables {
        let mut environment = self.manifest.variables.clone();
        environment.retain(|name, _| !FILE_VARIABLES.contains(&name.as_str()));
        environment.insert("COMPOSE_PROJECT_NAME".to_owned(), self.manifest.stack.clone());
        environment.entry("PWD".to_owned()).or_insert_with(|| self.original_dir().to_owned());

        for name in OPTION_VARIABLES {
            if let Some(value) = process_env.get(name) {
                environment.insert(name.to_owned(), value.clone());
            }
        }
        environment
    }

    /// Warns of the variables that the project sets to another value than `process_env` does. In any
    /// other project, the process environment would win.
    pub(super) fn warn_of_ignored_variables(process_env: &Variables, environment: &Variables) {
        for (name, value) in environment {
            let is_overridden =
                process_env.get(name).is_some_and(|from_process| from_process != value);
            if is_overridden && !AMBIENT_VARIABLES.contains(&name.as_str()) {
                crate::ui::output::note(format!(
                    "warning: an export ignores {name} from your environment; to change it, edit \
                     the env file or {MANIFEST}"
                ));
            }
        }
    }

    /// Returns the exported digest of an image, unless the user has added its Dockerfile.
    pub(super) fn pinned_image(&self, build: &ServiceBuild, fingerprint: &str) -> Option<&str> {
        let digest = self.manifest.images.get(fingerprint)?;
        (!self.has_added_dockerfile(build)).then_some(digest.as_str())
    }

    /// Returns whether `build` has a local Dockerfile that the export did not write.
    fn has_added_dockerfile(&self, build: &ServiceBuild) -> bool {
        let is_local = build.context.starts_with('/');
        let Some(name) = build.dockerfile.as_ref().filter(|_| is_local) else { return false };
        let path = self.locate(&absolute(&build.context, name));

        // The file systems of macOS ignore case.
        let is_same_file = |file: &str| self.locate(file).to_uppercase() == path.to_uppercase();
        let mut written = self.manifest.files.iter().map(String::as_str).chain([MANIFEST]);
        Path::new(&path).is_file() && !written.any(is_same_file)
    }

    /// Returns whether the export omitted `path` and the user has not added it.
    pub(super) fn is_omitted(&self, path: &str) -> bool {
        if !self.manifest.omitted.contains(&relative(self.original_dir(), path)) {
            return false;
        }
        // A directory with exported files exists, but lacks the rest of its contents.
        self.manifest.has_files_in(path) || !Path::new(&self.locate(path)).exists()
    }

    /// Returns the deployed source if `path` [is omitted](Self::is_omitted).
    pub(super) fn inherited(&self, path: &str) -> Option<&StackSource> {
        self.deployed.as_ref().filter(|_| self.is_omitted(path))
    }
}

/// Reads the secrets and configs of an export, and takes those that it omits from the cluster. Does
/// nothing for another project.
pub(super) async fn complete_from_cluster(
    client: &Client,
    source: &mut ProjectInput,
    stack: &mut Stack,
) -> anyhow::Result<()> {
    let Some(exported) = &mut source.exported else { return Ok(()) };
    let state = DeployState::fetch(client.clone(), stack.spec.name.clone()).await?;
    let dir = exported.original_dir().to_owned();

    if let Some((deployed, id)) = state.source() {
        exported.deployed = Some(StackSource { directory: dir.clone(), ..deployed.clone() });
        // Reuse the deployed source ID, so that services deleted from the exported files are
        // removed.
        if stack.spec.name == exported.manifest.stack {
            id.clone_into(&mut stack.spec.source);
        }
    }

    let is_partial =
        |path: &&String| exported.deployed.is_some() && exported.manifest.has_files_in(path);
    for path in exported.manifest.omitted.iter().filter(is_partial) {
        crate::ui::output::note(format!(
            "warning: the mount of {path:?} keeps its deployed files; to deploy the local files, \
             delete the path from \"omitted\" in {MANIFEST}"
        ));
    }

    read_files(source, stack).map_err(|error| anyhow!(shorten_paths(&dir, &error.to_string())))
}

#[cfg(test)]
mod tests {
    use super::super::files::LoadedStack;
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

    fn variables(text: &str) -> Variables {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    fn manifest() -> Manifest {
        Manifest {
            stack: "shop".to_owned(),
            directory: "/srv/shop".to_owned(),
            compose_files: vec!["deploy/compose.yml".to_owned()],
            files: vec!["deploy/compose.yml".to_owned()],
            variables: variables("TAG=1 COMPOSE_PROJECT_NAME=bank COMPOSE_ENV_FILES=/root/.env"),
            ..Manifest::default()
        }
    }

    #[test]
    fn export_takes_only_options_from_the_process_environment() {
        let exported = Exported { manifest: manifest(), dir: "/tmp".to_owned(), deployed: None };
        let process_env = variables("TAG=2 SECRET=s PWD=/tmp COMPOSE_FILE=a COMPOSE_PROFILES=dev");
        assert_eq!(
            exported.environment(&process_env),
            variables("TAG=1 PWD=/srv/shop COMPOSE_PROJECT_NAME=shop COMPOSE_PROFILES=dev")
        );
    }

    #[test]
    fn only_a_dockerfile_that_the_user_added_receives_the_ssh_agent() {
        let root = tempfile::tempdir().unwrap();
        for name in [MANIFEST, "Added", "Shipped"] {
            std::fs::write(root.path().join(name), "").unwrap();
        }
        let manifest = Manifest { files: vec!["Shipped".to_owned()], ..manifest() };
        let dir = root.path().display().to_string();
        let exported = Exported { manifest, dir: dir.clone(), deployed: None };

        for (settings, is_allowed) in [
            ("context: ., dockerfile: Added", true),
            ("context: /x, dockerfile: ../srv/shop/Added", true),
            ("context: ., dockerfile: Shipped", false),
            ("context: ., dockerfile_inline: FROM scratch", false),
            ("context: /x, dockerfile: ../srv/shop/shoal-export.json", false),
            ("context: 'https://example.com/a.git', dockerfile: Added", false),
        ] {
            let text = format!("services: {{web: {{build: {{{settings}, ssh: [default]}}}}}}");
            let loaded = LoadedStack::from_text(Path::new("/srv/shop"), "compose.yml", &text);
            let located = exported.locate_build(&loaded.stack.builds[0]).ok();
            let expected = is_allowed.then(|| format!("{dir}/Added"));
            assert_eq!(located.and_then(|build| build.dockerfile), expected, "{settings}");
        }
    }

    #[test]
    fn exported_subdirectory_is_not_a_project_of_its_own() {
        let root = tempfile::tempdir().unwrap();
        let json = serde_json::to_string(&manifest()).unwrap();
        std::fs::write(root.path().join(MANIFEST), json).unwrap();

        let found = |name: &str| Exported::find(&root.path().join(name)).unwrap();
        assert_eq!(found("deploy").unwrap().dir(), root.path());
        assert!(found("added-by-the-user").is_none());
    }
}

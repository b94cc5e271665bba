//! Locates compose files, env files, profiles and the project directory, using the same options and
//! variables as Docker Compose.

mod compose_origin;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::Args;
use shoal_compose::catalog::IGNORE_SHELL_VARIABLE;
use shoal_compose::text::decode;
use shoal_compose::{Diagnostic, LoadOptions, SourceFile, Stack, is_remote_file};
use shoal_deploy::DeployState;
use shoal_deploy::default_files::{COMPOSE_FILES, OVERRIDE_FILES, files_from_env};
use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::ConsequenceKind;

use super::exported::{Exported, MANIFEST};
use super::git::ProjectFiles;
use super::source_id;
use super::variables::{self, Variables};
use super::writable_dirs::untrusted_dirs_for_project;
use crate::host::untrusted_path::{UntrustedDirs, read_text};
use crate::host::working_dir::WorkingDir;
use crate::ui::output;
pub(crate) use compose_origin::ComposeOrigin;

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Files {
    /// Compose file, or - for STDIN; repeat to merge files [default: COMPOSE_FILE, or compose.yaml
    /// and compose.override.yaml in the current or a parent directory]
    #[arg(short, long, short_alias = 'c', visible_alias = "compose-file", value_name = "FILE")]
    file: Vec<PathBuf>,

    /// Base directory for relative paths and .env [default: the directory of the first compose
    /// file]
    #[arg(long, value_name = "DIR")]
    project_directory: Option<PathBuf>,

    /// Environment file to use instead of .env [default: COMPOSE_ENV_FILES]
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,

    /// Profile to enable, or * for all [default: COMPOSE_PROFILES]
    #[arg(long)]
    profile: Vec<String>,
}

impl Files {
    /// Returns whether `-f` was omitted.
    pub(crate) fn is_default(&self) -> bool {
        self.file.is_empty()
    }

    /// Interprets the options as paths in the project directory of a Git repository.
    pub(super) fn in_repository(self) -> anyhow::Result<ProjectFiles> {
        let Self { file, project_directory, env_file, profile } = self;
        if project_directory.is_some() {
            bail!("--project-directory cannot be combined with --git: use --git URL#REF:DIR");
        }
        if file.iter().chain(&env_file).any(|path| path.is_absolute() || path == Path::new("-")) {
            bail!(
                "with --git, -f and --env-file must name files in the repository; to store \
                 variables from this machine, use --var-file"
            );
        }
        let [file, env_file] = [file, env_file]
            .map(|paths| Vec::from_iter(paths.iter().map(|path| path.display().to_string())));
        Ok(ProjectFiles { file, env_file, profile })
    }
}

/// A stack name that defaults to the name that `ctl stack deploy` would use.
#[derive(Debug, Args)]
pub(crate) struct StackName {
    /// Stack name [default: the project in the current directory]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    stack: Option<String>,
}

impl StackName {
    /// Returns the given name, or reads it from the project.
    pub(super) fn resolve(&self) -> anyhow::Result<String> {
        let variable =
            || std::env::var("COMPOSE_PROJECT_NAME").ok().filter(|name| !name.is_empty());
        if let Some(name) = self.stack.clone().or_else(variable) {
            return Ok(name);
        }

        let project = match Files::default().open() {
            Err(error) if error.is::<NoComposeFile>() => {
                bail!(
                    "no stack name given; name a stack, or run the command in its project directory"
                )
            }
            opened => opened?,
        };
        let options = project.options(None);
        Ok(shoal_compose::project_name(project.sources.clone(), &options, &project.reader())?)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("no compose file found in this directory or its parents; specify one with -f FILE")]
struct NoComposeFile;

/// A parsed stack and the project that it was loaded from.
pub(crate) struct LoadedStack {
    pub(crate) source: ProjectInput,
    pub(crate) stack: Stack,
}

impl LoadedStack {
    /// Returns the `given` consent, and that which the files imply: the user of a current export
    /// has seen the edits from the dashboard.
    pub(crate) fn consent(&self, given: Consent, state: &DeployState) -> Consent {
        let is_latest = |exported: &Exported| exported.is_latest(&self.stack.spec.name, state);
        if self.source.exported.as_ref().is_some_and(is_latest) {
            given.with(ConsequenceKind::DashboardEdit)
        } else {
            given
        }
    }
}

/// Compose file contents, with their environment, profiles and project directory.
pub(crate) struct ProjectInput {
    pub(crate) sources: Vec<SourceFile>,
    dir: String,
    default_name: String,
    environment: Variables,
    profiles: Vec<String>,
    /// Env file warnings that have already been printed.
    reported: Vec<Diagnostic>,
    /// The files that supplied variables.
    pub(super) env_files: Vec<SourceFile>,
    /// Set if `ctl stack export` wrote the project.
    pub(super) exported: Option<Exported>,
}

impl ProjectInput {
    /// Prints warnings, skipping those already printed for an env file that a service also
    /// references.
    pub(super) fn warn(&self, warnings: &[Diagnostic]) {
        warnings.iter().filter(|warning| !self.reported.contains(warning)).for_each(warn);
    }

    pub(crate) fn options<'a>(&'a self, name: Option<&'a str>) -> LoadOptions<'a> {
        LoadOptions {
            project_name: name,
            default_name: &self.default_name,
            working_dir: self.exported.as_ref().map_or(&self.dir, Exported::original_dir),
            environment: &self.environment,
            profiles: &self.profiles,
        }
    }

    /// Returns the symlink rules for the project's files.
    pub(super) fn untrusted_dirs(&self) -> UntrustedDirs {
        untrusted_dirs_for_project(Path::new(self.sources.first().map_or("-", |file| &file.path)))
    }

    /// Returns a reader for the files that the compose files refer to.
    pub(super) fn reader(&self) -> impl Fn(&str) -> io::Result<String> + use<> {
        let untrusted = self.untrusted_dirs();
        let exported = self.exported.clone();
        move |path| match &exported {
            Some(exported) => read_referenced(&exported.locate(path), &untrusted),
            None => read_referenced(path, &untrusted),
        }
    }

    /// Returns where a path of the project is on this machine.
    pub(super) fn locate(&self, path: &str) -> String {
        self.exported.as_ref().map_or_else(|| path.to_owned(), |exported| exported.locate(path))
    }

    /// Identifies the deploy source by its files and profiles. Profiles are included so that
    /// services of other profiles do not count as deleted. Returns an empty string for stdin.
    pub(crate) fn source_id(&self, is_remote: bool) -> anyhow::Result<String> {
        if self.sources.iter().any(|file| file.path == "-") {
            return Ok(String::new());
        }
        let files = self.sources.iter().map(|file| std::fs::canonicalize(&file.path));
        let mut source = source_id::of(&files.collect::<io::Result<Vec<_>>>()?, is_remote);
        let profiles: BTreeSet<_> = self.profiles.iter().collect();
        profiles.into_iter().for_each(|profile| source += &format!("#{profile}"));
        Ok(source)
    }

    /// Returns a variable from the interpolation environment.
    pub(crate) fn variable(&self, name: &str) -> Option<&str> {
        self.environment.get(name).map(String::as_str)
    }
}

impl Files {
    /// Loads the files as a deployable stack. Warnings go to stderr.
    pub(super) fn stack(&self, name: Option<&str>) -> anyhow::Result<LoadedStack> {
        let loaded = self.stack_without_warnings(name)?;
        loaded.source.warn(&loaded.stack.warnings);
        Ok(loaded)
    }

    /// Loads the files as a deployable stack, and leaves printing its warnings to the caller.
    pub(super) fn stack_without_warnings(&self, name: Option<&str>) -> anyhow::Result<LoadedStack> {
        let source = self.open()?;
        let stack = shoal_deploy::load(&source, name)?;
        Ok(LoadedStack { source, stack })
    }

    /// Reads the compose files and their variables. If they belong to an export, its manifest
    /// supplies the options that the user has omitted.
    pub(crate) fn open(&self) -> anyhow::Result<ProjectInput> {
        let cwd = WorkingDir::find()?;
        let process_env = variables::process_env(&cwd.dir);

        let Some(exported) = self.find_export(&cwd)? else {
            return self.open_with(process_env);
        };

        // The manifest supplies the options with which the project was deployed.
        let given_or_saved = |given: &[PathBuf], saved: &[String]| match given {
            [] => saved.iter().map(|path| exported.locate(path).into()).collect(),
            _ => given.to_vec(),
        };
        let saved = &exported.manifest;
        let files = Self {
            file: given_or_saved(&self.file, &saved.compose_files),
            env_file: given_or_saved(&self.env_file, &saved.env_files),
            profile: if self.profile.is_empty() {
                saved.profiles.clone()
            } else {
                self.profile.clone()
            },
            project_directory: Some(exported.dir().to_path_buf()),
        };

        // These variables come from the manifest, so an env file must not take them for the shell's.
        let mut environment = exported.environment(&process_env);
        environment.insert(IGNORE_SHELL_VARIABLE.to_owned(), "false".to_owned());

        let opened = files.open_with(environment)?;
        Exported::warn_of_ignored_variables(&process_env, &opened.environment);
        Ok(ProjectInput { exported: Some(exported), ..opened })
    }

    /// Returns the export that contains the project, if `ctl stack export` wrote it.
    fn find_export(&self, cwd: &WorkingDir) -> anyhow::Result<Option<Exported>> {
        let project_dir = match self.is_default() && self.project_directory.is_none() {
            true => cwd.dir.ancestors().find(|dir| has_project(dir)).map(Path::to_path_buf),
            false => self.project_dir(cwd, &self.file).ok(),
        };
        match project_dir {
            Some(dir) => Exported::find(&dir),
            None => Ok(None),
        }
    }

    /// Reads the variables and the compose files, and determines the project directory.
    fn open_with(&self, process_env: Variables) -> anyhow::Result<ProjectInput> {
        self.refuse_remote_files()?;

        let cwd = WorkingDir::find()?;
        let compose_files = cwd.resolve_logical(&self.file);
        let env_files = match self.env_file.as_slice() {
            [] => cwd.resolve_logical(&variables::named_files(&process_env)),
            files => cwd.resolve_logical(files),
        };
        let initial_dir = self.project_dir(&cwd, &self.file)?;
        let untrusted = match compose_files.first() {
            Some(first) => untrusted_dirs_for_project(first),
            None => untrusted_dirs_for_project(&initial_dir.join(".env")),
        };

        // The variables come first, because COMPOSE_FILE may name the compose files.
        let mut reader = EnvFileReader::new(&cwd);
        let open = |path: &Path| match !env_files.is_empty() && self.is_explicit_env_file(path) {
            true => untrusted.open_file(path),
            false => untrusted.open_implicit_file(path),
        };
        let mut environment = reader.add_variables(process_env, &env_files, &initial_dir, open)?;

        let sources = if compose_files.is_empty() {
            let discovered = cwd.resolve_logical(&discover_files(&cwd.dir, &environment)?);
            read_compose_files(&discovered, |path| open_discovered(&cwd.dir.join(path)))?
        } else {
            read_compose_files(&compose_files, |path| untrusted.open_file(path))?
        };
        let files: Vec<PathBuf> = sources.iter().map(|file| PathBuf::from(&file.path)).collect();
        let dir = self.project_dir(&cwd, &files)?;

        // If the compose file is in another directory, that directory's `.env` supplies the
        // remaining variables.
        if dir != initial_dir && env_files.is_empty() {
            environment = reader.add_variables(environment, &[], &dir, open_discovered)?;
            // List the files by increasing precedence: the first `.env` overrides this one.
            reader.files.reverse();
        }
        reader.warnings.iter().for_each(warn);

        let name = dir.file_name().map(|name| name.to_string_lossy().into_owned());
        let profiles = self.profiles(&environment);
        Ok(ProjectInput {
            sources,
            dir: dir.to_string_lossy().into_owned(),
            default_name: name.unwrap_or_default(),
            environment,
            profiles,
            reported: reader.warnings,
            env_files: reader.files,
            exported: None,
        })
    }

    fn refuse_remote_files(&self) -> anyhow::Result<()> {
        for file in &self.file {
            if is_remote_file(&file.to_string_lossy()) && !file.exists() {
                let rule = "is a remote file, which is not supported";
                bail!("{} {rule}; download it and pass its path with -f", file.display());
            }
        }
        Ok(())
    }

    /// Returns whether the user chose `path`, which is from `--env-file` or `COMPOSE_ENV_FILES`.
    /// Without `-f`, a relative path in the variable matches in any directory, so it counts as
    /// discovered.
    fn is_explicit_env_file(&self, path: &Path) -> bool {
        !self.env_file.is_empty() || !self.file.is_empty() || path.is_absolute()
    }

    /// Returns the profiles from `--profile`, or else from `COMPOSE_PROFILES`.
    fn profiles(&self, environment: &Variables) -> Vec<String> {
        if !self.profile.is_empty() {
            return self.profile.clone();
        }
        let list = environment.get("COMPOSE_PROFILES").map_or("", String::as_str);
        list.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect()
    }

    /// Returns the absolute project directory: `--project-directory`, or else the directory of the
    /// first of `files`, or else the working directory.
    fn project_dir(&self, cwd: &WorkingDir, files: &[PathBuf]) -> anyhow::Result<PathBuf> {
        let first = files.iter().find(|path| path.as_path() != Path::new("-"));
        let dir = match &self.project_directory {
            Some(dir) => dir.as_path(),
            None => first.and_then(|path| path.parent()).unwrap_or(Path::new("")),
        };
        let found = cwd.absolute(dir);
        std::fs::metadata(&found)
            .with_context(|| format!("cannot find directory {}", dir.display()))?;
        Ok(found)
    }
}

/// Reads env files, and collects their contents and warnings.
struct EnvFileReader<'a> {
    cwd: &'a WorkingDir,
    files: Vec<SourceFile>,
    warnings: Vec<Diagnostic>,
}

impl<'a> EnvFileReader<'a> {
    fn new(cwd: &'a WorkingDir) -> Self {
        Self { cwd, files: Vec::new(), warnings: Vec::new() }
    }

    /// Adds the variables from `paths`, or from the `.env` in `dir` if there are none, without
    /// overriding `known`.
    fn add_variables(
        &mut self,
        known: Variables,
        paths: &[PathBuf],
        dir: &Path,
        open: impl Fn(&Path) -> io::Result<File>,
    ) -> anyhow::Result<Variables> {
        let mut read = |path: &Path| -> io::Result<String> {
            let file = open(path)?;
            let is_regular = file.metadata()?.is_file();
            let text = read_text_file(file)?;

            // A pipe has no path to store, and often comes from a password manager.
            if is_regular {
                let path = self.cwd.absolute(path).display().to_string();
                self.files.push(SourceFile::new(path, text.as_str()));
            }
            Ok(text)
        };
        variables::with_env_files(known, paths, dir, &mut read, &mut self.warnings)
    }
}

/// Returns whether `dir` has a compose file with a default name, or the manifest of an export.
fn has_project(dir: &Path) -> bool {
    COMPOSE_FILES.iter().chain([&MANIFEST]).any(|name| dir.join(name).exists())
}

/// Opens a project file that no option named, refusing another user's file in a shared directory
/// such as /tmp.
pub(super) fn open_discovered(path: &Path) -> io::Result<File> {
    untrusted_dirs_for_project(path).open_implicit_file(path)
}

/// Finds the compose files to use when `-f` is omitted.
fn discover_files(cwd: &Path, environment: &Variables) -> anyhow::Result<Vec<PathBuf>> {
    if let Some(files) = files_from_env(environment) {
        return Ok(files.into_iter().map(PathBuf::from).collect());
    }
    for dir in cwd.ancestors() {
        let Some(file) = first_existing(dir, &COMPOSE_FILES) else { continue };
        let relative_to_cwd =
            |path: PathBuf| path.strip_prefix(cwd).map(Path::to_path_buf).unwrap_or(path);
        let files = [Some(file), first_existing(dir, &OVERRIDE_FILES)];
        return Ok(files.into_iter().flatten().map(relative_to_cwd).collect());
    }
    Err(NoComposeFile.into())
}

/// Returns the first of `names` that exists, and warns about any others.
fn first_existing(dir: &Path, names: &[&str]) -> Option<PathBuf> {
    let mut existing = names.iter().map(|name| dir.join(name)).filter(|path| path.exists());
    let first = existing.next()?;
    for other in existing {
        output::note(format!(
            "warning: using {} and ignoring {}",
            first.display(),
            other.display()
        ));
    }
    Some(first)
}

fn read_compose_files(
    files: &[PathBuf],
    open: impl Fn(&Path) -> io::Result<File>,
) -> anyhow::Result<Vec<SourceFile>> {
    files.iter().map(|path| read_compose_file(path, &open)).collect()
}

/// Reads a compose file with `open`, or from stdin if `path` is `-`.
fn read_compose_file(
    path: &Path,
    open: impl Fn(&Path) -> io::Result<File>,
) -> anyhow::Result<SourceFile> {
    let text = match path == Path::new("-") {
        true => read_text(io::stdin().lock())
            .and_then(|bytes| decode(&bytes))
            .context("cannot read standard input")?,
        false => open(path)
            .and_then(read_text_file)
            .with_context(|| format!("cannot read the compose file {}", path.display()))?,
    };
    Ok(SourceFile::new(path.display().to_string(), text))
}

/// Reads a file referenced by a compose file. An included project's `.env` is implicit, so stricter
/// checks apply.
fn read_referenced(path: &str, untrusted: &UntrustedDirs) -> io::Result<String> {
    let path = Path::new(path);
    let file = if path.ends_with(".env") {
        untrusted.open_implicit_file(path)?
    } else {
        untrusted.open_file(path)?
    };
    read_text_file(file)
}

/// Reads and decodes a text file.
pub(super) fn read_text_file(file: File) -> io::Result<String> {
    if file.metadata()?.is_dir() {
        return Err(ErrorKind::IsADirectory.into());
    }
    decode(&read_text(file)?)
}

fn warn(warning: &Diagnostic) {
    format!("warning: {warning}").lines().for_each(output::note);
}

#[cfg(test)]
impl LoadedStack {
    /// Loads `text` as the compose file `name` of a project in `dir`.
    pub(super) fn from_text(dir: &Path, name: &str, text: &str) -> Self {
        let source = ProjectInput {
            sources: vec![SourceFile::new(name, text)],
            dir: dir.display().to_string(),
            default_name: "shop".to_owned(),
            environment: Variables::new(),
            profiles: Vec::new(),
            reported: Vec::new(),
            env_files: Vec::new(),
            exported: None,
        };
        Self { stack: shoal_deploy::load(&source, None).unwrap(), source }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use shoal_compose::SourceFile;

    use super::{Files, ProjectInput, Variables};

    #[test]
    fn rejects_remote_compose_file() {
        for name in ["oci://example.com/app", "git@example.com:app.git"] {
            let file = vec![name.into()];
            let files =
                Files { file, project_directory: None, env_file: Vec::new(), profile: Vec::new() };
            let error = files.open().err().unwrap().to_string();
            assert!(error.starts_with(name) && error.contains("is a remote file"), "{error}");
        }
    }

    #[test]
    fn source_depends_on_files_and_profiles() {
        let dir = tempfile::tempdir().unwrap();
        let source = |file: &str, profiles: &[&str]| {
            let opened = ProjectInput {
                sources: vec![SourceFile::new(file, "")],
                dir: String::new(),
                default_name: String::new(),
                environment: Variables::new(),
                profiles: profiles.iter().map(|profile| (*profile).to_owned()).collect(),
                reported: Vec::new(),
                env_files: Vec::new(),
                exported: None,
            };
            opened.source_id(false).unwrap()
        };
        let path = |name: &str| {
            let path = dir.path().join(name);
            fs::write(&path, "").unwrap();
            path.display().to_string()
        };
        let (first, second) = (path("one"), path("two"));
        assert_eq!(source(&first, &["a", "b"]), source(&format!("/../{first}"), &["b", "a"]));
        assert_ne!(source(&first, &[]), source(&first, &["a"]));
        assert_ne!(source(&first, &[]), source(&second, &[]));
        assert_eq!(source("-", &["a"]), "");
    }
}

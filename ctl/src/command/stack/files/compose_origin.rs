//! Loads a project with the options that Docker Compose recorded in its containers' labels.

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};

use super::{Files, LoadedStack, ProjectInput, variables};

/// How `docker compose up` started a project.
pub(crate) struct ComposeOrigin<'a> {
    pub(crate) name: &'a str,
    pub(crate) dir: PathBuf,
    pub(crate) files: Vec<PathBuf>,
    pub(crate) env_files: Vec<PathBuf>,
    /// The services that run. They imply the profiles, which Compose does not record.
    pub(crate) services: Vec<&'a str>,
}

impl ComposeOrigin<'_> {
    /// Loads the project, and returns it with the command that deploys the same files. The options
    /// in `given` take precedence.
    pub(crate) fn load(&self, given: &Files) -> anyhow::Result<(LoadedStack, String)> {
        let mut files = given.clone();
        for (paths, recorded, flag) in [
            (&mut files.file, &self.files, "-f"),
            (&mut files.env_file, &self.env_files, "--env-file"),
        ] {
            if !paths.is_empty() {
                continue;
            }
            if let Some(path) = recorded.iter().find(|path| !path.is_file()) {
                bail!(
                    "{} was started with {}, which is not on this host; name its files with {flag}",
                    self.name,
                    path.display()
                );
            }
            paths.clone_from(recorded);
        }

        ensure!(
            !files.file.is_empty(),
            "the files of {} are unknown; name them with -f",
            self.name
        );
        if files.project_directory.is_none() && self.dir.is_dir() {
            files.project_directory = Some(self.dir.clone());
        }

        let mut environment = variables::process_env(&self.dir);
        environment.insert("PWD".to_owned(), self.dir.display().to_string());
        let mut source = files.open_with(environment)?;
        if given.profile.is_empty() {
            self.enable_profiles(&mut source);
        }

        let mut stack = shoal_deploy::load(&source, Some(self.name))?;
        source.warn(&stack.warnings);
        shoal_deploy::read_files(&source, &mut stack)?;
        stack.spec.source = source.source_id(false)?;

        let command = self.deploy_command(&files, &source)?;
        Ok((LoadedStack { source, stack }, command))
    }

    fn enable_profiles(&self, source: &mut ProjectInput) {
        let load = |profiles: &[String]| {
            let options =
                shoal_compose::LoadOptions { profiles, ..source.options(Some(self.name)) };
            shoal_compose::load(source.sources.clone(), &options, &source.reader())
        };
        // A project can be invalid without its profiles. The caller reports any other error.
        let Ok(loaded) = load(&source.profiles).or_else(|_| load(&["*".to_owned()])) else {
            return;
        };
        for service in &self.services {
            let own = loaded.project.profiles_of(service);
            if !source.profiles.iter().any(|active| active == "*" || own.contains(active)) {
                source.profiles.extend(own.into_iter().next());
            }
        }
    }

    fn deploy_command(&self, files: &Files, source: &ProjectInput) -> anyhow::Result<String> {
        let mut words = vec!["ctl", "stack", "deploy"];
        for (flag, paths) in [("-f", &files.file), ("--env-file", &files.env_file)] {
            words.extend(
                paths.iter().filter_map(|path| path.to_str()).flat_map(|path| [flag, path]),
            );
        }
        if files.file[0].parent() != Some(Path::new(&source.dir)) {
            words.extend(["--project-directory", source.dir.as_str()]);
        }
        words.extend(source.profiles.iter().flat_map(|profile| ["--profile", profile.as_str()]));
        words.push(self.name);
        Ok(shlex::try_join(words)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loads_recorded_files_and_infers_profiles() {
        let dir = tempfile::tempdir().unwrap();
        let (file, env_file) = (dir.path().join("app.yml"), dir.path().join("prod.env"));
        let origin = ComposeOrigin {
            name: "shop",
            dir: dir.path().to_owned(),
            files: vec![file.clone()],
            env_files: vec![env_file.clone()],
            services: vec!["a"],
        };
        let error = origin.load(&Files::default()).err().unwrap().to_string();
        assert!(error.contains("app.yml, which is not on this host"), "{error}");
        let text =
            "services: {a: {image: '${APP:?}', profiles: [x]}, b: {image: b, profiles: [z]}}";
        std::fs::write(file, text).unwrap();
        std::fs::write(env_file, "APP=app").unwrap();
        let (loaded, command) = origin.load(&Files::default()).unwrap();
        assert_eq!(loaded.stack.spec.inactive, ["shop_b"]);
        assert!(command.ends_with("prod.env --profile x shop"), "{command}");
    }
}

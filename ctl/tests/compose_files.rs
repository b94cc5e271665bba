//! Tests how `ctl stack config` finds compose files and their variables. No agent is required.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// A temporary project directory.
struct Project(tempfile::TempDir);

/// The stdout and stderr of a command.
struct CommandOutput {
    out: String,
    warnings: String,
}

impl Project {
    fn new(files: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        Self(dir)
    }

    /// Returns the path of `name` under the canonicalized project directory.
    fn path(&self, name: &str) -> PathBuf {
        self.0.path().canonicalize().unwrap().join(name)
    }

    /// Runs `ctl stack config` in a project subdirectory with only the given environment variables.
    fn config(&self, dir: &str, args: &[&str], environment: &[(&str, &str)]) -> CommandOutput {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ctl"));
        command.args(["stack", "config"]).args(args).current_dir(self.path(dir));
        let output = command.env_clear().envs(environment.iter().copied()).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        assert!(output.status.success(), "{}", text(output.stderr));
        CommandOutput { out: text(output.stdout), warnings: text(output.stderr) }
    }

    fn model(&self, dir: &str, environment: &[(&str, &str)]) -> Value {
        let output = self.config(dir, &["--format", "json"], environment);
        assert_eq!(output.warnings, "");
        serde_json::from_str(&output.out).unwrap()
    }
}

const APP: &str = "services: {a: {build: ., environment: {TAG: '$TAG', MORE: '$MORE'}}, b: {image: b, profiles: [dev]}}";

#[test]
fn merges_env_files_from_cwd_and_compose_file_dir() {
    let named =
        "COMPOSE_FILE=deploy/app.yml\nCOMPOSE_PROJECT_NAME=shop\nCOMPOSE_PROFILES=dev\nTAG=here";
    let project = Project::new(&[
        (".env", named),
        ("deploy/app.yml", APP),
        ("deploy/.env", "TAG=there\nMORE=$TAG/more"),
    ]);
    let model = project.model("", &[]);
    assert_eq!(model["name"], "shop");
    assert_eq!(model["services"]["b"]["image"], "b");
    let a = &model["services"]["a"];
    assert_eq!(a["environment"]["TAG"], "here");
    assert_eq!(a["environment"]["MORE"], "here/more");
    assert_eq!(a["build"]["context"], project.path("deploy").to_str().unwrap());
    // The process environment overrides both files.
    assert_eq!(project.model("", &[("TAG", "own")])["services"]["a"]["environment"]["TAG"], "own");
    // With -f, only the .env next to the compose file is read.
    let alone = project.config("", &["-f", "deploy/app.yml"], &[]);
    assert!(
        alone.out.contains("name: deploy") && alone.out.contains("TAG: there"),
        "{}",
        alone.out
    );
}

#[test]
fn finds_compose_and_env_file_in_parent_dir() {
    let project = Project::new(&[
        ("compose.yml", APP),
        (".env", "TAG=above\nMORE=above"),
        ("sub/.env", "TAG=here"),
    ]);
    let model = project.model("sub", &[]);
    let environment = &model["services"]["a"]["environment"];
    assert_eq!(environment["TAG"], "here");
    assert_eq!(environment["MORE"], "above");
}

#[test]
fn compose_variables_select_files() {
    let project = Project::new(&[
        ("compose.yml", APP),
        ("over.yml", "services: {a: {environment: {OVER: 'yes'}}}"),
        (".env", "TAG=usual"),
        ("one.env", "TAG=one\nMORE=one"),
        ("two.env", "MORE=two"),
    ]);
    let env_value = |model: &Value, name: &str| model["services"]["a"]["environment"][name].clone();
    let files = ("COMPOSE_ENV_FILES", "one.env, two.env");
    let model = project.model(
        "",
        &[files, ("COMPOSE_FILE", "compose.yml,over.yml"), ("COMPOSE_PATH_SEPARATOR", ",")],
    );
    assert_eq!(
        [env_value(&model, "TAG"), env_value(&model, "MORE"), env_value(&model, "OVER")],
        ["one", "two", "yes"]
    );
    let output = project.config("", &[], &[("COMPOSE_DISABLE_ENV_FILE", "true")]);
    assert!(output.warnings.contains("the variables TAG, MORE are not set"), "{}", output.warnings);
    let output = project.config("", &["--env-file", "two.env"], &[files]);
    assert!(output.out.contains("MORE: two") && output.out.contains("TAG: \"\""), "{}", output.out);
}

/// Dify uses this pattern for its default database.
#[test]
fn empty_profile_is_active_only_by_default() {
    let text = "services: {a: {image: a, profiles: ['', one]}, b: {image: b, profiles: [two]}}";
    let project = Project::new(&[("compose.yml", text)]);
    let services = |args: &[&str], environment: &[(&str, &str)]| {
        let args = [args, &["--services"]].concat();
        project.config("", &args, environment).out.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    assert_eq!(services(&[], &[]), "a");
    assert_eq!(services(&[], &[("COMPOSE_PROFILES", "")]), "a");
    assert_eq!(services(&[], &[("COMPOSE_PROFILES", "two")]), "b");
    assert_eq!(services(&["--profile", "one", "--profile", "two"], &[]), "a b");
}

#[test]
fn warns_once_about_unset_variable_in_env_file() {
    // .env is read twice: for interpolation and as an env_file.
    let over = "services: {a: {env_file: .env}}";
    let project = Project::new(&[
        ("compose.yml", APP),
        ("compose.override.yml", over),
        (".env", "MORE=1\nTAG=pa$word1"),
    ]);
    let output = project.config("", &[], &[]);
    let expected = format!(
        "warning: {}:2:1: TAG: a $ starts a variable that is not set",
        project.path(".env").display()
    );
    assert!(output.warnings.starts_with(&expected), "{}", output.warnings);
    assert_eq!(output.warnings.lines().count(), 1, "{}", output.warnings);
}

/// Deploying through a `current` symlink gives every release the same project name. `$PWD` also
/// works when no shell has set it.
#[test]
fn project_dir_follows_logical_pwd() {
    let text = "services: {a: {image: a, volumes: ['$PWD/data:/data', '../shared:/shared']}}";
    let project = Project::new(&[("releases/7/compose.yml", text)]);
    symlink("releases/7", project.path("current")).unwrap();
    let sources = |model: &Value| {
        let volumes = model["services"]["a"]["volumes"].as_array().unwrap();
        volumes
            .iter()
            .map(|volume| PathBuf::from(volume["source"].as_str().unwrap()))
            .collect::<Vec<_>>()
    };
    let via_symlink = project.path("current");
    let model = project.model("current", &[("PWD", via_symlink.to_str().unwrap())]);
    assert_eq!(model["name"], "current");
    assert_eq!(sources(&model), [via_symlink.join("data"), project.path("shared")]);
    fs::write(project.path("above.yml"), "services: {b: {image: b, volumes: ['./data:/data']}}")
        .unwrap();
    let environment = [("PWD", via_symlink.to_str().unwrap())];
    let above = project.config("current", &["-f", "../above.yml"], &environment).out;
    assert!(above.contains(project.path("data").to_str().unwrap()), "{above}");
    // A PWD that points to another directory does not determine the project directory.
    for environment in [&[][..], &[("PWD", "/")]] {
        let model = project.model("current", environment);
        assert_eq!(model["name"], "7");
        let here = match environment {
            [] => project.path("releases/7/data"),
            _ => Path::new("/data").to_owned(),
        };
        assert_eq!(sources(&model), [here, project.path("releases/shared")]);
    }
}

#[test]
fn config_reports_the_obsolete_version_key() {
    let project = Project::new(&[("compose.yml", "version: '3.9'\nservices: {a: {image: a}}")]);
    let output = project.config("", &[], &[]);
    assert!(output.warnings.contains("version: is obsolete"), "{}", output.warnings);
}

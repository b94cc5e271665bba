//! Compatibility tests on third-party compose files (see `corpus/README.md`). Each project must
//! match the reference implementation's output or be listed in [`DIFFERENCES`] with a reason.

// Test code: it reads fixture files, although the crate itself does no I/O.
use std::collections::BTreeMap;
use std::io;

use serde_json::Value;
use shoal_compose::{Errors, LoadOptions, LoadedProject, SourceFile, dotenv, load};

use crate::archive::{Files, ROOT, files};

/// Cases that intentionally differ from the reference, grouped by reason.
const DIFFERENCES: &[(&str, &[&str])] = &[
    (
        "a number is accepted verbatim where a string is expected: 1.10 stays 1.10, 022 stays 022",
        &[
            "compose-go/cases/loader/TestInvalidProjectNameType-01",
            "compose-go/cases/loader/TestNonStringKeys-02",
            "compose-go/cases/loader/TestNonStringKeys-04",
            "quirks/numeric-hostname",
            "quirks/numeric-strings",
            "quirks/numeric-user",
            "quirks/yaml-image-number",
            "quirks/yaml-inf-env",
            "quirks/yaml-nonstring-key-service",
            "quirks/yaml-numbers-env-finite",
            "quirks/yaml-numbers-labels",
            "quirks/yaml-version-number",
        ],
    ),
    (
        "one-letter volume names are allowed; the reference treats them as Windows drives",
        &[
            "compose-go/merge/TestMergeVolumes-01",
            "quirks/merge-scalars-lists",
            "quirks/volume-one-letter-name",
        ],
    ),
    (
        "duplicates are removed; the reference rejects the result of its own merge",
        &["quirks/merge-security-opt-dup"],
    ),
    ("a string is always accepted as a one-element list", &["quirks/err-constraint-not-list"]),
    (
        "a key with a null value is treated as unset",
        &[
            "compose-go/cases/loader/TestLoadSSHWithoutValueInBuildConfig-01",
            "quirks/err-depends-map-null",
        ],
    ),
    ("one-letter container names are allowed", &["quirks/deploy-only-stack-old"]),
    (
        "Swarm accepts secrets provided by a driver",
        &["compose-go/cases/loader-tests/TestSecretDriver-01"],
    ),
    ("a service may be named x-…", &["compose-go/cases/loader/TestXService-01"]),
    ("the !!binary tag is not valid in compose files", &["quirks/yaml-binary-tag"]),
    (
        "the reference cannot read its own output: capitalized keys, or invalid JSON for ssh",
        &[
            "compose-go/cases/loader-tests/TestBlkioConfig-01",
            "compose-go/cases/loader/TestLoadSSHWithKeyValueInBuildConfig-01",
            "docker-compose/fixtures/build-test:ssh/compose.yaml",
        ],
    ),
];

/// Reads a corpus file, resolving `.` and `..` in the path.
fn read_file(files: &Files, path: &str) -> io::Result<String> {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/').filter(|part| !matches!(*part, "" | ".")) {
        match part {
            ".." => _ = parts.pop(),
            part => parts.push(part),
        }
    }
    let content = files.get(&format!("/{}", parts.join("/"))).ok_or(io::ErrorKind::NotFound)?;
    String::from_utf8(content.clone()).map_err(io::Error::other)
}

/// One recorded run of the reference implementation.
struct Case<'a> {
    files: &'a Files,
    name: String,
    dir: String,
    run: Value,
}

fn strings(value: &Value) -> Vec<String> {
    let items = value.as_array().into_iter().flatten();
    items.filter_map(Value::as_str).map(str::to_owned).collect()
}

impl Case<'_> {
    fn load(&self) -> Result<LoadedProject, String> {
        let below = |path: &str| match path {
            "." => self.dir.clone(),
            path => format!("{}/{path}", self.dir),
        };
        let read = |path: &str| read_file(self.files, path);
        let working_dir = below(self.run["project_directory"].as_str().unwrap_or("."));
        let own: BTreeMap<String, String> =
            serde_json::from_value(self.run["env"].clone()).unwrap_or_default();
        let mut environment = BTreeMap::new();
        if let Ok(text) = read(&format!("{working_dir}/.env")) {
            dotenv::parse(&text, &mut environment, &|name| own.get(name).cloned())
                .map_err(|error| error.to_string())?;
        }
        environment.extend(own);
        environment.entry("HOME".to_owned()).or_insert_with(|| "/home/corpus".to_owned());
        environment.values_mut().for_each(|value| *value = value.replace("@WD@", &self.dir));
        let mut profiles = strings(&self.run["profiles"]);
        if profiles.is_empty() {
            let named = environment.get("COMPOSE_PROFILES").into_iter();
            profiles.extend(named.flat_map(|names| names.split(',')).map(str::to_owned));
        }
        let sources = strings(&self.run["files"]).into_iter().map(|path| {
            let text = read(&below(&path)).map_err(|error| format!("{path}: {error}"))?;
            Ok(SourceFile::new(path, text))
        });
        let options = LoadOptions {
            project_name: None,
            default_name: working_dir.rsplit('/').next().unwrap_or_default(),
            working_dir: &working_dir,
            environment: &environment,
            profiles: &profiles,
        };
        let sources = sources.collect::<Result<Vec<_>, String>>()?;
        load(sources, &options, &read).map_err(|errors: Errors| errors.to_string())
    }

    /// Returns the reference output, or `None` if the reference rejects the input.
    fn expected(&self) -> Option<Value> {
        let path = format!("{}/{}", self.dir, self.run["expected"].as_str()?);
        let up = |times: usize| {
            let parts: Vec<&str> = self.dir.split('/').collect();
            parts[..parts.len() - times].join("/")
        };
        let text = read_file(self.files, &path).unwrap();
        let text = text.replace("@WD@", &self.dir).replace("@WD_PARENT@", &up(1));
        Some(serde_json::from_str(&text.replace("@WD_PARENT2@", &up(2))).unwrap())
    }

    /// Describes how the result differs from the reference, if it does.
    fn difference(&self) -> Option<String> {
        match (self.load(), self.expected()) {
            (Err(_), None) => None,
            (Ok(_), None) => {
                let path = self.run["expected_error"].as_str().unwrap_or_default();
                let rule =
                    read_file(self.files, &format!("{}/{path}", self.dir)).unwrap_or_default();
                Some(format!("accepted, but the reference fails with: {}", rule.trim()))
            }
            (Err(errors), Some(_)) => Some(format!("rejected: {errors}")),
            (Ok(loaded), Some(mut expected)) => {
                let mut found = serde_json::to_value(&loaded.project).unwrap();
                normalize_numbers(&mut found);
                normalize_numbers(&mut expected);
                let mut all = Vec::new();
                compare("", &found, &expected, &mut all);
                (!all.is_empty()).then(|| all.join("\n    "))
            }
        }
    }
}

/// Rounds all numbers to single precision, which the reference uses for CPUs.
fn normalize_numbers(value: &mut Value) {
    match value {
        Value::Number(number) => {
            let number = number.as_f64().map_or(0.0, |number| f64::from(number as f32));
            *value = Value::from(number);
        }
        Value::Array(items) => items.iter_mut().for_each(normalize_numbers),
        Value::Object(entries) => entries.values_mut().for_each(normalize_numbers),
        _ => {}
    }
}

fn compare(at: &str, found: &Value, expected: &Value, all: &mut Vec<String>) {
    if let (Value::Object(found), Value::Object(expected)) = (found, expected) {
        let mut names: Vec<&String> = found.keys().chain(expected.keys()).collect();
        names.sort();
        names.dedup();
        for name in names {
            let at = format!("{at}.{name}");
            match (found.get(name), expected.get(name)) {
                (Some(found), Some(expected)) => compare(&at, found, expected, all),
                (Some(found), None) => all.push(format!("{at}: unexpected {found}")),
                (None, expected) => all.push(format!("{at}: missing {}", expected.unwrap())),
            }
        }
    } else if found != expected {
        all.push(format!("{at}: {found}, expected {expected}"));
    }
}

/// Returns the cases that have a recorded Compose result.
fn cases(files: &Files) -> Vec<Case<'_>> {
    let mut all = all_runs(files);
    let is_named = |value: &Value| !value.is_null();
    all.retain(|case| is_named(&case.run["expected"]) || is_named(&case.run["expected_error"]));
    // The docker-cli cases record Swarm's behavior instead.
    all.retain(|case| !case.name.starts_with("docker-cli/"));
    all
}

fn all_runs(files: &Files) -> Vec<Case<'_>> {
    let mut cases = Vec::new();
    for (path, content) in files {
        let Some(dir) = path.strip_suffix("/case.json") else { continue };
        let name = dir.strip_prefix(ROOT).unwrap().trim_start_matches('/');
        let case: Value = serde_json::from_slice(content).unwrap();
        let runs = match case["runs"].as_array() {
            Some(runs) => runs.clone(),
            None => vec![case],
        };
        for run in runs {
            let own = match run["id"].as_str() {
                Some(id) if !name.ends_with(id) => format!("{name}:{id}"),
                None => format!("{name}:{}", run["files"][0].as_str().unwrap_or_default()),
                _ => name.to_owned(),
            };
            cases.push(Case { files, name: own, dir: dir.to_owned(), run });
        }
    }
    cases
}

#[test]
fn corpus_matches_reference() {
    let files = files();
    let cases = cases(&files);
    let reason = |name: &str| {
        let known = |names: &&[&str]| names.contains(&name);
        DIFFERENCES.iter().find(|(_, names)| known(names)).map(|(reason, _)| *reason)
    };
    let mut failures = Vec::new();
    for case in &cases {
        match (case.difference(), reason(&case.name)) {
            (Some(difference), None) => failures.push(format!("{}\n    {difference}", case.name)),
            (None, Some(reason)) => {
                failures.push(format!(
                    "{} matches the reference but is listed as different: {reason}",
                    case.name
                ));
            }
            _ => {}
        }
    }
    let (count, all) = (failures.len(), cases.len());
    assert!(all > 500, "{all} cases");
    assert!(failures.is_empty(), "{count} of {all} differ\n\n{}", failures.join("\n"));
}

#[test]
fn printed_project_round_trips() {
    let files = files();
    // An empty Dockerfile name becomes the default name when reloaded.
    let is_applicable = |case: &&Case<'_>| {
        case.expected().is_some()
            && !case.name.starts_with("docker-compose/fixtures/simple-build-test")
    };
    for case in cases(&files).iter().filter(is_applicable) {
        let Ok(loaded) = case.load() else { continue };
        let yaml = loaded.project.to_yaml();
        let environment = BTreeMap::new();
        let options = LoadOptions {
            project_name: None,
            default_name: "",
            working_dir: "/",
            environment: &environment,
            profiles: &["*".to_owned()],
        };
        let sources = vec![SourceFile::new("printed.yml", yaml.as_str())];
        let reloaded = load(sources, &options, &|path| read_file(&files, path));
        let reloaded = reloaded.unwrap_or_else(|errors| panic!("{}: {errors}\n{yaml}", case.name));
        let original = serde_json::to_value(&loaded.project).unwrap();
        let reread = serde_json::to_value(&reloaded.project).unwrap();
        let mut all = Vec::new();
        compare("", &reread, &original, &mut all);
        assert!(all.is_empty(), "{}\n    {}", case.name, all.join("\n    "));
    }
}

/// Loads the compose files that ship with popular applications.
#[test]
fn loads_real_world_files() {
    let files = files();
    let (mut count, mut failures) = (0, Vec::new());
    let environment = APP_VARIABLES.map(|(name, value)| (name.to_owned(), value.to_owned()));
    for (path, content) in &files {
        if !path.starts_with(&format!("{ROOT}/field/")) || !path.ends_with("/compose.yml") {
            continue;
        }
        count += 1;
        let source_text = String::from_utf8(content.clone()).unwrap();
        failures.extend(read_one(&files, path, source_text, &environment.clone().into()).err());
    }
    assert!(count >= 20, "{count} files");
    assert!(failures.is_empty(), "{} of {count}\n{}", failures.len(), failures.join("\n\n"));
}

/// Variables that these applications require users to set.
const APP_VARIABLES: [(&str, &str); 20] = [
    ("AUTHENTIK_SECRET_KEY", "key"),
    ("CHECK_INTERVAL", "30s"),
    ("CHECK_RETRIES", "3"),
    ("CHECK_TIMEOUT", "5s"),
    ("CLOUD_DATA", "/srv/data"),
    ("CLOUD_EXTRA", "/srv/extra"),
    ("DOCKER_SOCKET_LOCATION", "/var/run/docker.sock"),
    ("DOMAIN", "example.com"),
    ("EMAIL", "me@example.com"),
    ("GITLAB_HOST", "gitlab.example.com"),
    ("LISTEN_IP", "192.0.2.1"),
    ("LISTEN_PORT", "443"),
    ("MATTERMOST_READONLY", "false"),
    ("MEM_LIMIT", "1g"),
    ("PG_PASS", "password"),
    ("POSTGRES_DATA", "./volumes/db"),
    ("POSTGRES_PASSWORD", "password"),
    ("REGISTRATION_TOKEN", "token"),
    ("REGISTRY_HOST", "registry.example.com"),
    ("TALK_PORT", "3478"),
];

/// Output of `docker stack config` must load, except where Swarm ignores an error or drops a `$$`
/// escape.
#[test]
fn loads_docker_stack_config_output() {
    let files = files();
    let (mut count, mut failures) = (0, Vec::new());
    let is_applicable = |case: &Case<'_>| {
        !case.name.starts_with("quirks/err-") && !case.name.starts_with("apps/sentry-swarm")
    };
    for case in all_runs(&files).into_iter().filter(is_applicable) {
        let stack = &case.run["stack_deploy"];
        let is_whole = !stack["specs"].is_null() || !case.run["expected_specs"].is_null();
        let path = stack["config"].as_str().or(case.run["expected_config"].as_str());
        let Some(path) = path.filter(|_| is_whole) else { continue };
        count += 1;
        let path = format!("{}/{path}", case.dir);
        let source_text = read_file(&files, &path).unwrap();
        let source_text = ["@WD@", "@WD_PARENT@", "@WD_PARENT2@"]
            .iter()
            .fold(source_text, |text, name| text.replace(name, "/srv"));
        let read = read_one(&files, &path, source_text, &BTreeMap::new());
        failures.extend(read.err().filter(|errors| !errors.contains("undefined service")));
    }
    assert!(count > 100, "{count} files");
    assert!(failures.is_empty(), "{} of {count}\n{}", failures.len(), failures.join("\n\n"));
}

fn read_one(
    files: &Files,
    path: &str,
    source_text: String,
    environment: &BTreeMap<String, String>,
) -> Result<LoadedProject, String> {
    let options = LoadOptions {
        project_name: Some("field"),
        default_name: "",
        working_dir: path.rsplit_once('/').unwrap().0,
        environment,
        profiles: &[],
    };
    let file = SourceFile::new(path, source_text);
    load(vec![file], &options, &|path| read_file(files, path)).map_err(|errors| errors.to_string())
}

//! Golden tests for the compose files in `golden/`. `NAME.txt` holds the expected warnings and
//! spec, and `NAME.err` the expected error output. Variables come from `NAME.env` if it exists. Set
//! `SHOAL_BLESS=1` to regenerate the expected files.

// Test code: it reads fixture files, although the crate itself does no I/O.
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use serde_json::{Value, json};
use shoal_compose::{LoadOptions, ServiceBuild, SourceFile, Stack, dotenv, load, load_stack};

/// Output of loading a compose file, with the extension of its golden file.
struct Outcome {
    extension: &'static str,
    text: String,
}

#[test]
fn compose_files_match_golden_files() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let bless = env::var_os("SHOAL_BLESS").is_some_and(|value| value == "1");
    let files: BTreeSet<PathBuf> =
        fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    let is = |path: &Path, extension: &str| path.extension().is_some_and(|own| own == extension);
    let mut failures = Vec::new();
    let mut cases = 0;
    for path in &files {
        if is(path, "yml") {
            cases += 1;
            failures.extend(check(path, bless).err());
        } else if !files.contains(&path.with_extension("yml")) {
            failures.push(format!("{}: no matching .yml file", path.display()));
        }
    }
    assert!(cases > 0, "no files in {}", dir.display());
    let count = failures.len();
    assert!(
        failures.is_empty(),
        "{count} of {cases} differ; set SHOAL_BLESS=1 to update the golden files\n\n{}",
        failures.join("\n\n")
    );
}

fn check(path: &Path, bless: bool) -> Result<(), String> {
    let outcome = outcome(path)?;
    let expected = path.with_extension(outcome.extension);
    let other = path.with_extension(if outcome.extension == "txt" { "err" } else { "txt" });
    if bless {
        if other.exists() {
            fs::remove_file(&other).map_err(|error| format!("{}: {error}", other.display()))?;
        }
        return fs::write(&expected, &outcome.text)
            .map_err(|error| format!("{}: {error}", expected.display()));
    }
    if other.exists() {
        return Err(format!(
            "{} exists, but the actual output is\n{}",
            other.display(),
            outcome.text
        ));
    }
    let wanted = fs::read_to_string(&expected).map_err(|error| {
        format!("{}: {error}; the actual output is\n{}", expected.display(), outcome.text)
    })?;
    if wanted == outcome.text {
        return Ok(());
    }
    Err(format!("{} differs\n{}", expected.display(), difference(&wanted, &outcome.text)))
}

fn outcome(path: &Path) -> Result<Outcome, String> {
    let read = |path: &Path| {
        fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))
    };
    let variables = path.with_extension("env");
    let mut environment = BTreeMap::new();
    if variables.exists() {
        dotenv::parse(&read(&variables)?, &mut environment, &|_| None)
            .map_err(|error| format!("{}: {error}", variables.display()))?;
    }
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
    let source = SourceFile::new(name.unwrap_or_default(), read(path)?);
    let options = LoadOptions {
        project_name: None,
        default_name: "Shop",
        working_dir: "/srv/shop",
        environment: &environment,
        profiles: &[],
    };
    Ok(match load_stack(vec![source], &options, &not_found) {
        Ok(stack) => Outcome { extension: "txt", text: render(&stack) },
        Err(errors) => Outcome { extension: "err", text: format!("{errors}\n") },
    })
}

/// Reports every referenced file as not found.
fn not_found(_: &str) -> std::io::Result<String> {
    Err(std::io::ErrorKind::NotFound.into())
}

/// Renders the warnings, the spec as JSON, the referenced files and the builds. Keys are sorted
/// because labels are unordered.
fn render(loaded: &Stack) -> String {
    let mut text = String::new();
    for warning in &loaded.warnings {
        let _ = writeln!(text, "warning: {warning}");
    }
    let mut spec = shoal_proto::api::json::value(&loaded.spec);
    spec.sort_all_objects();
    let spec = serde_json::to_string_pretty(&spec).expect("JSON value should serialize");
    text += &(spec + "\n");
    for file in &loaded.files {
        let (payload, path, limit) = (file.payload, &file.path, file.limit);
        let rule = format!("payload {payload} is {path}, {limit} bytes at the most");
        let _ = writeln!(text, "file: {}", file.diagnostic(rule));
    }
    for path in &loaded.paths {
        let _ =
            writeln!(text, "path: {}", path.diagnostic(format!("{} is the project's", path.path)));
    }
    for build in &loaded.builds {
        let shown = build.diagnostic(format!("for service {}", build.service));
        let _ = writeln!(text, "build: {shown}\n{:#}", build_to_json(build));
    }
    text
}

fn build_to_json(build: &ServiceBuild) -> Value {
    let mut value = json!({
        "spec": shoal_proto::api::json::value(&build.spec),
        "context": build.context,
        "additional_contexts": build.additional_contexts,
        "dockerfile": build.dockerfile,
        "secret_files": build.secret_files,
        "ssh": build.ssh,
        "only_missing": build.only_missing,
    });
    value.sort_all_objects();
    value
}

/// `ctl stack config | ctl stack deploy -f -` changes nothing.
#[test]
fn printed_project_yields_same_spec() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let mut failures = Vec::new();
    for entry in fs::read_dir(&dir).unwrap() {
        let path = entry.unwrap().path();
        if !path.with_extension("txt").exists() || path.extension().is_none_or(|own| own != "yml") {
            continue;
        }
        let mut environment = BTreeMap::new();
        if let Ok(text) = fs::read_to_string(path.with_extension("env")) {
            dotenv::parse(&text, &mut environment, &|_| None).unwrap();
        }
        let options = LoadOptions {
            project_name: None,
            default_name: "Shop",
            working_dir: "/srv/shop",
            environment: &environment,
            profiles: &[],
        };
        let source = SourceFile::new("compose.yml", fs::read_to_string(&path).unwrap());
        let project = load(vec![source.clone()], &options, &not_found).unwrap().project;
        let printed = SourceFile::new("printed.yml", project.to_yaml());
        let spec = |source| {
            let shown = |stack: Stack| {
                let builds = stack.builds.iter().map(build_to_json).collect::<Vec<Value>>();
                format!("{:#}\n{:#}", shoal_proto::api::json::value(&stack.spec), json!(builds))
            };
            load_stack(vec![source], &options, &not_found)
                .map_or_else(|errors| errors.to_string(), shown)
        };
        let (wanted, found) = (spec(source), spec(printed));
        if wanted != found {
            failures.push(format!("{}\n{}", path.display(), difference(&wanted, &found)));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

/// Returns a line diff without the common prefix and suffix.
fn difference(wanted: &str, found: &str) -> String {
    let (wanted, found): (Vec<&str>, Vec<&str>) =
        (wanted.lines().collect(), found.lines().collect());
    let shorter = wanted.len().min(found.len());
    let head = wanted.iter().zip(&found).take_while(|(left, right)| left == right).count();
    let tail = wanted.iter().rev().zip(found.iter().rev());
    let tail = tail.take_while(|(left, right)| left == right).count().min(shorter - head);
    let mut text = format!("line {}:\n", head + 1);
    for line in &wanted[head..wanted.len() - tail] {
        let _ = writeln!(text, "- {line}");
    }
    for line in &found[head..found.len() - tail] {
        let _ = writeln!(text, "+ {line}");
    }
    text
}

/// Loads each example with its referenced files and `.env`.
#[test]
fn examples_load_without_warnings() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples");
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let files: Vec<PathBuf> =
        entries.map(|path| path.join("compose.yml")).filter(|path| path.exists()).collect();
    assert!(files.len() > 8, "{files:?}");
    for file in files {
        let dir = file.parent().unwrap();
        let mut environment = BTreeMap::new();
        let variables = fs::read_to_string(dir.join(".env")).unwrap_or_default();
        dotenv::parse(&variables, &mut environment, &|_| None).unwrap();
        let options = LoadOptions {
            project_name: None,
            default_name: "example",
            working_dir: dir.to_str().unwrap(),
            environment: &environment,
            profiles: &["*".to_owned()],
        };
        let text = fs::read_to_string(&file).unwrap();
        let source = SourceFile::new(file.display().to_string(), text);
        let loaded = load_stack(vec![source], &options, &|path| fs::read_to_string(path))
            .unwrap_or_else(|errors| panic!("{errors}"));
        assert!(loaded.warnings.is_empty(), "{}: {:?}", file.display(), loaded.warnings);
    }
}

/// A YAML code block in the guides that starts with `# example:` is a complete compose file.
#[test]
fn guide_examples_load_without_warnings() {
    let guides = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/guides");
    let paths = fs::read_dir(guides).unwrap().map(|entry| entry.unwrap().path());
    let pages: String = paths.map(|path| fs::read_to_string(path).unwrap()).collect();
    let fences = pages.split("```yaml\n").skip(1).filter(|fence| fence.starts_with("# example: "));
    let examples: Vec<&str> = fences.filter_map(|fence| fence.split("```").next()).collect();
    assert!(examples.len() > 10, "{} examples", examples.len());
    let environment = BTreeMap::new();
    let options = LoadOptions {
        project_name: None,
        default_name: "Shop",
        working_dir: "/srv/shop",
        environment: &environment,
        profiles: &[],
    };
    for example in examples {
        let source = SourceFile::new("example.yml", example);
        let loaded = load_stack(vec![source], &options, &not_found)
            .unwrap_or_else(|errors| panic!("{errors}"));
        assert!(loaded.warnings.is_empty(), "{:?}", loaded.warnings);
    }
}

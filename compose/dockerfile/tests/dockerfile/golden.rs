//! Golden tests for the Dockerfiles in `golden/`. `NAME.txt` holds the expected steps, image
//! configuration and warnings. `NAME.err` holds the expected error output. Set `SHOAL_BLESS=1` to
//! regenerate these files.

// Test code: it reads fixture files, although the crate itself does no I/O.
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use serde_json::json;
use shoal_dockerfile::{
    CopyArgs, Diagnostic, Dockerfile, Errors, Ignore, Instruction, Kind, Origin, Plan, PlanOptions,
    RunConfig, StageState,
};

#[test]
fn dockerfiles_match_golden_files() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let bless = env::var_os("SHOAL_BLESS").is_some_and(|value| value == "1");
    let entries = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path());
    let mut expected: BTreeSet<PathBuf> = entries.collect();
    let files: Vec<PathBuf> = expected
        .iter()
        .filter(|path| path.extension().is_some_and(|ext| ext == "Dockerfile"))
        .cloned()
        .collect();
    assert!(!files.is_empty(), "no files in {}", dir.display());
    let mut failures = Vec::new();
    for path in &files {
        expected.remove(path);
        let text = fs::read_to_string(path).unwrap();
        let (extension, text) = match render(&text) {
            Ok(text) => ("txt", text),
            Err(errors) => ("err", format!("{errors}\n")),
        };
        let golden_path = path.with_extension(extension);
        if bless {
            fs::write(&golden_path, &text).unwrap();
        } else if fs::read_to_string(&golden_path).ok().as_ref() != Some(&text) {
            failures
                .push(format!("{} differs from the actual output:\n{text}", golden_path.display()));
        }
        expected.remove(&golden_path);
    }
    failures.extend(
        expected.iter().map(|path| format!("{} has no matching Dockerfile", path.display())),
    );
    assert!(
        failures.is_empty(),
        "{} of {} differ; set SHOAL_BLESS=1 to update the golden files\n\n{}",
        failures.len(),
        files.len(),
        failures.join("\n\n")
    );
}

/// Renders the steps, image configuration and warnings for a build of the last stage.
fn render(text: &str) -> Result<String, Errors> {
    let file = Dockerfile::parse("Dockerfile", text)?;
    let options = PlanOptions {
        build_platform: "linux/amd64".to_owned(),
        target_platform: "linux/arm64/v8".to_owned(),
        ..PlanOptions::default()
    };
    let plan = file.plan(&options)?;
    let base = json!({"Env": ["PATH=/usr/bin:/bin", "LANG=C.UTF-8"], "Cmd": ["base"]});
    let base = base.as_object().unwrap();
    let images = (0..file.stages.len())
        .filter(|number| matches!(plan.stages[*number].base, Origin::Image(_)));
    let bases: BTreeMap<usize, RunConfig> = images.map(|number| (number, base.clone())).collect();
    let ignore = Ignore::new([".git", "**/*.log"]).unwrap();
    let warnings = file.check(&plan, &options, &bases, Some(&ignore))?;

    let mut output = String::new();
    let mut states: BTreeMap<usize, StageState> = BTreeMap::new();
    for &number in &plan.order {
        let (stage, planned) = (&file.stages[number], &plan.stages[number]);
        writeln!(output, "{number}: {:?} {:?} {:?}", stage.name, planned.base, planned.platform)
            .unwrap();
        let mut state = match planned.base {
            Origin::Stage(base) => states[&base].inherit(stage)?,
            _ => StageState::new(&plan.globals, bases.get(&number).cloned().unwrap_or_default()),
        };
        let triggers = state.take_triggers(stage)?;
        for instruction in triggers.iter().chain(&stage.instructions) {
            step(&plan, number, &state, instruction, &mut output)?;
            state.apply(instruction)?;
        }
        states.insert(number, state);
    }
    let config = serde_json::to_string_pretty(states[&plan.target].config()).unwrap();
    writeln!(output, "\n{config}").unwrap();
    for warning in warnings {
        write!(output, "\n{}\n", warning.diagnostic).unwrap();
    }
    Ok(output)
}

fn step(
    plan: &Plan,
    stage: usize,
    state: &StageState,
    instruction: &Instruction,
    output: &mut String,
) -> Result<(), Diagnostic> {
    let location = &instruction.location;
    match &instruction.kind {
        Kind::Run(run) => {
            let process = state.process(run);
            writeln!(output, "  {location:?} run {:?}", process.args).unwrap();
            if let Some(script) = process.script {
                writeln!(output, "      {script:?}").unwrap();
            }
            for mount in state.mounts(run)? {
                writeln!(output, "      {mount:?}").unwrap();
            }
        }
        Kind::Copy(copy) => {
            let from =
                copy.from.as_ref().map(|from| plan.origin(stage, from, location)).transpose()?;
            let (files, parents) = (files(state, &copy.files)?, copy.parents);
            writeln!(output, "  {location:?} copy {from:?} {files} parents={parents}").unwrap();
        }
        Kind::Add(add) => {
            let files = files(state, &add.files)?;
            writeln!(output, "  {location:?} add {files} checksum={:?}", add.checksum).unwrap();
        }
        _ => {}
    }
    Ok(())
}

fn files(state: &StageState, files: &CopyArgs) -> Result<String, Diagnostic> {
    let scope = state.scope();
    let mut words = Vec::new();
    for source in files.sources.iter().chain([&files.destination]) {
        words.push(format!("{:?}", source.expand(scope)?));
    }
    for heredoc in &files.heredocs {
        words.push(format!("{}={:?}", heredoc.name, heredoc.expand(scope)?));
    }
    for (name, option) in [("chown", &files.chown), ("chmod", &files.chmod)] {
        if let Some(text) = option {
            words.push(format!("{name}={}", text.expand(scope)?));
        }
    }
    if !files.exclude.is_empty() {
        words.push(format!("{:?}", files.exclude));
    }
    Ok(words.join(" "))
}

//! Lint rules that do not depend on stage state.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::text::suggest::did_you_mean;

use super::WarningLog;
use crate::diagnostic::{SourceLocation, truncated};
use crate::{Dockerfile, Instruction, Kind, Plan, PlanOptions, Scope, Stage, tokenize};

pub(super) fn check(
    file: &Dockerfile,
    plan: &Plan,
    options: &PlanOptions,
    log: &mut WarningLog<'_>,
) {
    for gap in &file.empty_continuations {
        log.warn("NoEmptyContinuation", gap, &[], || {
            "empty continuation lines will become errors in a future release".to_owned()
        });
    }
    check_casing(file, log);

    let mut names = BTreeSet::new();
    // Evaluate the global arguments with their default values only.
    let without_args = PlanOptions { arguments: BTreeMap::new(), ..options.clone() };
    let defaults = file.globals(&without_args, plan.target, file.memory.fork()).ok();
    for stage in &file.stages {
        if let Some(name) = &stage.name {
            check_stage_name(stage, name, log);
            if !names.insert(name) {
                log.warn("DuplicateStageName", &stage.location, &stage.comments, || {
                    format!("duplicate stage name {name:?}")
                });
            }
        }
        check_from_args(stage, &plan.globals, defaults.as_ref(), log);
        check_platform(stage, &plan.globals, log);
    }

    check_descriptions(file, log);
}

/// Warns about instructions whose case differs from that of the majority.
fn check_casing(file: &Dockerfile, log: &mut WarningLog<'_>) {
    let mut all: Vec<(&SourceLocation, &[String], &str)> = Vec::new();
    for stage in &file.stages {
        all.push((&stage.location, &stage.comments, tokenize::first(&stage.original).0));
        for Instruction { location, comments, original, .. } in &stage.instructions {
            all.push((location, &comments[..], tokenize::first(original).0));
        }
    }

    let lower = all.iter().filter(|(.., name)| is_lower(name)).count();
    let upper = all.iter().filter(|(.., name)| is_upper(name)).count();
    let (fits, want): (fn(&str) -> bool, _) =
        if lower > upper { (is_lower, "lower") } else { (is_upper, "upper") };
    for (place, comments, name) in all.into_iter().filter(|(.., name)| !fits(name)) {
        log.warn("ConsistentInstructionCasing", place, comments, || {
            format!("{name} should be in {want} case to match the other instructions")
        });
    }
}

fn is_lower(text: &str) -> bool {
    !text.contains(char::is_uppercase)
}

fn is_upper(text: &str) -> bool {
    !text.contains(char::is_lowercase)
}

fn check_stage_name(stage: &Stage, name: &str, log: &mut WarningLog<'_>) {
    let place = &stage.location;
    let comments = &stage.comments[..];
    let written: Vec<&str> = stage.original.split_whitespace().collect();
    let [from, .., as_keyword, declared] = written[..] else { return };

    if declared != name {
        log.warn("StageNameCasing", place, comments, || {
            format!("stage name {declared:?} should be in lower case")
        });
    }
    let is_mixed =
        (is_lower(from) && !is_lower(as_keyword)) || (is_upper(from) && !is_upper(as_keyword));
    if is_mixed {
        log.warn("FromAsCasing", place, comments, || {
            format!("{from} and {as_keyword} should use the same case")
        });
    }
    if matches!(name, "context" | "scratch") {
        log.warn("ReservedStageName", place, comments, || {
            format!("stage name {name:?} is reserved; choose another name")
        });
    }
}

fn check_from_args(
    stage: &Stage,
    globals: &Scope,
    defaults: Option<&Scope>,
    log: &mut WarningLog<'_>,
) {
    for text in [Some(&stage.base), stage.platform.as_ref()].into_iter().flatten() {
        for name in text.variables().into_iter().filter(|name| !globals.is_declared(name)) {
            log.warn("UndefinedArgInFrom", text.location(), &stage.comments, || {
                let suggestion = did_you_mean(&name, globals.names());
                format!(
                    "{} is not declared by an ARG before the first FROM{suggestion}",
                    truncated(&name)
                )
            });
        }
    }

    let base = defaults.and_then(|defaults| stage.base.expand(defaults).ok());
    if base.is_some_and(|base| !is_image(&base)) && !stage.base.variables().is_empty() {
        log.warn("InvalidDefaultArgInFrom", stage.base.location(), &stage.comments, || {
            let base = truncated(stage.base.raw());
            format!("{base} is not a valid image name with the default ARG values")
        });
    }
}

/// Returns whether `name` looks like an image reference. Only checks for missing components.
fn is_image(name: &str) -> bool {
    let (name, digest) = name.split_once('@').unwrap_or((name, "sha256:"));
    let (dirs, last) = name.rsplit_once('/').unwrap_or(("docker.io", name));
    let (last, tag) = last.split_once(':').unwrap_or((last, "latest"));
    let is_part = |part: &str| {
        let is_end =
            |end: Option<char>| end.is_some_and(|end| end.is_alphanumeric() || "[]".contains(end));
        is_end(part.chars().next()) && is_end(part.chars().last())
    };
    !digest.is_empty() && !tag.is_empty() && dirs.split('/').chain([last]).all(is_part)
}

fn check_platform(stage: &Stage, globals: &Scope, log: &mut WarningLog<'_>) {
    let Some(platform) = &stage.platform else { return };
    let place = platform.location();
    let comments = &stage.comments[..];
    let variables = platform.variables();
    let value = platform.expand(globals).unwrap_or_default();
    if variables.iter().eq(["TARGETPLATFORM"]) && globals.get("TARGETPLATFORM") == Some(&value[..])
    {
        log.warn("RedundantTargetPlatform", place, comments, || {
            format!("--platform={} is redundant because it is the default", platform.raw())
        });
    }

    // A constant platform is intentional if the stage is named after it.
    let name = stage.name.as_deref().unwrap_or_default();
    let is_named = value.split('/').take(2).any(|part| !part.is_empty() && name.contains(part));
    if variables.is_empty() && !is_named {
        log.warn("FromPlatformFlagConstDisallowed", place, comments, || {
            format!("--platform={value} is a constant and ignores the build's target platform")
        });
    }
}

/// Checks that a comment above a named stage or an ARG is formatted as its description.
fn check_descriptions(file: &Dockerfile, log: &mut WarningLog<'_>) {
    let mut check = |place: &SourceLocation, comments: &[String], kind: &str, names: &[&str]| {
        let Some(last) = comments.last() else { return };
        let first = last.split(' ').next().unwrap_or_default();
        if let Some(name) = names.first().filter(|_| !names.contains(&first)) {
            log.warn("InvalidDefinitionDescription", place, comments, || {
                format!("the comment above {kind} should be `# {name} DESCRIPTION`")
            });
        }
    };

    for stage in &file.stages {
        let names: Vec<&str> = stage.name.as_deref().into_iter().collect();
        check(&stage.location, &stage.comments, "FROM", &names);
    }

    let declared = file.stages.iter().flat_map(|stage| &stage.instructions);
    for instruction in file.globals.iter().chain(declared) {
        if let Kind::Arg(arguments) = &instruction.kind {
            let names: Vec<&str> = arguments.iter().map(|argument| &argument.name[..]).collect();
            check(&instruction.location, &instruction.comments, "ARG", &names);
        }
    }
}

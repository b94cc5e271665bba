//! Measures the memory that hostile Dockerfiles use, with an allocator that aborts at a limit.

#![allow(clippy::unwrap_used, clippy::print_stderr)] // test code

use std::collections::BTreeMap;

use shoal_dockerfile::{
    Dockerfile, Errors, Ignore, Kind, Origin, PlanOptions, RunConfig, StageState,
};
use shoal_fuzz::{run_isolated, with_limits};

/// The budget of 32 MiB, plus the temporary memory of one expansion.
const MAX_BYTES: usize = 40 << 20;
const OVER_BUDGET: &str = "more than 32 MiB of memory";

/// Evaluates all required stages as the builder does, and keeps their states.
fn evaluate(text: &str) -> Result<(), Errors> {
    let (file, options) = (Dockerfile::parse("Dockerfile", text)?, PlanOptions::default());
    let plan = file.plan(&options)?;
    file.check(&plan, &options, &BTreeMap::new(), None)?;

    let mut states: BTreeMap<usize, (StageState, Vec<_>)> = BTreeMap::new();
    for &number in &plan.order {
        let stage = &file.stages[number];
        let mut state = match plan.stages[number].base {
            Origin::Stage(base) => states[&base].0.inherit(stage)?,
            _ => StageState::new(&plan.globals, RunConfig::new()),
        };
        let triggers = state.take_triggers(stage)?;
        for instruction in triggers.iter().chain(&stage.instructions) {
            if let Kind::Copy(copy) = &instruction.kind {
                for heredoc in &copy.files.heredocs {
                    heredoc.expand(state.scope())?;
                }
            }
            state.apply(instruction)?;
        }
        states.insert(number, (state, triggers));
    }
    Ok(())
}

/// Returns a stage in which `$A` is `seed`, repeated 65,536 times.
fn with_variable(seed: &str, rest: &str) -> String {
    let multiply = format!("ARG A={}\n", "$A".repeat(16)).repeat(4);
    format!("FROM scratch\nARG A=\"{seed}\"\n{multiply}{rest}\n")
}

fn numbered(count: usize, text: impl Fn(usize) -> String) -> String {
    (0..count).map(text).collect()
}

/// Returns a stage with `instructions`, and 200 stages that are based on it.
fn with_children(instructions: &str) -> String {
    let children = "FROM base\n".repeat(200);
    let uses = numbered(200, |number| format!("COPY --from={} a b\n", number + 1));
    format!("FROM scratch AS base\n{instructions}\n{children}FROM scratch\n{uses}")
}

fn assert_refused_within_budget(cases: &[(&str, String, &str)]) {
    for (name, text, expected) in cases {
        eprintln!("{name}: {} bytes", text.len());
        let error = with_limits(MAX_BYTES, || evaluate(text)).unwrap_err().to_string();
        assert!(error.contains(expected), "{name}: {error}");
    }
}

#[test]
fn expansions_fail_within_the_budget() {
    assert!(run_isolated(shoal_fuzz::test!(), || {
        // JSON takes six bytes for each of these characters.
        let large = |rest: &str| with_variable(&"\u{1}".repeat(8), rest);
        let nested = format!("USER {}{}", "$A${X:-".repeat(99), "}".repeat(99));
        let labels = numbered(100, |number| format!("LABEL {number}=$A\n"));
        assert_refused_within_budget(&[
            ("words", with_variable("1 1 1 1 ", &format!("EXPOSE {}", "$A".repeat(120))), "words"),
            ("nesting", large(&nested), "larger than 1 MiB"),
            ("pattern", large("USER ${X#$A$A}"), "too long to match"),
            ("labels", large(&labels), OVER_BUDGET),
            ("heredocs", large(&"COPY <<E /\n$A\nE\n".repeat(100)), OVER_BUDGET),
            ("directory", with_variable("a/a/a/a/", &"WORKDIR $A\n".repeat(60)), "4095 bytes"),
            ("ports", "FROM scratch\nEXPOSE 1-65535 1-65535/udp 1-65535/sctp".into(), OVER_BUDGET),
        ]);
    }));
}

#[test]
fn copies_of_stages_fail_within_the_budget() {
    assert!(run_isolated(shoal_fuzz::test!(), || {
        let list = |name: &str| format!("{name}{}", numbered(5000, |number| format!(" a{number}")));
        let shell = format!("SHELL [{}\"\"]\n", "\"\",".repeat(20_000));
        assert_refused_within_budget(&[
            ("ports", with_children("EXPOSE 1-65535"), OVER_BUDGET),
            ("arguments without values", with_children(&list("ARG")), OVER_BUDGET),
            ("volumes", with_children(&list("VOLUME")), OVER_BUDGET),
            ("triggers", with_children(&list("ONBUILD EXPOSE").replace('a', "1")), OVER_BUDGET),
            ("author", with_children(&format!("MAINTAINER {}", "a".repeat(1 << 20))), OVER_BUDGET),
            ("shell", format!("FROM scratch\n{shell}{}", "CMD a\n".repeat(1000)), OVER_BUDGET),
        ]);
    }));
}

#[test]
fn large_files_fail_within_the_budget() {
    assert!(run_isolated(shoal_fuzz::test!(), || {
        let file =
            |start: &str, part: &str, count| format!("FROM a\n{start}{}", part.repeat(count));
        assert_refused_within_budget(&[
            ("instructions", file("", "CMD a\n", 100_000), OVER_BUDGET),
            ("stages", file("", "FROM a\n", 100_000), OVER_BUDGET),
            ("arguments", file("EXPOSE", " 1", 2_000_000), OVER_BUDGET),
            ("comments", file("", "#a\n", 1_300_000), OVER_BUDGET),
            ("mount options", file("RUN --mount=", ",", 4_000_000), OVER_BUDGET),
            ("exclusion", file("COPY --exclude=", "a", 1_000_000), OVER_BUDGET),
        ]);
        for text in ["a\n".repeat(2_000_000), "a\n".repeat(150_000), "a".repeat(4_000_000)] {
            assert!(with_limits(MAX_BYTES, || Ignore::parse(".dockerignore", &text)).is_err());
        }
        // These are about the largest rules that are compiled to one automaton.
        for rule in ["???????", "*a*", "[^a][^b]", "abcdefghijklmnopqrstuvwxyz"] {
            let text = format!("{rule}\n").repeat(2000);
            with_limits(MAX_BYTES, || Ignore::parse(".dockerignore", &text)).unwrap();
        }
    }));
}

#[test]
fn large_real_settings_fit_the_budget() {
    evaluate("FROM scratch AS a\nEXPOSE 1-65535\nFROM a\n").unwrap();
    let steps = "RUN apt-get update && apt-get install -y a b c d e f\nENV A=b\n".repeat(1000);
    evaluate(&format!("FROM scratch\n{steps}")).unwrap();
    let script = "echo \"$HOME\" is the home directory\n".repeat(20_000);
    evaluate(&format!("FROM scratch\nCOPY <<E /script\n{script}E\n")).unwrap();
}

//! Fuzz tests for the Dockerfile parser. See `shoal_fuzz`.

#![allow(clippy::unwrap_used, clippy::print_stderr)] // test code

use std::collections::BTreeMap;
use std::path::Path;

use shoal_dockerfile::{Dockerfile, Ignore, Kind, PlanOptions, RunConfig, StageState};
use shoal_fuzz::{Random, Target, fuzz, run_isolated, with_limits};

/// Memory limit in bytes for processing a 1 MB file.
const MEMORY_LIMIT: usize = 200 << 20;

const WORDS: &[&[u8]] = &[
    b"FROM a AS b\n",
    b"FROM b\n",
    b"FROM --platform=$BUILDPLATFORM ",
    b"RUN a\n",
    b"RUN --mount=type=secret,id=a,env=B ",
    b"RUN --mount=type=cache,target=$A,uid=1 ",
    b"COPY --from=b a /\n",
    b"COPY --exclude=**/a[b-c]* a /\n",
    b"ADD --checksum=sha256:0 https://a/b /\n",
    b"ENV A=$A$A\n",
    b"ENV A ${A:-${A:?b}}\n",
    b"ARG A=${A%%*a}\n",
    b"LABEL a=\"b\" 'c'=d\n",
    b"EXPOSE 1-9 53/udp\n",
    b"HEALTHCHECK --retries=1 CMD a\n",
    b"ONBUILD RUN <<A\nA\n",
    b"COPY <<A <<-\"B\" /\n",
    b"\nA\nB\n",
    b"CMD [\"a\"]\n",
    b"SHELL [\"a\"]\n",
    b"# escape=`\n",
    b"# check=skip=all\n",
    b"\\\n",
    b"`\n",
    b"\r\n",
    b"\xff",
    b"${",
    b"}",
    b"\"",
    b"'",
    b"<<",
];

fn generate(random: &mut Random) -> Vec<u8> {
    (0..random.below(20)).flat_map(|_| random.pick(WORDS).to_vec()).collect()
}

fn target(test: shoal_fuzz::Test) -> Target {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    Target { test, corpus, memory: MEMORY_LIMIT, words: WORDS, block: 1, generate, fixup: |_| () }
}

/// Runs every step that precedes a build: parsing, planning, linting and applying instructions.
fn evaluate(text: &str) -> String {
    let file = match Dockerfile::parse("Dockerfile", text) {
        Ok(file) => file,
        Err(errors) => return errors.to_string(),
    };
    let options = PlanOptions::default();
    let plan = match file.plan(&options) {
        Ok(plan) => plan,
        Err(errors) => return errors.to_string(),
    };
    let warnings = file.check(&plan, &options, &BTreeMap::new(), None);
    let mut state = StageState::new(&plan.globals, RunConfig::new());
    let mut runs = 0;
    for instruction in &file.stages[plan.target].instructions {
        if let Kind::Run(run) = &instruction.kind {
            runs +=
                state.mounts(run).map_or(0, |mounts| mounts.len()) + state.process(run).args.len();
        }
        if let Err(error) = state.apply(instruction) {
            return error.to_string();
        }
    }
    let warnings = warnings.map(|all| all.iter().map(|warning| warning.rule).collect::<Vec<_>>());
    format!("{:?} {warnings:?} {runs}", plan.order)
}

#[test]
fn fuzz_dockerfiles() {
    fuzz(&target(shoal_fuzz::test!()), |bytes| evaluate(&String::from_utf8_lossy(bytes)));
}

#[test]
fn fuzz_ignore_files() {
    fuzz(&target(shoal_fuzz::test!()), |bytes| {
        let text = String::from_utf8_lossy(bytes);
        match Ignore::parse(".dockerignore", &text) {
            Ok(ignore) => format!("{}", ignore.ignores("a/b/c")),
            Err(errors) => errors.to_string(),
        }
    });
}

#[test]
fn large_files_are_read_or_refused_in_little_memory() {
    let test = shoal_fuzz::test!();
    let value = "a".repeat(1 << 19);
    let lines = |line: &dyn Fn(usize) -> String, count: usize| -> String {
        format!("FROM a\n{}", (0..count).map(line).collect::<String>())
    };
    // Each stage is based on the previous stage. The first defines a large variable.
    let stage = |n: usize| match n {
        0 => format!("FROM a AS b0\nENV A={value}\n"),
        _ => format!("FROM b{} AS b{n}\n", n - 1),
    };
    assert!(run_isolated(test, || {
        for (name, text) in [
            ("variables", lines(&|n| format!("ENV A{n}=${{A{}}}b\n", n.saturating_sub(1)), 40_000)),
            (
                "copies",
                lines(
                    &|n| format!("ENV A{n}={}\n", if n > 0 { "$A0" } else { value.as_str() }),
                    1000,
                ),
            ),
            ("copies of stages", lines(&stage, 20_000)),
            ("variables in a line", lines(&|_| "ENV".to_owned(), 1) + &" a=$b".repeat(100_000)),
            ("doubling", lines(&|_| "ENV A=a$A$A\n".to_owned(), 80_000)),
            ("stages", lines(&|n| format!("FROM a AS b{n}\n"), 50_000)),
            ("wrong", lines(&|_| "RUM\n".to_owned(), 200_000)),
            ("warnings", lines(&|_| "CMD a\n".to_owned(), 150_000)),
            ("heredocs", lines(&|_| "RUN <<A\nA\n".to_owned(), 100_000)),
            ("brackets", format!("FROM a\nRUN {}", "[".repeat(1 << 20))),
            ("numbers", format!("FROM a\nRUN [{}1]", "1,".repeat(1 << 19))),
            ("braces", format!("FROM a\nENV A={}", "${A:-".repeat(200_000))),
            ("continuations", format!("FROM a\nRUN a{}", "\\\n\n".repeat(300_000))),
        ] {
            eprintln!("{name}: {} bytes", text.len());
            with_limits(MEMORY_LIMIT, || drop(evaluate(&text)));
        }
    }));
}

//! Fuzz tests for the compose loader. See `shoal_fuzz`.

#![allow(clippy::unwrap_used, clippy::print_stderr, clippy::panic)] // test code

use std::collections::BTreeMap;
use std::path::Path;

use shoal_compose::{LoadOptions, SourceFile, dotenv, load, load_stack};
use shoal_fuzz::{Random, Target, fuzz, run_isolated, with_limits};

/// Memory limit in bytes for loading a 1 MB file.
const MEMORY_LIMIT: usize = 100 << 20;

const WORDS: &[&[u8]] = &[
    b"services:\n",
    b"  a:\n    image: b\n",
    b"    extends: {service: a}\n",
    b"    extends: {file: a, service: a}\n",
    b"include: [a]\n",
    b"include: [{path: [a, b], env_file: [c]}]\n",
    b"    env_file: [{path: a, required: false}]\n",
    b"    depends_on: [a]\n",
    b"    ports: [1-65535:1-65535, {target: 1}]\n",
    b"    volumes: [a:/b, ./c:/d:z]\n",
    b"    healthcheck: {test: a, interval: 1s}\n",
    b"    deploy: {resources: {limits: {cpus: 1e9}}}\n",
    b"    networks: {a: {ipv4_address: 10.0.0.1}}\n",
    b"    profiles: [a]\n",
    b"    mem_limit: 9999999999999999999t\n",
    b"x-a: &a [*a, *a]\n",
    b"<<: *a\n",
    b"!reset null",
    b"!override {}",
    b"${A:-${B:?c}}",
    b"$$",
    b"---\n",
    b"\t",
    b"\xff",
    b"\xef\xbb\xbf",
    b"{",
    b"}",
    b"[",
    b"]",
    b": ",
    b"- ",
    b"? ",
    b"|\n",
    b"-0x7fffffffffffffff",
    b"1e400",
];

fn options(environment: &BTreeMap<String, String>) -> LoadOptions<'_> {
    LoadOptions {
        project_name: None,
        default_name: "fuzz",
        working_dir: "/srv/fuzz",
        environment,
        profiles: &[],
    }
}

fn generate(random: &mut Random) -> Vec<u8> {
    (0..random.below(20)).flat_map(|_| random.pick(WORDS).to_vec()).collect()
}

fn target(test: shoal_fuzz::Test) -> Target {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    Target { test, corpus, memory: MEMORY_LIMIT, words: WORDS, block: 1, generate, fixup: |_| () }
}

/// Every referenced file resolves to the input itself. Any project that loads must load again after
/// printing.
#[test]
fn fuzz_files() {
    fuzz(&target(shoal_fuzz::test!()), |bytes| {
        let text = String::from_utf8_lossy(bytes).into_owned();
        let environment = BTreeMap::from([("A".to_owned(), "a".to_owned())]);
        let options = options(&environment);
        let same = |_: &str| Ok(text.clone());
        let file = || vec![SourceFile::new("fuzz.yml", text.as_str())];
        let stack = load_stack(file(), &options, &same).map(|stack| stack.spec.services.len());
        match load(file(), &options, &same) {
            Ok(loaded) => {
                let again = SourceFile::new("again.yml", loaded.project.to_yaml());
                load(vec![again], &options, &same).unwrap_or_else(|errors| panic!("{errors}"));
                format!("{stack:?}")
            }
            Err(errors) => errors.to_string(),
        }
    });
}

#[test]
fn fuzz_env_files() {
    fuzz(&target(shoal_fuzz::test!()), |bytes| {
        let text = String::from_utf8_lossy(bytes);
        format!("{:?}", dotenv::parse(&text, &mut BTreeMap::new(), &|_| Some("it".to_owned())))
    });
}

/// Returns inputs that are large or expand greatly when loaded.
fn pathological_inputs() -> Vec<(&'static str, String)> {
    let repeated = |line: &dyn Fn(usize) -> String, count: usize| -> String {
        let lines: Vec<String> = (0..count).map(line).collect();
        format!("services:\n{}", lines.concat())
    };
    let aliases = (1..40).map(|level| {
        let last = format!("*a{}", level - 1);
        format!("x-{level}: &a{level} [{}]\n", vec![last; 10].join(", "))
    });
    let mounts: Vec<String> = (0..20_000).map(|n| format!("./{n}:/{n}, ")).collect();
    let ranges: Vec<String> =
        (1..9).map(|n| format!("\"127.0.0.{n}:1-65535:1-65535\", ")).collect();
    vec![
        (
            "services",
            repeated(
                &|n| {
                    format!(
                        "  s{n}:\n    image: image:{n}\n    command: run --number {n}\n    \
                         environment: {{A: {n}, B: two}}\n    ports: [\"{}:80\"]\n",
                        n % 60_000 + 1
                    )
                },
                8_000,
            ),
        ),
        ("unknown keys", repeated(&|n| format!("  s{n}: {{imag: a, colour{n}: b}}\n"), 25_000)),
        (
            "a chain",
            repeated(&|n| format!("  s{n}: {{image: a, depends_on: [s{}]}}\n", n + 1), 20_000),
        ),
        (
            "extended by all",
            repeated(&|n| format!("  s{n}: {{extends: base, tty: true}}\n"), 20_000)
                + &format!("  base: {{image: a, cap_add: [{}]}}\n", vec!["A"; 1000].join(", ")),
        ),
        ("aliases", format!("x-0: &a0 [a]\n{}", aliases.collect::<String>())),
        ("brackets", "[".repeat(1 << 20)),
        ("braces", "a: {".repeat(1 << 18)),
        ("one line", format!("a: {}", "b".repeat(1 << 20))),
        ("dollars", format!("name: {}", "${A:-".repeat(200_000))),
        (
            "aliased long string",
            format!("x-a: &a {}\nx-b: [{}]\n", "b".repeat(500_000), "*a, ".repeat(100_000)),
        ),
        (
            "documents",
            (0..3000)
                .map(|n| format!("---\n{}", single_service(&format!("expose: [{n}]"))))
                .collect(),
        ),
        ("mounts in one line", single_service(&format!("volumes: [{}]", mounts.concat()))),
        (
            "a range",
            single_service("ports: [\"49152-65535:49152-65535\", \"49152-65535:49152-65535/udp\"]"),
        ),
        ("ranges", single_service(&format!("ports: [{}]", ranges.concat()))),
        (
            "a name",
            format!(
                "name: {}\n{}",
                "a".repeat(100_000),
                repeated(&|n| format!("  s{n}:\n"), 50_000)
            ),
        ),
        ("a variable", single_service(&format!("command: {}", "$LONG".repeat(20_000)))),
        (
            "long variable with empty expansion",
            single_service(&format!("command: \"{}\"", "${LONG:+}".repeat(20_000))),
        ),
        (
            "long variable in every service",
            repeated(&|n| format!("  s{n}: {{image: $LONG, environment: [LONG]}}\n"), 10_000),
        ),
        (
            "env file in every service",
            repeated(&|n| format!("  s{n}: {{image: a, env_file: .env}}\n"), 10_000),
        ),
        (
            "exponential volumes_from",
            repeated(
                &|n| {
                    let others = format!("volumes_from: [a{0}, b{0}]", n + 1);
                    format!("  a{n}: {{image: a, {others}}}\n  b{n}: {{image: a, {others}}}\n")
                },
                40,
            ) + "  a40: {image: a}\n  b40: {image: a}\n",
        ),
        ("exponential include", "include: [0.yml, 0.yml]".to_owned()),
        (
            "long names",
            format!(
                "services:\n  ? {0}a\n  : {{image: a, depends_on: [{0}b], {1}}}\n",
                "a".repeat(400_000),
                (0..5000).map(|n| format!("b{n}: 1, ")).collect::<String>()
            ),
        ),
        (
            "secret in every service",
            format!(
                "{}secrets:\n{}",
                repeated(&|n| format!("  s{n}: {{image: a, secrets: [s{n}]}}\n"), 5000),
                (0..5000).map(|n| format!("  s{n}: {{environment: LONG}}\n")).collect::<String>()
            ),
        ),
    ]
}

/// Generates referenced files: a chain of double includes, or a large env file.
fn read_referenced_file(path: &str) -> std::io::Result<String> {
    match path.rsplit('/').next().unwrap_or_default().strip_suffix(".yml") {
        Some("40") => Ok(single_service("tty: true")),
        Some(number) => {
            let next = number.parse::<usize>().map_err(std::io::Error::other)? + 1;
            Ok(format!("include: [{next}.yml, {next}.yml]"))
        }
        None => Ok(format!("A={}\n", "a".repeat(100_000))),
    }
}

/// Returns a compose file with one service that has `attribute`.
fn single_service(attribute: &str) -> String {
    format!("services: {{a: {{image: a, {attribute}}}}}\n")
}

#[test]
fn large_files_are_read_or_refused_in_little_memory() {
    let test = shoal_fuzz::test!();
    assert!(run_isolated(test, || {
        let environment = BTreeMap::from([("LONG".to_owned(), "a".repeat(300_000))]);
        for (name, text) in pathological_inputs() {
            eprintln!("{name}: {} bytes", text.len());
            with_limits(MEMORY_LIMIT, || {
                let file = SourceFile::new("large.yml", text.as_str());
                drop(load_stack(vec![file], &options(&environment), &read_referenced_file));
            });
        }
    }));
}

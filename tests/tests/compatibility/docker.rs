//! Differential CLI tests that run the same shell commands against Docker and Shoal. Any difference
//! in exit code or stdout fails, unless `docker/expected.txt` lists the case with a reason.
//!
//! To add a case, put its name and commands in `docker/cases.txt`, and record Docker's answer with
//! `make docker-answers`. Helpers are in `docker/case.sh`. A case should print observed behavior,
//! not message wording or values that vary between runs or hosts, such as IDs. Cases whose names
//! start with `cgroups` depend on the host, so they have no recorded answer and run on Docker too.
//!
//! `SHOAL_DOCKER_CASES` selects the cases whose names contain one of its words.

#![allow(clippy::print_stderr)] // Prints the log of the agent.

mod answers;
pub(crate) mod engine;

use answers::Answers;
use engine::{CaseResult, Docker, Engine};
use shoal_prereq::{lacks_program, program};
use shoal_tests::{Agent, serial_guard, skip};

/// A test case's name and shell commands.
type Case = (&'static str, &'static str);

/// Number of tests that share the recorded cases. Cases reuse names and ports, so each test runs
/// one case at a time on its own agent.
const PARTS: usize = 6;
/// Maximum retries when Docker returns an unexpected result. Docker has races and nondeterministic
/// ordering. Shoal gets no retries, because its races are bugs.
const MAX_DOCKER_RETRIES: usize = 2;
const CASES: &str = include_str!("docker/cases.txt");
const EXPECTED: &str = include_str!("docker/expected.txt");

fn all_cases() -> Vec<Case> {
    CASES.split("\n# ").skip(1).map(|case| case.split_once('\n').unwrap()).collect()
}

fn selected_cases() -> impl Iterator<Item = Case> {
    let words = std::env::var("SHOAL_DOCKER_CASES").unwrap_or_default();
    let mut cases = all_cases();
    if !words.trim().is_empty() {
        cases.retain(|(name, _)| words.split_whitespace().any(|word| name.contains(word)));
    }
    assert!(!cases.is_empty(), "no case matches SHOAL_DOCKER_CASES");
    cases.into_iter()
}

fn depends_on_host((name, _): &Case) -> bool {
    name.starts_with("cgroups")
}

fn engine_of(agent: &Agent) -> Engine {
    let ctl = shoal_tests::binary("ctl").display().to_string();
    let command = format!("{ctl} --host unix://{}", agent.socket().display());
    Engine::new(&agent.dir().join("cases"), &command)
}

/// Starts an agent, and returns it with the path of a rootfs archive.
fn start_agent() -> (Agent, String) {
    let agent = Agent::start();
    agent.import_busybox();
    let root = agent.dir().join("busybox.tar").display().to_string();
    (agent, root)
}

/// Imports the rootfs archive as several images with different configurations.
fn import(engine: &Engine, root: &str) {
    let app = "-c 'ENV A=1 B=two' -c 'USER web' -c 'WORKDIR /srv/app' -c 'VOLUME /data' -c 'CMD [\"sh\"]'";
    let imported = engine.run(&format!(
        "set -e; $X import -c 'CMD [\"sh\"]' {root} busybox; $X import {app} {root} app
         $X import -c 'ENTRYPOINT [\"echo\", \"ep\"]' -c 'CMD [\"c1\", \"c2\"]' {root} epcmd"
    ));
    assert_eq!(imported.code, Some(0), "{imported:?}");
}

/// Runs a case on Docker, and retries while the result is not the expected one.
fn ask_docker(
    docker: &Engine,
    case: Case,
    is_expected: impl Fn(&CaseResult) -> bool,
) -> CaseResult {
    let mut results = std::iter::repeat_with(|| docker.run_case(case.0, case.1));
    let expected = results.by_ref().take(MAX_DOCKER_RETRIES).find(is_expected);
    expected.or_else(|| results.next()).unwrap()
}

/// Returns why the two results of a case fail the comparison, if they do.
fn problem(name: &str, docker: &CaseResult, shoal: &CaseResult) -> Option<&'static str> {
    match (docker.matches(shoal), EXPECTED.lines().any(|line| line == name)) {
        _ if shoal.is_shell_error() => Some("invalid shell commands"),
        (true, true) => Some("now matches Docker; remove it from expected.txt"),
        (false, false) => Some("differs"),
        (true, false) | (false, true) => None,
    }
}

/// Runs the cases on Shoal, and compares each result with that of `live`, or else with the recorded
/// answer.
fn compare(cases: &[Case], live: Option<&Engine>) {
    let answers = Answers::committed();
    let (agent, root) = start_agent();
    let engine = engine_of(&agent);
    live.into_iter().chain([&engine]).for_each(|engine| import(engine, &root));
    let mut failures = String::new();
    for &case @ (name, commands) in cases {
        let shoal = engine.run_case(name, commands);
        let docker = match live {
            Some(live) => ask_docker(live, case, |docker| problem(name, docker, &shoal).is_none()),
            None => answers.get(&case).expect("run \"make docker-answers\" to record the case"),
        };
        if let Some(problem) = problem(name, &docker, &shoal) {
            failures +=
                &format!("--- {name}: {problem}\n{commands}\nDocker: {docker}\nShoal: {shoal}\n");
        }
    }
    // Stop the agent before asserting, so that its log does not bury the failed cases.
    agent
        .log()
        .lines()
        .filter(|line| !line.contains(" INFO "))
        .for_each(|line| eprintln!("{line}"));
    drop(agent);
    assert!(failures.is_empty(), "{failures}");
}

fn compare_part(part: usize) {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cases = selected_cases().filter(|case| !depends_on_host(case));
    let cases: Vec<Case> = cases.skip(part).step_by(PARTS).collect();
    if cases.is_empty() {
        return shoal_prereq::skip("SHOAL_DOCKER_CASES selects none of its cases");
    }
    compare(&cases, None);
}

macro_rules! parts {
    ($($name:ident: $part:literal),*) => {
        const _: () = assert!([$($part),*].len() == PARTS);
        $(#[test]
        fn $name() {
            compare_part($part);
        })*
    };
}

parts!(
    cli_matches_docker_0: 0, cli_matches_docker_1: 1, cli_matches_docker_2: 2,
    cli_matches_docker_3: 3, cli_matches_docker_4: 4, cli_matches_docker_5: 5
);

#[test]
fn cli_matches_docker_on_cgroups() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cases: Vec<Case> = selected_cases().filter(depends_on_host).collect();
    if cases.is_empty() {
        return shoal_prereq::skip("SHOAL_DOCKER_CASES selects none of its cases");
    }
    let Some(docker) = Docker::start() else { return };
    compare(&cases, Some(&docker.engine()));
}

#[test]
fn every_case_has_a_recorded_answer() {
    let (answers, mut missing) = (Answers::committed(), all_cases());
    missing.retain(|case| !depends_on_host(case) && answers.get(case).is_none());
    let names: Vec<&str> = missing.iter().map(|(name, _)| *name).collect();
    assert!(names.is_empty(), "run \"make docker-answers\" to record these cases: {names:#?}");
}

/// Rewrites `answers.json`, and fails if Docker now answers an unchanged case differently.
#[test]
#[ignore = "make docker-answers"]
fn recorded_answers_are_current() {
    let _permit = serial_guard();
    let docker = Docker::start().expect("Docker is required to record its answers");
    let (engine, (_agent, root)) = (docker.engine(), start_agent());
    import(&engine, &root);
    let (mut answers, mut changed) = (Answers::committed(), Vec::new());
    for case in selected_cases().filter(|case| !depends_on_host(case)) {
        let old = answers.get(&case);
        let is_same = |new: &CaseResult| old.as_ref().is_none_or(|old| old.matches(new));
        let new = ask_docker(&engine, case, is_same);
        changed.extend((!is_same(&new)).then_some(case.0));
        answers.set(&case, &new);
    }
    answers.save(&all_cases());
    assert!(changed.is_empty(), "review the new answers to these cases in git: {changed:#?}");
}

#[test]
fn image_archives_round_trip_through_other_engines() {
    let _permit = serial_guard();
    if skip() || lacks_program("podman") || lacks_program("skopeo") {
        return;
    }
    let Some(daemon) = Docker::start() else { return };
    let (agent, _) = start_agent();
    let (docker, podman, skopeo) =
        (daemon.engine().program(), program("podman"), program("skopeo"));
    let programs = format!("D={} PODMAN={podman} SKOPEO={skopeo}", docker.display());
    let done =
        engine_of(&agent).run(&format!("{programs}\n{}", include_str!("docker/archives.sh")));
    assert_eq!(done.code, Some(0), "{done}");
}

/// Runs the sequences in `rebuilds.sh`, which contain BuildKit's results.
fn rebuild(engine: &Engine, root: &str) {
    engine.run(&format!("$X import {root} busybox"));
    let mut parts = include_str!("docker/rebuilds.sh").split("\n## ");
    let helpers = parts.next().unwrap();
    for sequence in parts {
        let done = engine.run(&format!("{helpers}\n# {sequence}"));
        assert_eq!(done.code, Some(0), "{sequence}\n{done}");
    }
}

#[test]
fn rebuilds_match_buildkit() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let (agent, root) = start_agent();
    rebuild(&engine_of(&agent), &root);
}

#[test]
#[ignore = "make docker-answers"]
fn recorded_rebuilds_are_current() {
    let _permit = serial_guard();
    let docker = Docker::start().expect("Docker is required to verify its answers");
    let (_agent, root) = start_agent();
    rebuild(&docker.engine(), &root);
}

#[test]
#[ignore = "make dockerfiles"]
fn projects_build_identically_across_engines() {
    const MIRROR: &str = "203.0.113.9";
    let _permit = serial_guard();
    let fixtures = std::env::var("SHOAL_DOCKERFILES").expect("run make dockerfiles");
    let (agent, docker) =
        (Agent::start(), Docker::start().expect("Docker is required for this comparison"));
    let (mirror, served) = (format!("{MIRROR}:8000"), format!("{fixtures}/mirror"));
    let serve = ["httpd", "-f", "-p", &mirror, "-h", &served];
    let _mirrors =
        [&agent.host, &docker.host].map(|host| host.start_off_subnet(MIRROR, "busybox", &serve));
    let dir = tempfile::Builder::new().prefix("shoal-podman-").tempdir().unwrap();
    let podman = format!(
        "{1} --root {0}/root --runroot {0}/run --tmpdir {0}/tmp --storage-driver overlay --events-backend none --cgroup-manager cgroupfs",
        dir.path().display(),
        program("podman")
    );
    let projects = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compatibility/docker/projects");
    // A separate mount namespace cleans up Podman's mounts on exit.
    let mut compare = docker.host.command("unshare");
    compare.args(["-m", "bash", &format!("{projects}/compare.sh")]).current_dir(dir.path());
    compare.env("X", engine_of(&agent).program()).env("D", docker.engine().program());
    compare.envs([
        ("P", &*podman),
        ("PROJECTS", projects),
        ("MADE", &fixtures),
        ("MIRROR", &mirror),
    ]);
    assert!(compare.status().unwrap().success(), "see above");
}

//! Differential CLI tests that run the same shell commands against Docker and Shoal. Any difference
//! in exit code or stdout fails, unless `docker/expected.txt` lists the case with a reason.
//!
//! To add a case, put its name and commands in `docker/cases.txt`. Helpers are in `docker/case.sh`.
//! A case should print observed behavior, not message wording or values that vary between runs,
//! such as IDs.
//!
//! - `SHOAL_DOCKER_CASES`: runs only cases whose names contain one of these words. If set, a
//!   missing Docker fails the test instead of skipping it.
//! - `SHOAL_DOCKER_ANSWERS`: a file that caches Docker's results. Cases that depend on cgroups are
//!   always rerun.

pub(crate) mod engine;
mod recorded_output;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use engine::{CaseResult, Docker, Engine};
use parking_lot::Mutex;
use recorded_output::ResultCache;
use shoal_tests::{Agent, serial_guard, skip};

/// A test case's name and shell commands.
type Case = (&'static str, &'static str);

/// Maximum number of engines of each kind. Cases reuse names and ports, so each engine runs one
/// case at a time, mostly waiting.
const MAX_ENGINES: usize = 2;
/// Number of cases that justifies starting another engine.
const CASES_PER_ENGINE: usize = 10;
/// Maximum retries when Docker returns an unexpected result.
const MAX_DOCKER_RETRIES: usize = 2;
/// Number of slowest cases to report.
const SLOWEST_COUNT: usize = 5;
const CASES: &str = include_str!("docker/cases.txt");
const EXPECTED: &str = include_str!("docker/expected.txt");

fn cases() -> Vec<Case> {
    let words = std::env::var("SHOAL_DOCKER_CASES").unwrap_or_default();
    let is_wanted = |name: &str| {
        words.trim().is_empty() || words.split_whitespace().any(|word| name.contains(word))
    };
    let all = CASES.split("\n# ").skip(1).map(|case| case.split_once('\n').unwrap());
    all.filter(|(name, _)| is_wanted(name)).collect()
}

fn engine_count(cases: &[Case]) -> usize {
    cases.len().div_ceil(CASES_PER_ENGINE).min(MAX_ENGINES)
}

fn engine_of(agent: &Agent) -> Engine {
    let ctl = shoal_tests::binary("ctl").display().to_string();
    let command = format!("{ctl} --host unix://{}", agent.socket().display());
    Engine::new(&agent.dir().join("cases"), &command)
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

/// Distributes the cases across `engines` and returns the results in case order.
fn run_cases(engines: &[Engine], cases: &[Case]) -> Vec<CaseResult> {
    let next = AtomicUsize::new(0);
    let results = Mutex::new(BTreeMap::new());
    std::thread::scope(|scope| {
        for engine in engines {
            let (next, results) = (&next, &results);
            scope.spawn(move || {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    let Some((name, commands)) = cases.get(number) else { return };
                    let result = engine.run_case(name, commands);
                    results.lock().insert(number, result);
                }
            });
        }
    });
    results.into_inner().into_values().collect()
}

#[test]
fn cli_matches_docker() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let (cases, mut cache) = (cases(), ResultCache::open());
    assert!(!cases.is_empty(), "no case matches SHOAL_DOCKER_CASES");
    let uncached: Vec<Case> =
        cases.iter().filter(|case| cache.get(case).is_none()).copied().collect();
    let daemons: Option<Vec<Docker>> =
        (0..engine_count(&uncached)).map(|_| Docker::start()).collect();
    let Some(daemons) = daemons else { return };
    let agents: Vec<Agent> = (0..engine_count(&cases)).map(|_| Agent::start()).collect();
    agents[0].import_busybox();
    let root = agents[0].dir().join("busybox.tar").display().to_string();
    let shoal = agents.iter().map(engine_of);
    let engines = [daemons.iter().map(Docker::engine).collect(), shoal.collect::<Vec<_>>()];
    engines.iter().flatten().for_each(|engine| import(engine, &root));
    let [docker, shoal] = std::thread::scope(|scope| {
        let [docker, shoal] = &engines;
        let runs = [(docker, &uncached), (shoal, &cases)];
        let runs = runs.map(|(engines, cases)| scope.spawn(move || run_cases(engines, cases)));
        runs.map(|results| results.join().unwrap())
    });
    let mut docker = docker.into_iter();
    let mut docker: Vec<CaseResult> = cases
        .iter()
        .map(|case| cache.get(case).or_else(|| docker.next()).expect("every uncached case was run"))
        .collect();
    let expected: BTreeSet<&str> = EXPECTED.lines().filter(|line| !line.starts_with('#')).collect();
    // Retry Docker, which has races and nondeterministic ordering. Shoal gets no retries, because
    // its races are bugs.
    for (((name, commands), docker), shoal) in cases.iter().zip(&mut docker).zip(&shoal) {
        for engine in engines[0].iter().cycle().take(MAX_DOCKER_RETRIES) {
            if docker.matches(shoal) == expected.contains(name) {
                eprintln!("--- {name}: retrying on Docker after result {docker}");
                *docker = engine.run_case(name, commands);
            }
        }
    }
    cases.iter().zip(&docker).for_each(|(case, result)| cache.add(case, result));
    cache.save();
    eprint!("{}", slowest(&cases, &docker, &shoal));
    let mut failures = String::new();
    for (((name, commands), docker), shoal) in cases.into_iter().zip(docker).zip(shoal) {
        let is_same = docker.matches(&shoal);
        let problem = match (is_same, expected.contains(name)) {
            _ if shoal.is_shell_error() => "invalid shell commands",
            (true, true) => "now matches Docker; remove it from expected.txt",
            (false, false) => "differs",
            (true, false) | (false, true) => continue,
        };
        failures +=
            &format!("--- {name}: {problem}\n{commands}\nDocker: {docker}\nShoal: {shoal}\n");
    }
    // Stop the agents before asserting, so that their logs do not bury the failed cases.
    for log in agents.into_iter().map(|agent| agent.log()) {
        log.lines().filter(|line| !line.contains(" INFO ")).for_each(|line| eprintln!("{line}"));
    }
    assert!(failures.is_empty(), "{failures}");
}

/// Also covers Podman and skopeo if they are installed.
#[test]
fn image_archives_round_trip_through_other_engines() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let Some(docker) = Docker::start() else { return };
    let agent = Agent::start();
    agent.import_busybox();
    let script = include_str!("docker/archives.sh");
    let done =
        engine_of(&agent).run(&format!("D={}\n{script}", docker.engine().program().display()));
    assert_eq!(done.code, Some(0), "{done}");
}

/// Checks Shoal against the recorded results, and the recorded results against BuildKit.
#[test]
fn rebuilds_match_buildkit() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let (agent, docker) = (Agent::start(), Docker::start());
    agent.import_busybox();
    let root = agent.dir().join("busybox.tar");
    let rebuild = |engine: Engine| {
        engine.run(&format!("$X import {} busybox", root.display()));
        let mut parts = include_str!("docker/rebuilds.sh").split("\n## ");
        let helpers = parts.next().unwrap();
        for sequence in parts {
            let done = engine.run(&format!("{helpers}\n# {sequence}"));
            assert_eq!(done.code, Some(0), "{}: {sequence}\n{done}", engine.program().display());
        }
    };
    std::thread::scope(|scope| {
        for engine in docker.iter().map(Docker::engine).chain([engine_of(&agent)]) {
            scope.spawn(|| rebuild(engine));
        }
    });
}

/// Runs only under `make dockerfiles`, which prepares the base images and packages.
#[test]
fn projects_build_identically_across_engines() {
    const MIRROR: &str = "203.0.113.9";
    let _permit = serial_guard();
    let Ok(fixtures) = std::env::var("SHOAL_DOCKERFILES") else { return };
    let (agent, docker) =
        (Agent::start(), Docker::start().expect("Docker is required for this comparison"));
    let (mirror, served) = (format!("{MIRROR}:8000"), format!("{fixtures}/mirror"));
    let serve = ["httpd", "-f", "-p", &mirror, "-h", &served];
    let _mirrors =
        [&agent.host, &docker.host].map(|host| host.start_off_subnet(MIRROR, "busybox", &serve));
    let dir = tempfile::Builder::new().prefix("shoal-podman-").tempdir().unwrap();
    let podman = format!(
        "podman --root {0}/root --runroot {0}/run --tmpdir {0}/tmp --storage-driver overlay --events-backend none --cgroup-manager cgroupfs",
        dir.path().display()
    );
    let projects = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docker/projects");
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

/// Lists the slowest cases, to help keep the suite under two minutes.
fn slowest(cases: &[Case], docker: &[CaseResult], shoal: &[CaseResult]) -> String {
    let took = docker.iter().zip(shoal).map(|(docker, shoal)| docker.duration.max(shoal.duration));
    let mut took: Vec<_> = took.zip(cases).map(|(took, (name, _))| (took, *name)).collect();
    took.sort();
    let slowest = took.iter().rev().take(SLOWEST_COUNT);
    slowest.map(|(took, name)| format!("{:.1} s: {name}\n", took.as_secs_f32())).collect()
}

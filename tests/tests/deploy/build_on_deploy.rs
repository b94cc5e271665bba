//! Tests for `ctl build` and for stacks that build their images on deploy.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use shoal_tests::{Agent, Output, TestCluster, binary, serial_guard, skip, until};

fn write(dir: &Path, files: &[(&str, &str)]) {
    for (path, text) in files {
        let path = dir.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
}

/// Starts an agent with busybox and creates a directory for build contexts.
fn setup() -> (Agent, PathBuf) {
    let agent = Agent::start();
    agent.import_busybox();
    let dir = agent.dir().join("work");
    fs::create_dir(&dir).unwrap();
    (agent, dir)
}

/// Runs `ctl` with `input` on stdin.
fn with_input(agent: &Agent, args: &[&str], input: &[u8]) -> Output {
    let mut ctl = spawn(agent, args);
    ctl.stdin.take().unwrap().write_all(input).unwrap();
    let ended = ctl.wait_with_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let (stdout, stderr) = (text(ended.stdout), text(ended.stderr));
    Output { code: ended.status.code().unwrap_or(-1), stdout, stderr }
}

fn spawn(agent: &Agent, args: &[&str]) -> Child {
    let mut command = Command::new(binary("ctl"));
    command.arg("--host").arg(format!("unix://{}", agent.socket().display())).args(args);
    command.env("DOCKER_CONFIG", agent.docker_config());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

const DOCKERFILE: &str = "FROM busybox AS build
ARG VERSION
COPY . /all/
RUN ls /all >/list && echo $VERSION >>/list

FROM busybox
COPY --from=build /list /
CMD [\"cat\", \"/list\"]
";

#[test]
fn builds_from_directory_archive_and_stdin_dockerfile() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let (agent, dir) = setup();
    let ignore = "Dockerfile*\n.dockerignore\nsecret\n";
    write(
        &dir,
        &[("a", ""), ("secret", ""), ("Dockerfile", DOCKERFILE), (".dockerignore", ignore)],
    );
    let at = dir.to_str().unwrap();
    let id = agent.dir().join("id").display().to_string();
    let build = ["build", "-t", "app", "--build-arg", "VERSION=1", "--iidfile", &id, at];
    let built = agent.expect_exit(0, &build);
    assert!(built.stdout.is_empty() && built.stderr.contains("RUN ls /all"), "{built:#?}");
    assert!(built.stderr.contains("Built app:latest: "), "{built:#?}");
    assert_eq!(agent.must(&["run", "--rm", "app"]), "a\n1\n");
    let again = agent.expect_exit(0, &[&build[..], &["-q"]].concat());
    assert_eq!(
        (again.stdout.trim(), again.stderr.as_str()),
        (fs::read_to_string(&id).unwrap().as_str(), "")
    );

    // A remote agent cannot read the directory, so the client uploads the files that are not
    // ignored. A proxy process makes the agent appear remote.
    let remote = agent.remote_relay().address;
    agent.must(&["--host", &remote, "build", "-t", "far", "--build-arg", "VERSION=2", at]);
    assert_eq!(agent.must(&["run", "--rm", "far"]), "a\n2\n");

    let archive = Command::new("tar").args(["-c", "-z", "-C", at, "."]).output().unwrap().stdout;
    let built =
        with_input(&agent, &["build", "-t", "packed", "--build-arg", "VERSION=3", "-"], &archive);
    assert_eq!(built.code, 0, "{built:#?}");
    assert_eq!(agent.must(&["run", "--rm", "packed"]), "a\n3\n");

    let out = agent.dir().join("out").display().to_string();
    let output = format!("type=local,dest={out}");
    let lone = b"FROM busybox AS b\nRUN echo hi >/it\nFROM scratch\nCOPY --from=b /it /\n";
    let built = with_input(&agent, &["build", "-o", &output, "-"], lone);
    assert_eq!(built.code, 0, "{built:#?}");
    assert_eq!(fs::read_to_string(Path::new(&out).join("it")).unwrap(), "hi\n");
    assert!(agent.must(&["builder", "du"]).contains("RUN echo hi"));
    assert!(agent.must(&["build", "prune", "-af"]).contains("Total reclaimed space"));
    assert!(!agent.must(&["builder", "du"]).contains("RUN echo hi"));
}

#[test]
fn failed_build_shows_location_and_cancelled_build_cleans_up() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let (agent, dir) = setup();
    let at = dir.to_str().unwrap();
    write(
        &dir,
        &[("Dockerfile", "FROM busybox\nENV A=b\nRUN echo oops && \\\n    exit 3\nUSER 1\n")],
    );
    let failed = agent.expect_exit(1, &["build", "-t", "app", at]);
    let excerpt = " > 3 | RUN echo oops && \\\n > 4 |     exit 3\n   5 | USER 1\n";
    for expected in ["error: Dockerfile:3:1: ", "exit code 3", excerpt, "\noops\n"] {
        assert!(failed.stderr.contains(expected), "{expected:?} in {}", failed.stderr);
    }
    let wrong = with_input(&agent, &["build", "-"], b"FROM busybox\nRUM ls\n");
    assert!(wrong.code == 1 && wrong.stderr.contains("Dockerfile:2:1: "), "{wrong:#?}");
    let wrong = format!("FROM busybox\n{}", "RUM a command that is not there\n".repeat(200));
    let wrong = with_input(&agent, &["build", "-"], wrong.as_bytes());
    assert!(
        wrong.stderr.contains("Dockerfile:2:1: "),
        "a long error list should still be reported: {wrong:#?}"
    );
    let checked = with_input(&agent, &["build", "--check", "-"], b"FROM busybox\nCMD ls\n");
    assert!(checked.code == 1 && checked.stdout.contains("JSONArgsRecommended"), "{checked:#?}");

    let containers = || fs::read_dir(agent.dir().join("run/containers")).unwrap().count();
    write(&dir, &[("Dockerfile", "FROM busybox\nRUN sleep 1000\n")]);
    let build = spawn(&agent, &["build", at]);
    until("the command runs", containers, |count| *count == 1);
    let pid = build.id().to_string();
    assert!(Command::new("kill").args(["-INT", &pid]).status().unwrap().success());
    let ended = build.wait_with_output().unwrap();
    assert_eq!(ended.status.code(), Some(130), "{ended:#?}");
    until("the build container is removed", containers, |count| *count == 0);
}

const STACK: &str = "
x-usual: &usual {command: sleep 1000, stop_grace_period: 0s}
services:
  one:
    <<: *usual
    build: one
    deploy: {replicas: $NODES, placement: {max_replicas_per_node: 1}}
  two:
    <<: *usual
    image: app-two
    build: &text {context: ., dockerfile_inline: \"FROM app-one\\nCOPY text /\\n\"}
  twin: {<<: *usual, build: *text}
  variant: {<<: *usual, build: {<<: *text, labels: {kind: variant}}}
  three:
    <<: *usual
    build: {context: three, secrets: [word], args: {BASE: busybox}}
secrets: {word: {file: ./word}}
";

/// Returns the IDs of running tasks, keyed by task name.
fn tasks(agent: &Agent) -> BTreeMap<String, String> {
    agent.running("app").into_iter().map(|(task, _, name)| (name, task)).collect()
}

/// Deploys services with `build` sections, then redeploys unchanged, with one changed file,
/// and with a failing build.
fn check_stack_builds(agents: &[&Agent]) {
    let agent = agents[0];
    let dir = agent.dir().join("app");
    let secret = "ARG BASE\nFROM $BASE\nRUN --mount=type=secret,id=word test \"$(cat /run/secrets/word)\" = open\n";
    let nodes = format!("NODES={}\n", agents.len());
    let files = [
        ("compose.yml", STACK),
        (".env", &nodes),
        ("one/Dockerfile", "FROM busybox\nRUN echo one >/one\n"),
        ("three/Dockerfile", secret),
        ("text", "first"),
        ("word", "open"),
    ];
    write(&dir, &files);
    let file = dir.join("compose.yml").display().to_string();
    let deploy = ["stack", "deploy", "--timeout", "60s", "-f", &file, "app"];
    let built = agent.expect_exit(0, &deploy);
    assert!(built.stderr.contains("Built app-twin:latest"), "{built:#?}");
    assert!(!built.stderr.contains("[twin"), "identical sections share a build: {built:#?}");
    let first = tasks(agent);
    assert_eq!(first.len(), 4 + agents.len(), "{first:?}");
    let read = |service| agent.must(&["exec", service, "cat", "/one", "/text"]);
    let texts = || ["app_two", "app_twin", "app_variant"].map(read);
    assert_eq!(texts(), ["one\nfirst"; 3]);
    agent.must(&deploy);
    assert_eq!(tasks(agent), first, "an unchanged deploy should not replace tasks");
    write(&dir, &[("text", "second")]);
    agent.must(&deploy);
    let second = tasks(agent);
    let changed = first.iter().filter(|(name, task)| second.get(*name) != Some(*task));
    let changed: Vec<&str> = changed.map(|(name, _)| name.as_str()).collect();
    assert_eq!(changed, ["app_twin.1", "app_two.1", "app_variant.1"]);
    assert_eq!(texts(), ["one\nsecond"; 3]);

    write(&dir, &[("three/Dockerfile", "FROM busybox\nRUN false\n"), ("text", "third")]);
    let failed = agent.expect_exit(1, &deploy);
    assert!(failed.stderr.contains("three/Dockerfile:2:1: "), "{failed:#?}");
    assert_eq!(tasks(agent), second, "a build that fails changes nothing");
    let no_build = [&deploy[..], &["--no-build"]].concat();
    agent.must(&no_build);
    agent.must(&["stack", "rm", "app"]);
}

#[test]
fn deploy_rebuilds_and_replaces_only_changed_services() {
    let _permit = serial_guard();
    if !skip() {
        let (agent, _) = setup();
        check_stack_builds(&[&agent]);
    }
}

#[test]
#[ignore = "make acceptance"]
fn image_built_on_one_node_runs_on_all_nodes() {
    let _permit = serial_guard();
    if !skip() {
        let cluster = TestCluster::start(1, 2);
        cluster.managers[0].import_busybox();
        check_stack_builds(&cluster.agents());
    }
}

//! Runs the tests in `python/`, which use docker-py, Testcontainers and raw requests.

use shoal_tests::{Agent, Output, Registry, serial_guard, skip, test_artifact};

fn run(script: &str, agent: &Agent, args: &[&str]) {
    let (docker, mut python) = (agent.docker(), agent.on_node("timeout"));
    docker.configure(&mut python);
    python.env("PYTHONPATH", test_artifact("python-docker")).env("HOME", agent.dir());
    let script = format!("{}/tests/docker_api/python/{script}", env!("CARGO_MANIFEST_DIR"));
    let output = Output::of(python.args(["300", "python3", "-B", &script]).args(args));
    assert_eq!(output.code, 0, "{}\n{}", output.stdout, output.stderr);
}

#[test]
fn docker_py_works() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let (agent, mut registry) = (Agent::start(), Registry::new());
    registry.serve_with_auth(&agent.host);
    agent.import_busybox();
    run("test_docker_py.py", &agent, &[registry.address()]);
}

#[test]
fn testcontainers_works() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    run("test_testcontainers.py", &agent, &[]);
}

#[test]
fn raw_responses_match_those_recorded_from_dockerd() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let (agent, mut registry) = (Agent::start(), Registry::new());
    registry.serve_with_auth(&agent.host);
    run("responses/main.py", &agent, &[registry.address()]);
}

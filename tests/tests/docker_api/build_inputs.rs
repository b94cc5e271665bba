//! Contexts, secrets, SSH agents, credentials and exports in a BuildKit session.

use shoal_tests::{Agent, DockerCli, serial_guard, skip};

#[test]
fn buildkit_session_transfers_files_and_secrets() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    check_build_inputs(&agent, &agent.docker(), "");
}

/// Runs `build_inputs.sh`. Without the address of a registry, it runs only the first part.
pub(crate) fn check_build_inputs(agent: &Agent, docker: &DockerCli, registry: &str) {
    agent.import_busybox();
    let dir = tempfile::tempdir().unwrap();
    let output = docker.shell(&format!(
        "cd '{}'; AGENT_DIR='{}'; REGISTRY={registry}\n{}",
        dir.path().display(),
        agent.dir().display(),
        include_str!("build_inputs.sh")
    ));
    assert_eq!(output.code, 0, "{}{}", output.stdout, output.stderr);
}

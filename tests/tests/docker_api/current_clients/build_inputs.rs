//! The BuildKit session of a current buildx.

use shoal_tests::{Agent, DockerCli, Registry, serial_guard, skip};

use crate::docker_api::build_inputs::check_build_inputs;

#[test]
#[ignore = "make acceptance"]
fn buildx_session_provides_all_inputs() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_packed("python");
    let mut registry = Registry::new();
    registry.serve_with_auth(&agent.host);
    check_build_inputs(&agent, &DockerCli::current(&agent.docker_socket()), registry.address());
}

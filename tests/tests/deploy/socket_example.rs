//! Runs examples/docker-socket unmodified.

use shoal_tests::until;

use super::examples::{assert_clean_removal, deploy_cleanly, host, setup};

#[test]
#[ignore = "make acceptance"]
fn docker_socket_example_discovers_tasks_after_an_agent_restart() {
    let Some((_turn, file)) = setup("docker-socket") else { return };
    let (mut agent, before) = host(&file);
    deploy_cleanly(&agent, &file, &[]);
    agent.kill("-TERM");
    agent.restart();
    agent.must(&["service", "scale", "docker-socket_exporter=3"]);
    let targets = || agent.host.get_from_loopback(9090, "/api/v1/targets").unwrap_or_default();
    until("three targets are up", targets, |text| text.matches(r#""health":"up""#).count() == 3);
    assert_clean_removal((agent, before), "docker-socket");
}

//! A route whose port is closed. The alerts take a minute, so they are in the acceptance tests.

use shoal_tests::{Agent, skip};

use super::until_listed;

#[test]
fn deploy_fails_until_the_route_has_the_right_port() {
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let deploy = |route: &str, code: i32, timeout: &str| {
        let service = "image: busybox, command: httpd -f -p 80, stop_grace_period: 0s";
        let file = format!("services: {{web: {{{service}, x-shoal-ingress: '{route}'}}}}");
        let file = agent.file("app.yml", &file);
        agent
            .expect_exit(code, &["stack", "deploy", "-f", &file, "--timeout", timeout, "app"])
            .stderr
    };
    deploy("api.test:3000", 1, "1s");
    assert!(until_listed(&agent, "the task listens on 80").contains("connection refused"));
    let warnings = deploy("api.test:80", 0, "2m");
    assert!(!warnings.contains("refuses"), "{warnings}");
    until_listed(&agent, "ready");

    // A task that already runs is not held back by a new route.
    let warnings = deploy("new.test:3000", 0, "2m");
    assert!(warnings.contains("port 3000 refuses connections"), "{warnings}");
}

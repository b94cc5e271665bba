//! A route whose port is closed. The alerts take a minute, so they are in the acceptance tests.

use shoal_tests::{Agent, skip};

use super::{try_deploy, until_listed};

#[test]
fn deploy_warns_until_the_route_has_the_right_port() {
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let deploy = |port: u16| {
        let service = "image: busybox, command: httpd -f -p 80, stop_grace_period: 0s";
        let file = format!("services: {{web: {{{service}, x-shoal-ingress: 'api.test:{port}'}}}}");
        let output = try_deploy(&agent, "app", &file);
        assert_eq!(output.code, 0, "{output:?}");
        output.stderr
    };
    let warnings = deploy(3000);
    assert!(warnings.contains("port 3000 refuses connections"), "{warnings}");
    assert!(until_listed(&agent, "the task listens on 80").contains("connection refused"));
    let warnings = deploy(80);
    assert!(!warnings.contains("refuses"), "{warnings}");
    until_listed(&agent, "ready");
}

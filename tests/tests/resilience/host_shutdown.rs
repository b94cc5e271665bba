//! A host shutdown without systemd. The acceptance tests repeat this on booted systems.

use shoal_tests::{Agent, serial_guard, skip, until};

/// `web` uses `db` in its SIGTERM handler. Both exit with 0 and have no restart policy.
pub(crate) const STACK: &str = r#"
x-app: &app
  image: busybox
  healthcheck: {test: [CMD, test, -e, /index.html], interval: 10s, start_period: 60s, start_interval: 100ms}
services:
  db:
    <<: *app
    command: [sh, -c, 'trap "exit 0" TERM; httpd -h /; echo saved >/index.html; sleep 999 & wait']
  web:
    <<: *app
    command: [sh, -c, 'trap "sleep 0.2; wget -qO- db; exit 0" TERM; touch /index.html; sleep 999 & wait']
    depends_on: [db]
"#;

#[test]
fn tasks_stop_in_order_and_return() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    agent.import_busybox();
    agent.must(&["stack", "deploy", "--detach", "-c", &agent.file("app.yaml", STACK), "app"]);
    until("the stack runs", || agent.running("app"), |tasks| tasks.len() == 2);
    agent.kill("-PWR");
    agent.restart();
    until("the stack returns", || agent.running("app"), |tasks| tasks.len() == 2);
    assert!(agent.must(&["service", "logs", "app_web"]).contains("saved"));
    let tasks = agent.must(&["stack", "ps", "app"]);
    assert_eq!(tasks.matches("host shutdown").count(), 2, "{tasks}");
}

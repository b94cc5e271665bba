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
/// A server, which returns, and a command, which is not repeated.
const NO_RESTART: &str = r#"
  cache: {image: busybox, init: true, command: httpd -f, restart: "no"}
  once: {image: busybox, init: true, command: sleep 999, restart: "no"}
"#;

#[test]
fn tasks_stop_in_order_and_return() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    agent.import_busybox();
    let file = agent.file("app.yaml", &format!("{STACK}{NO_RESTART}"));
    agent.must(&["stack", "deploy", "--detach", "-c", &file, "app"]);
    until("the stack runs", || agent.running("app"), |tasks| tasks.len() == 4);
    agent.kill("-PWR");
    agent.restart();
    let alert = "app_once has a stopped task that is not restarted: a host shutdown interrupted it";
    until("the alert", || agent.ctl(&["status"]).stdout, |status| status.contains(alert));
    until("the servers return", || agent.running("app"), |tasks| tasks.len() == 3);
    assert!(agent.must(&["service", "logs", "app_web"]).contains("saved"));
    let tasks = agent.must(&["stack", "ps", "app"]);
    assert_eq!(tasks.matches("host shutdown").count(), 4, "{tasks}");
}

//! A canary that waits for approval.

use shoal_tests::{Agent, skip, until};

const STACK: &str = r"
services:
  web:
    image: busybox
    command: sleep 1000
    environment: {RELEASE: NUMBER}
    stop_grace_period: 0s
    deploy:
      replicas: 3
      update_config: {parallelism: 0, monitor: 100ms, x-shoal-canary: {replicas: 1, for: approval}}
";

#[test]
fn canary_outlasts_its_leader_and_continues_once_approved() {
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    agent.import_busybox();
    let [first, second] = ["1", "2"]
        .map(|number| agent.file(&format!("{number}.yml"), &STACK.replace("NUMBER", number)));
    let revisions = |agent: &Agent| {
        let filter = "desired-state=running";
        agent.must(&["stack", "ps", "--filter", filter, "--format", "{{.Revision}}", "shop"])
    };
    agent.must(&["stack", "deploy", "-f", &first, "shop"]);

    let held = agent.expect_exit(2, &["stack", "deploy", "-f", &second, "shop"]).stderr;
    assert!(held.contains("To update the other tasks, run \"ctl stack approve shop\""), "{held}");

    agent.kill("-KILL");
    agent.restart();
    until(
        "the canary raises its alert",
        || agent.ctl(&["status"]).stdout,
        |status| status.contains("waits for approval of its canary"),
    );
    assert_eq!(revisions(&agent), "2\n1\n1\n");

    agent.must(&["stack", "approve", "shop"]);
    assert_eq!(revisions(&agent), "2\n2\n2\n");
    let repeated = agent.expect_exit(1, &["stack", "approve", "shop"]).stderr;
    assert!(repeated.contains("stack shop has no canary to approve"), "{repeated}");
}

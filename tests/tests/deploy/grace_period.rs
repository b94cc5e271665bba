//! The report of a task that outlasts its stop grace period.

use shoal_tests::{Agent, skip, until};

const STACK: &str = r#"
services:
  worker:
    image: busybox
    command: [sh, -c, 'trap "" TERM; sleep 999']
    stop_grace_period: PERIOD
    deploy: {replicas: 2, update_config: {parallelism: 0, monitor: 100ms}}
"#;

const KILLED: &str = "killed after stop_grace_period (200ms)";

#[test]
fn every_stop_reports_a_kill_after_the_deployed_period() {
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    agent.import_busybox();
    let [first, second] = ["100ms", "200ms"]
        .map(|period| agent.file(&format!("{period}.yml"), &STACK.replace("PERIOD", period)));
    let count_kills = |agent: &Agent, args: &[&str]| {
        let output = agent.expect_exit(0, args);
        (output.stdout + &output.stderr).matches(KILLED).count()
    };

    assert_eq!(count_kills(&agent, &["stack", "deploy", "-f", &first, "shop"]), 0);
    assert_eq!(count_kills(&agent, &["stack", "deploy", "-f", &second, "shop"]), 2);
    let tasks = agent.must(&["stack", "ps", "--format", "{{.Revision}}:{{.Error}}", "shop"]);
    assert_eq!(tasks, format!("2:\n1:replaced by an updated task; {KILLED}\n").repeat(2));
    let events = agent.must(&["events", "--since", "1h", "--until", "0s"]);
    assert_eq!(events.matches("killedAfter=200ms").count(), 2, "{events}");

    // A scale-down deletes the task.
    assert_eq!(count_kills(&agent, &["service", "scale", "shop_worker=1"]), 1);
    assert_eq!(count_kills(&agent, &["stack", "stop", "shop"]), 1);

    agent.must(&["stack", "start", "shop"]);
    agent.kill("-PWR");
    agent.restart();
    until(
        "the host shutdown reports its kill",
        || agent.ctl(&["stack", "ps", "--no-trunc", "shop"]).stdout,
        |tasks| tasks.lines().any(|line| line.contains("host shutdown") && line.contains(KILLED)),
    );

    // These commands follow no rollout.
    for removal in [["service", "rm", "shop_worker"], ["stack", "rm", "shop"]] {
        agent.must(&["stack", "deploy", "-f", &second, "shop"]);
        assert_eq!(count_kills(&agent, &removal), 2, "{removal:?}");
    }
    let global =
        "service create --name each --mode global --stop-grace-period 200ms busybox sleep 999";
    agent.must(&Vec::from_iter(global.split(' ')));
    let node = agent.must(&["node", "ls", "-q"]);
    assert_eq!(count_kills(&agent, &["node", "drain", "--force", node.trim()]), 1);
}

//! The effect of a deploy or a restart on dependents and on the runs of a job.

use shoal_tests::{Agent, skip, until};

/// `app` takes longer to stop than `db`. `sidecar` cannot start without the namespace of `db`.
const STACK: &str = r#"
services:
  db:
    image: busybox
    command: [sh, -c, 'trap "echo db stopped; exit" TERM; echo db VERSION; sleep 999 & wait']
  app:
    image: busybox
    command: [sh, -c, 'trap "sleep 2; echo app stopped; exit" TERM; echo app started; sleep 999 & wait']
    depends_on: {db: {condition: service_started, restart: true}}
  sidecar:
    image: busybox
    command: sleep 99VERSION
    stop_grace_period: 0s
    network_mode: service:db
  report:
    image: busybox
    command: sleep 99VERSION
    stop_grace_period: 0s
    environment: {TZ: Asia/Tokyo}
    x-shoal-schedule: "@yearly"
"#;

#[test]
fn dependents_stop_first_and_runs_continue() {
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let stack = |verb: &str, version: &str| {
        let file = agent.file("shop.yml", &STACK.replace("VERSION", version));
        let output = agent.expect_exit(0, &["stack", verb, "-f", &file, "shop"]);
        output.stdout + &output.stderr
    };
    let runs = || agent.running("shop").into_iter().filter(|(.., name)| name.contains("report"));

    let deployed = stack("deploy", "1");
    assert!(deployed.contains("-01-01 00:00 UTC; the variable TZ does not apply"), "{deployed}");
    agent.must(&["service", "restart", "--detach", "shop_report"]);
    let run = until("a run starts", || runs().collect::<Vec<_>>(), |runs| !runs.is_empty());

    let plan = stack("plan", "2");
    assert!(plan.contains("continues with its previous settings"), "{plan}");
    assert!(!plan.contains("restart report"), "{plan}");
    stack("deploy", "2");
    assert_eq!(runs().collect::<Vec<_>>(), run);

    let logs = || agent.must(&["stack", "logs", "--no-log-prefix", "shop"]);
    let logs = until("app has logged", logs, |logs| logs.matches("app started").count() == 2);
    let lines: Vec<_> = logs.lines().collect();
    assert_eq!(lines[2..4], ["app stopped", "db stopped"], "{logs}");

    let restarted = agent.expect_exit(0, &["service", "restart", "--detach", "shop_report"]);
    assert!(restarted.stderr.contains("the new run cancels it"), "{restarted:?}");
}

//! Alerts from real failures, `ctl status`, and delivery to webhooks.
//!
//! The test machine may have alerts of its own, such as a nearly full disk, so the tests select
//! the alerts that they expect.

use shoal_tests::{Agent, HttpReceiver, TestCluster, serial_guard, skip, until};

const HOOK: &str = "http://127.0.0.1:9000/hook";

/// Returns `firing` or `resolved` for each notification about a condition of `subject`.
fn received(hook: &HttpReceiver, condition: &str, subject: &str) -> Vec<String> {
    let requests = hook.requests("/hook").into_iter();
    requests
        .flat_map(|request| request.json()["alerts"].as_array().unwrap().clone())
        .filter(|alert| alert["condition"] == condition && alert["subject"]["name"] == subject)
        .map(|alert| alert["status"].as_str().unwrap().to_owned())
        .collect()
}

fn expect(hook: &HttpReceiver, condition: &str, subject: &str, statuses: &[&str]) {
    let what = format!("{condition} of {subject} is reported as {statuses:?}");
    until(&what, || received(hook, condition, subject), |received| received == statuses);
}

fn expect_status(agent: &Agent, text: &str) {
    let status = until(text, || agent.ctl(&["status"]), |status| status.stdout.contains(text));
    assert!(status.code == 1 && status.stdout.contains("Next step: "), "{status:?}");
}

#[test]
fn killed_node_sends_one_alert_and_one_recovery_across_a_leader_change() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(3, 1);
    cluster.workers[0].kill("-9");
    let first = &cluster.managers[0];
    expect_status(first, "Node w1 is down");
    // From here on, a slow machine must not cause further outages.
    first.must(&["cluster", "update", "--node-down-after", "5m"]);
    first.must(&["notify", "add", "ops", HOOK]);
    let notifiers = || first.ctl(&["notify", "ls"]).stdout;
    until("the delivery fails", notifiers, |list| list.contains("Connection refused"));

    let leader = until("there is a leader", || cluster.leader(first), Option::is_some).unwrap();
    cluster.managers[leader].kill("-9");
    let hook = HttpReceiver::default();
    cluster.managers.iter().for_each(|manager| hook.listen(&manager.host, 9000));
    expect(&hook, "node_down", "w1", &["firing"]);
    cluster.workers[0].restart_worker();
    expect(&hook, "node_down", "w1", &["firing", "resolved"]);
}

#[test]
fn repeated_manager_crashes_send_an_alert() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    let hook = HttpReceiver::default();
    hook.listen(&agent.host, 9000);
    agent.must(&["notify", "add", "ops", HOOK]);

    for signal in ["-9", "-TERM", "-9"] {
        agent.kill(signal);
        agent.restart();
    }
    assert!(!agent.log().contains("crashed repeatedly"), "a planned restart is no crash");

    agent.kill("-9");
    agent.restart();
    expect_status(&agent, "reports: the manager has crashed repeatedly");
    let is_delivered = |requests: &Vec<String>| requests.concat().contains("crashed repeatedly");
    let bodies = || hook.requests("/hook").into_iter().map(|request| request.body).collect();
    until("the alert is delivered", bodies, is_delivered);
}

#[test]
fn failing_services_are_reported_in_each_format() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let status = agent.ctl(&["status"]);
    assert_eq!(status.code == 0, status.stdout.contains("Alerts:    none"), "{status:?}");
    let (hook, _stalled) = (HttpReceiver::default(), agent.host.listen(9001));
    hook.listen(&agent.host, 9000);
    agent.must(&["notify", "add", "stalled", "http://127.0.0.1:9001"]);
    agent.must(&["notify", "add", "ops", HOOK]);
    agent.must(&["notify", "add", "all", &HOOK.replace("hook", "all"), "--include-output"]);
    agent.must(&["notify", "add", "broken", "http://me:hunter2@127.0.0.1:9000/broken/hunter2"]);
    for kind in ["slack", "ntfy"] {
        agent.must(&["notify", "add", kind, &HOOK.replace("hook", kind), "--type", kind]);
    }
    agent.expect_exit(1, &["notify", "add", "ops", HOOK]);
    agent.expect_exit(1, &["notify", "add", "file", "file:///etc/passwd"]);
    agent.must(&["notify", "test", "ops"]);
    assert!(agent.expect_exit(1, &["notify", "test", "broken"]).stderr.contains("503"));
    assert!(agent.must(&["notify", "ls", "--format", "api"]).contains("responded with 503"));

    let file = "services:
  crash:
    image: busybox
    command: 'false'
    deploy: {restart_policy: {delay: 10ms, window: 1m}}
  job:
    image: busybox
    command: 'false'
    deploy: {mode: replicated-job, restart_policy: {condition: none}}
  sick:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    healthcheck: {test: 'echo CHECK-OUTPUT; false', interval: 100ms, retries: 1}
    deploy: {restart_policy: {condition: none}}
  hooked:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    post_start: [{command: [sh, -c, 'echo HOOK-OUTPUT; false']}]
    deploy: {mode: replicated-job, restart_policy: {condition: none}}
";
    agent.must(&["stack", "deploy", "--detach", "-f", &agent.file("app.yml", file), "app"]);
    expect(&hook, "crash_loop", "app_crash", &["firing"]);
    expect(&hook, "job_failed", "app_job", &["firing"]);
    expect(&hook, "service_unhealthy", "app_sick", &["firing"]);
    expect(&hook, "job_failed", "app_hooked", &["firing"]);
    expect_status(&agent, "Services:  0/4 healthy");
    let notes = agent.ctl(&["service", "ps", "app_sick"]).stderr;
    assert!(notes.contains("echo CHECK-OUTPUT; false\n") && notes.contains("1: CHECK"), "{notes}");
    for output in ["CHECK-OUTPUT", "HOOK-OUTPUT"] {
        expect_status(&agent, output);
        until(output, || format!("{:?}", hook.requests("/all")), |sent| sent.contains(output));
    }
    for (path, header) in [("/slack", "application/json"), ("/ntfy", "priority: high")] {
        let about_crash = || hook.requests(path).into_iter().find(|r| r.body.contains("app_crash"));
        assert!(until(path, about_crash, Option::is_some).unwrap().head.contains(header));
    }
    let list = || agent.must(&["notify", "ls", "--format", "api"]);
    let list = until("the failure is listed", list, |list| list.contains("responded with 503"));
    assert!(!list.contains("hunter2") && !agent.log().contains("hunter2"), "{list}");

    agent.must(&["notify", "rm", "broken", "stalled"]);
    agent.must(&["stack", "rm", "app"]);
    expect(&hook, "crash_loop", "app_crash", &["firing", "resolved"]);
    expect(&hook, "service_unhealthy", "app_sick", &["firing", "resolved"]);
    let sent = format!("{:?}", ["/hook", "/slack", "/ntfy"].map(|path| hook.requests(path)));
    assert!(!sent.contains("-OUTPUT"), "{sent}");
}

#[test]
fn hung_job_times_out_and_does_not_fail_a_deploy_of_another_service() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let file = |version: u32| {
        let text = format!(
            "services:
  web: {{image: busybox, command: sleep 1000, stop_grace_period: 0s, environment: [V={version}]}}
  hung:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    deploy: {{mode: replicated-job, x-shoal-timeout: 1s}}
"
        );
        agent.file("app.yml", &text)
    };

    let failed = agent.expect_exit(1, &["stack", "deploy", "-f", &file(1), "app"]);
    assert!(failed.stderr.contains("exceeded its time limit"), "{failed:?}");
    expect_status(&agent, "failed its last run: it exceeded its time limit");

    let hotfix = agent.expect_exit(0, &["stack", "deploy", "-f", &file(2), "app"]);
    let output = format!("{}{}", hotfix.stdout, hotfix.stderr);
    assert!(output.contains("app_hung is unchanged and was already failing"), "{output}");
    assert!(agent.ctl(&["exec", "app_web", "env"]).stdout.contains("V=2"));
}

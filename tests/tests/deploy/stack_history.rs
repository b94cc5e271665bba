//! `ctl stack plan`, `history` and `rollback`.

use shoal_tests::{Agent, serial_guard, skip};

const FIRST: &str = "
x-base: &base {image: busybox, command: sleep 1000, stop_grace_period: 0s}
secrets: {key: {file: ./key}}
services:
  web: {<<: *base, secrets: [key], deploy: {replicas: 1, update_config: {monitor: 100ms}, rollback_config: {monitor: 100ms}}}
  cache: {<<: *base, command: sleep 999}
";

fn assert_has(text: &str, parts: &[&str]) {
    parts.iter().for_each(|part| assert!(text.contains(part), "no {part:?} in:\n{text}"));
}

#[test]
fn stack_is_planned_recorded_and_rolled_back() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let run = |code: i32, command: &str, text: &str| {
        let file = agent.file("shop.yml", text);
        let line = format!("stack {command} --monitor 0s -f {file} shop");
        agent.expect_exit(code, &line.split(' ').collect::<Vec<_>>())
    };
    let revisions = || agent.must(&["stack", "history", "-q", "shop"]).replace('\n', " ");
    let key = || agent.must(&["exec", "shop_web.1", "cat", "/run/secrets/key"]);
    let _ = agent.file("key", "old-value");
    assert_has(&run(2, "plan --exit-code", FIRST).stdout, &["+ service shop_web", "new stack"]);
    assert_eq!(agent.must(&["stack", "ls", "-q"]), "");
    run(0, "deploy --expected-revision 0", FIRST);
    run(0, "deploy", FIRST);
    assert_eq!(run(0, "plan --exit-code", FIRST).stdout, "No changes to shop at revision 1.\n");
    agent.expect_exit(1, &["stack", "rollback", "shop"]);

    let _ = agent.file("key", "new-value");
    let second = FIRST
        .replace("  cache:", "#")
        .replace("deploy: {replicas: 1", "environment: {MODE: env-value}, deploy: {replicas: 2");
    let plan = run(0, "plan", &second).stdout;
    let guide = include_str!("../../../docs/guides/deploy-a-stack.md");
    assert!(guide.contains(&format!("```text\n{plan}```")), "the guide must show:\n{plan}");
    let huge = second.replace("replicas: 2", "resources: {reservations: {memory: 9000G}}");
    let json = run(0, "plan --format json", &huge).stdout;
    assert_has(&json, &["\"unschedulable\": 1", "memory"]);
    assert!(!json.contains("-value"), "{json}");
    assert_has(&run(1, "deploy --expected-revision 0", &second).stderr, &["is at revision 1"]);
    run(0, "deploy --expected-revision 1", &second);
    run(0, "deploy --expected-revision 1", &second);
    assert_eq!((key(), revisions()), ("new-value".to_owned(), "1 2 ".to_owned()));
    assert_has(&agent.must(&["stack", "history", "shop"]), &["updated web; removed cache"]);
    assert_has(&agent.must(&["stack", "history", "shop", "--revision", "2"]), &["1 -> 2"]);
    let json = agent.must(&["stack", "history", "shop", "--revision", "2", "--format", "json"]);
    assert!(json.contains("\"changes\": [") && !json.contains("-value"), "{json}");
    assert_eq!(agent.must(&["stack", "history", "shop", "--source", "--revision", "1"]), FIRST);

    assert_has(&agent.must(&["stack", "rollback", "--dry-run", "shop"]), &["stop     shop_web.2"]);
    let asked = agent.expect_exit(1, &["stack", "rollback", "shop"]).stderr;
    assert_has(&asked, &["secret shop_key", "--keep-secrets", "--restore-secrets"]);
    agent.must(&["stack", "rollback", "--restore-secrets", "--monitor", "0s", "shop"]);
    assert_eq!(key(), "old-value");
    let failed = run(1, "deploy --rollback-on-failure", &second.replace("sleep 1000", "/missing"));
    assert_has(&failed.stderr, &["was rolled back to revision 3"]);
    assert_has(
        &agent.must(&["stack", "history", "shop"]),
        &["failed deploy", "RESULT", "succeeded"],
    );
    let status = || agent.ctl(&["status"]).stdout;
    shoal_tests::until("the stack has an alert", status, |text| {
        text.contains("shop failed to deploy")
    });
    let next = agent.must(&["stack", "rollback", "--dry-run", "shop"]);
    assert!(next.contains("1 -> 2") && !next.contains("/missing"), "{next}");
    assert_eq!(key(), "old-value");
    let _ = agent.file("key", "old-value");
    run(0, "plan --exit-code", FIRST);

    let with_sidecar = format!("{FIRST}  side: {{<<: *base, network_mode: 'service:cache'}}");
    agent.must(&["secret", "update", "shop_key", &agent.file("rotated", "rotated-value")]);
    let history = agent.must(&["stack", "history", "shop"]);
    let edit = history.lines().last().unwrap();
    assert_has(edit, &["root", "changed by hand", "updated secret shop_key"]);
    assert_has(&run(0, "deploy", &with_sidecar).stderr, &["keeping secret shop_key"]);
    let authors = agent.must(&["stack", "history", "shop", "--format", "{{.Origin}}:{{.Author}}"]);
    assert!(authors.ends_with("changed between deploys:root\ndeployed:root\n"), "{authors}");
    assert_eq!(key(), "rotated-value");
    assert_has(
        &run(0, "plan", &with_sidecar.replace("999", "998")).stdout,
        &["restart  shop_side.1"],
    );
    agent.must(&["stack", "rm", "shop"]);
    assert_eq!(agent.must(&["secret", "ls", "-q"]), "");
}

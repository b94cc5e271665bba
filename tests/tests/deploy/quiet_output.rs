//! A repeated deploy says nothing new, and a wrong guess leads to the right command.

use shoal_tests::{TestCluster, serial_guard, skip};

const COMPOSE: &str = "
version: '3.9'
services:
  db:
    image: busybox
    command: sleep 1000
    network_mode: none
    stop_grace_period: 0s
    credential_spec: {file: unused}
    volumes: ['data:/data']
    deploy:
      placement: {constraints: [node.hostname == m2]}
      update_config: {order: start-first, monitor: 0s}
volumes: {data: {}}
";

#[test]
fn notices_appear_once_and_guesses_get_a_hint() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(3, 0);
    let m1 = &cluster.managers[0];
    let ctl = |code, line: &str| m1.expect_exit(code, &Vec::from_iter(line.split(' ')));
    let deploy = |text: &str| {
        ctl(0, &format!("stack deploy -f {} --monitor 0s shop", m1.file("shop.yml", text))).stderr
    };

    // With a `deploy` section, restarting is the default, which a plan omits.
    let plain = m1.file("plain.yml", "services: {web: {image: busybox, restart: unless-stopped}}");
    let plan = ctl(0, &format!("stack plan -f {plain} shop"));
    assert!(plan.stdout.contains("restart: unless-stopped"), "{plan:#?}");

    let first = deploy(COMPOSE);
    let second = deploy(&COMPOSE.replace("1000", "2000"));
    assert!(!first.contains("obsolete"), "{first}");
    for notice in ["credential_spec", "Pinned to"] {
        assert!(first.contains(notice) && !second.contains(notice), "{notice}:\n{first}\n{second}");
    }

    for verb in ["logs", "restart", "stop"] {
        let refused = ctl(1, &format!("{verb} shop"));
        assert!(refused.stderr.contains(&format!("ctl stack {verb} shop")), "{refused:#?}");
    }
    let joined = ctl(0, "run --rm --network none --pid container:shop_db.1 busybox ps");
    assert!(joined.stdout.contains("sleep 2000"), "{joined:#?}");

    ctl(0, "backup key");
    let saved = ctl(0, &format!("cluster backup {}", m1.dir().join("state").display()));
    assert!(saved.stderr.contains("no volumes"), "{saved:#?}");
    let demoted = ctl(0, "node demote m3");
    assert!(demoted.stderr.contains("two managers, and loses its quorum"), "{demoted:#?}");
}

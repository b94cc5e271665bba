//! Commands in a cluster that still has nodes of the previous release. Only those with a new key or
//! flag wait for the upgrade.

use shoal_tests::{Agent, serial_guard};

use super::mixed_cluster::Release::{New, Old};
use super::mixed_cluster::{MixedCluster, skip_unless_from};
use crate::dashboard::sessions::Browser;

/// The stages of an upgrade, as inactive_features.txt names them.
const STAGES: [&str; 4] = ["nothing", "agent", "managers", "nodes"];
const DEPLOY: &str = r#"deploy() {
    printf 'services: {one: {image: busybox, deploy: {replicas: 0}, %s}}\n%s' "$1" "$2" >new.yml
    shift 2
    ctl stack deploy --detach -f new.yml "$@" new
    ctl stack rm new
}"#;

#[test]
#[ignore = "make test-upgrade"]
fn every_feature_works_or_asks_for_an_upgrade() {
    let _turn = serial_guard();
    if skip_unless_from(&["0.3"]) {
        return;
    }
    let mut cluster = MixedCluster::start(3, 1);
    let node = cluster.agent(1);
    Old.must(node, "cluster update --node-down-after 1m");
    let _ = node.file("app.yml", include_str!("inactive_features.yml"));
    let _ = node.file("key", "0123456789abcdef0123456789abcdef");
    Old.must(node, "stack deploy -f app.yml app");
    let client = cluster.nodes.switch.host(9);
    let token = node.create_token("ann", &["--role", "viewer"]);
    let session = Browser::log_in(&client, node, &token).unwrap();
    check_commands(node, "nothing");

    cluster.upgrade(1);
    let node = cluster.agent(1);
    session.expect_accepted(node);
    assert_eq!(session.log_out(node), "204");
    session.expect_rejected(node);
    for leader in [0, 1] {
        cluster.elect(leader);
        check_commands(cluster.agent(1), "agent");
        check_rollbacks_and_moves(cluster.agent(1));
    }

    cluster.upgrade(0);
    cluster.upgrade(2);
    let node = cluster.agent(1);
    check_commands(node, "managers");
    // A clone names no new flag, so only an upgraded leader knows that w1 cannot keep it offline.
    let refused = New.ctl(node, "stack clone app offline");
    assert!(refused.code == 1 && refused.stderr.contains("upgrade"), "{refused:#?}");
    New.must(node, "exec app_web touch /data/saved");
    New.must(node, "stack backup app");
    New.must(node, "exec app_web rm /data/saved");

    cluster.upgrade(3);
    let node = cluster.agent(1);
    // The old worker has written this backup's snapshot.
    New.must(node, "stack restore --force app");
    New.must(node, "exec app_web ls /data/saved");
    check_commands(node, "nodes");
    New.must(node, "stack clone app offline");
}

/// Rolls back a rotated secret, and moves a volume to a new node and back to an old node.
fn check_rollbacks_and_moves(node: &Agent) {
    let text = "services: {db: {image: busybox, command: sleep 1000, stop_grace_period: 0s, \
                secrets: [key], volumes: ['data:/data'], deploy: {update_config: {monitor: 1ms}}}}\n\
                secrets: {key: {file: key}}\nvolumes: {data: {}}";
    New.must(node, &format!("stack deploy -f {} bank", node.file("bank.yml", text)));
    New.must(node, "exec bank_db touch /data/saved");
    New.must(node, "secret update bank_key bank.yml");
    for line in ["service rollback bank_db", "stack rollback --to 1 bank"] {
        let stopped = New.ctl(node, line);
        assert!(stopped.code == 1 && stopped.stderr.contains("--restore-secrets"), "{stopped:?}");
    }
    New.must(node, "stack rollback --to 1 --restore-secrets bank");
    let home =
        New.must(node, "service ps --filter desired-state=running --format {{.Node}} bank_db");
    for target in ["w1", "m2", "w1"].into_iter().skip_while(|name| *name == home.trim()) {
        New.must(node, &format!("volume move bank_data --to {target}"));
    }
    New.must(node, "exec bank_db ls /data/saved");
    New.must(node, "stack rm --force --volumes bank");
}

/// Runs the commands that become available at `stage`, those that are not available yet, and those
/// that always are.
fn check_commands(node: &Agent, stage: &str) {
    let rank = |name: &str| STAGES.iter().position(|stage| *stage == name).unwrap();
    let subnet = node.host.address().rsplit_once('.').unwrap().0;
    let lines = include_str!("inactive_features.txt").lines().filter(|line| !line.starts_with('#'));
    let mut wrong = Vec::new();
    for (needs, command) in lines.filter_map(|line| line.split_once(' ')) {
        if (1..rank(stage)).contains(&rank(needs)) {
            continue;
        }
        let output = New.shell(node, &format!("FREE_ADDRESS={subnet}.100\n{DEPLOY}\n{command}"));
        let is_expected = match rank(needs) <= rank(stage) {
            true => output.code == 0,
            false => output.code != 0 && output.stderr.contains("upgrade"),
        };
        wrong.extend((!is_expected).then_some((command, output)));
    }
    assert!(wrong.is_empty(), "at the stage {stage:?}: {wrong:#?}");
}

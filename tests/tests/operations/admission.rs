//! The leader makes requests wait, and limits a deployer to the operations of its stacks.

use std::thread;

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

use crate::access::deployer::TokenUser;

/// A database, and a migration that runs until the file `/data/done` exists.
const SHOP: &str = "services:
  db:
    image: busybox
    command: sleep 600
    init: true
    volumes: ['data:/data']
    deploy: {update_config: {monitor: 0s}}
  migrate:
    image: busybox
    command: [sh, -c, 'until [ -e /data/done ]; do sleep 0.1; done; echo migrated >/data/result']
    init: true
    restart: 'no'
    volumes: ['data:/data']
    depends_on: [db]
  web:
    image: busybox
    command: sleep 600
    init: true
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {update_config: {monitor: 0s}}
volumes: {data: {}}
";

/// Waits until an operation whose ID starts with `prefix` is listed, and returns the ID.
fn listed(manager: &Agent, prefix: &str) -> String {
    let find = || {
        let ids = manager.must(&["operation", "ls", "-q", "shop"]);
        ids.lines().find(|id| id.starts_with(prefix)).map(str::to_owned)
    };
    until(prefix, find, Option::is_some).unwrap()
}

fn deployer<'a>(agent: &'a Agent, name: &str, stack: &str) -> TokenUser<'a> {
    TokenUser { agent, token: agent.create_token(name, &["--role", "deployer", "--stack", stack]) }
}

fn check_rights(manager: &Agent, migration: &str, waiting_move: &str) {
    let owner = deployer(manager, "ann", "shop");
    assert!(owner.must("operation ls -q").contains(migration));
    let denied = owner.run(&format!("operation cancel {waiting_move}"));
    assert!(denied.stderr.contains("needs the admin role"), "{denied:?}");

    let other_deployer = deployer(manager, "bob", "wiki");
    assert_eq!(other_deployer.must("operation ls -q").trim(), "");
    let error =
        |id: &str| other_deployer.run(&format!("operation cancel {id}")).stderr.replace(id, "ID");
    let unknown = error("deploy-none-1");
    assert!(unknown.contains("no such operation"), "{unknown}");
    assert_eq!(error(migration), unknown);
    assert_eq!(error(waiting_move), unknown);
}

#[test]
fn move_waits_for_a_migration_and_can_be_canceled_meanwhile() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 1);
    let manager = &cluster.managers[0];
    manager.import_busybox();
    manager.must(&["node", "update", "--availability", "pause", "w1"]);
    manager.must(&["stack", "deploy", "--detach", "-f", &manager.file("shop.yml", SHOP), "shop"]);
    let migration = listed(manager, "migration-");
    manager.must(&["node", "update", "--availability", "active", "w1"]);
    let move_volume = || manager.ctl(&["volume", "move", "shop_data", "--to", "w1"]);

    thread::scope(|scope| {
        let first = scope.spawn(move_volume);
        let waiting = listed(manager, "move-");
        check_rights(manager, &migration, &waiting);
        manager.must(&["operation", "cancel", &waiting]);
        let canceled = first.join().unwrap();
        assert!(canceled.code != 0 && canceled.stderr.contains("canceled by"), "{canceled:?}");

        let second = scope.spawn(move_volume);
        listed(manager, "move-");
        assert_eq!(listed(manager, "migration-"), migration);
        manager.must(&["exec", "shop_db", "touch", "/data/done"]);
        let moved = second.join().unwrap();
        assert_eq!(moved.code, 0, "{moved:?}");
        assert!(moved.stderr.contains(&format!("ctl operation cancel {migration}")), "{moved:?}");
    });

    let read = || manager.ctl(&["exec", "shop_db", "cat", "/data/result"]).stdout;
    until("the result of the migration has moved", read, |result| result == "migrated\n");
}

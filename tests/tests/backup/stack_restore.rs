//! A stack with a PostgreSQL dump and uploaded files returns to a backup with one command.

use std::thread;

use shoal_tests::{Agent, TestCluster, images_missing, serial_guard, skip, until};

use super::dumps::with_dump;
use super::volume_backups::{assert_fails, ctl, in_volume};

/// The client logs what it finds when it starts. The load is slow enough to be interrupted.
const STACK: &str = r#"
services:
  db:
    image: postgres
    user: postgres
    environment: {POSTGRES_PASSWORD: db, PGHOST: /tmp}
    volumes: ["data:/var/lib/postgresql"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 1m}
    deploy: {placement: {constraints: [node.role==worker]}}
  web:
    image: postgres
    entrypoint: [sh, -c, "echo VERSION $$(psql -Atc 'select count(*) from orders') >>/files/log; exec sleep 1000"]
    environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: db}
    stop_grace_period: 0s
    depends_on: {db: {condition: service_healthy}}
    volumes: ["files:/files"]
    deploy: {placement: {constraints: [node.hostname==m2]}}
volumes:
  files:
  data:
    x-shoal-backup: {dump: pg_dumpall, load: "sh -c 'sleep 3; psql'"}
"#;

fn deploy(agent: &Agent, name: &str, version: &str) {
    let file = agent.file("shop.yml", &STACK.replace("VERSION", version));
    agent.must(&["stack", "deploy", "-f", &file, name]);
}

#[track_caller]
fn assert_log(agent: &Agent, stack: &str, expected: &str) {
    let read = || agent.ctl(&["exec", &format!("{stack}_web"), "cat", "/files/log"]).stdout;
    until("the client has logged its start", read, |log| log == expected);
}

#[test]
#[ignore = "make acceptance"]
fn dump_files_and_revision_return_despite_the_loss_of_the_leader_and_a_node() {
    let _turn = serial_guard();
    if skip() || images_missing(["postgres"]) {
        return;
    }
    let mut cluster = TestCluster::start(3, 2);
    cluster.agents().into_iter().for_each(|agent| agent.import_packed("postgres"));
    let (leader, repository) = (cluster.managers.remove(0), tempfile::tempdir().unwrap());
    let manager = &cluster.managers[0];
    let query = |sql| manager.must(&["exec", "shop_db", "psql", "-c", sql]);
    ctl(manager, 0, "node update --availability pause w1");
    deploy(manager, "shop", "v1");
    ctl(manager, 0, "node update --availability active w1");
    query("create table orders as select generate_series(1, 200000)");
    ctl(manager, 0, &format!("backup policy set {}", repository.path().display()));
    ctl(manager, 0, "stack backup shop");
    query("delete from orders");
    deploy(manager, "shop", "v2");
    assert_fails(manager, "stack restore shop", "--force");
    assert_log(manager, "shop", "v1\nv2 0\n");

    thread::scope(|scope| {
        scope.spawn(|| ctl(manager, 0, "stack restore shop --force"));
        let list = || ctl(manager, 0, "volume ls --all-nodes --format api").stdout;
        until("the restore has started", list, |all| all.contains("KIND_RESTORE"));
        drop(leader);
    });
    assert_log(manager, "shop", "v1\nv1 200000\n");

    ctl(manager, 0, "stack rm shop");
    drop(cluster.workers.pop());
    ctl(manager, 0, "node rm --force w2");
    ctl(manager, 0, "stack restore shop --force");
    assert_log(manager, "shop", "v1\nv1 200000\n");

    ctl(manager, 0, "volume restore shop_data --as staging_data");
    deploy(manager, "staging", "v3");
    assert_log(manager, "staging", "v3 200000\n");
    let file = ctl(manager, 0, "volume restore shop_data --as sql --no-load");
    assert!(file.stderr.contains("is a dump that was not loaded"), "{file:?}");
}

#[test]
#[ignore = "make acceptance"]
fn failed_load_neither_stops_the_stack_nor_changes_its_data() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = with_dump();
    let before = in_volume(&agent, "hostname; cat rows; rm /logs/ok");
    assert_fails(&agent, "stack restore app --force", "/logs/ok");
    assert_eq!(in_volume(&agent, "hostname; cat rows; touch /logs/ok"), before);
    ctl(&agent, 0, "stack restore app --force");
    assert_eq!(in_volume(&agent, "cat rows"), "seed\nsaved\n");
}

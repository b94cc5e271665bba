//! Restores that would outdate a migration, open a protected site or replace the data of a removed
//! stack.

use std::path::Path;

use shoal_tests::{Agent, TestCluster, images_missing, serial_guard, skip, until};

use crate::backup::volume_backups::{assert_fails, ctl, in_volume};
use crate::ingress::{self, Curl, internal_ca};

/// The migration appends its version to a file in the database's volume.
const FILES: &str = r#"
services:
  db:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    volumes: ["data:/data", "/scratch"]
  migrate:
    image: busybox
    command: [sh, -c, "echo VERSION >>/data/schema"]
    volumes: ["data:/data"]
  web:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {data: }
"#;

/// The migration adds the column that the client writes to.
const POSTGRES: &str = r#"
x-client: &client
  image: postgres
  environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: db, PGCONNECT_TIMEOUT: 2}
  stop_grace_period: 0s
  deploy: {placement: {constraints: [node.role==manager]}}
services:
  db:
    image: postgres
    user: postgres
    environment: {POSTGRES_PASSWORD: db, PGHOST: /tmp}
    volumes: ["data:/var/lib/postgresql"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 1m}
    deploy: {placement: {constraints: [node.role==worker]}}
  migrate:
    <<: *client
    entrypoint: [psql, -c, "create table if not exists orders (); alter table orders add VERSION int"]
    depends_on: {db: {condition: service_healthy}}
  web:
    <<: *client
    entrypoint: [sleep, "1000"]
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {data: }
"#;

fn deploy(agent: &Agent, compose: &str, version: &str) {
    let file = agent.file("app.yml", &compose.replace("VERSION", version));
    agent.must(&["stack", "deploy", "-f", &file, "app"]);
}

/// Sets the policy, and returns with a complete backup and none in progress.
fn set_policy(agent: &Agent, repository: &Path) {
    ctl(agent, 0, &format!("backup policy set {}", repository.display()));
    // The policy starts a first backup. This run joins it or waits behind it.
    ctl(agent, 0, "backup run");
}

#[test]
#[ignore = "make acceptance"]
fn older_data_is_migrated_again_and_a_removed_stack_keeps_its_data() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let repository = tempfile::tempdir().unwrap();
    deploy(&agent, FILES, "v1");
    set_policy(&agent, repository.path());

    deploy(&agent, FILES, "v2");
    in_volume(&agent, "echo newer >>schema; echo kept >/scratch/file");
    assert_fails(&agent, "volume restore app_data --force", "--accept outdated-data");
    assert_eq!(in_volume(&agent, "cat schema"), "v1\nv2\nnewer\n");
    ctl(&agent, 0, "volume restore app_data --force --accept outdated-data");
    ctl(&agent, 0, "exec app_web true");
    assert_eq!(in_volume(&agent, "cat schema"), "v1\nv2\n");

    ctl(&agent, 0, "stack rm --force app");
    let plan = ctl(&agent, 0, "stack restore app --dry-run");
    assert!(plan.stderr.contains("--keep-data"), "{plan:?}");
    ctl(&agent, 0, "stack restore app --keep-data --force");
    assert_eq!(in_volume(&agent, "cat /scratch/file"), "kept\n");
    assert_eq!(in_volume(&agent, "cat schema"), "v1\nv2\n");
}

#[test]
fn command_that_replaces_data_fails_with_the_migration() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let repository = tempfile::tempdir().unwrap();
    deploy(&agent, FILES, "v1");
    set_policy(&agent, repository.path());
    ctl(&agent, 0, "volume backup app_data");

    // This migration needs a file that the snapshot lacks.
    in_volume(&agent, "touch table");
    deploy(&agent, &FILES.replace("echo VERSION", "cat /data/table && echo VERSION"), "v2");
    let failed = ctl(&agent, 1, "volume restore app_data --force --accept outdated-data");
    let reasons = failed.stderr.split_once("failed to converge").map(|(_, reasons)| reasons);
    assert!(reasons.is_some_and(|reasons| reasons.contains("app_migrate")), "{failed:?}");

    deploy(&agent, FILES, "v3");
    ctl(&agent, 0, "volume reset app_data --force --accept outdated-data");
    ctl(&agent, 0, "exec app_web true");
    assert_eq!(in_volume(&agent, "cat schema"), "v3\n");
}

#[test]
#[ignore = "make acceptance"]
fn advice_for_a_lost_database_ends_with_a_site_that_accepts_writes() {
    let _turn = serial_guard();
    if skip() || images_missing(["postgres"]) {
        return;
    }
    let mut cluster = TestCluster::start(1, 2);
    cluster.agents().into_iter().for_each(|agent| agent.import_packed("postgres"));
    let repository = tempfile::tempdir().unwrap();
    let manager = &cluster.managers[0];
    ctl(manager, 0, "node update --availability pause w1");
    deploy(manager, POSTGRES, "v1");
    ctl(manager, 0, "node update --availability active w1");
    set_policy(manager, repository.path());
    deploy(manager, POSTGRES, "v2");

    drop(cluster.workers.pop());
    let advice = "volume restore app_data --force --accept outdated-data";
    let alerts = || manager.ctl(&["alerts", "--format", "api"]).stdout;
    until("an alert advises the restore", alerts, |alerts| alerts.contains(advice));
    ctl(manager, 0, advice);

    let insert = "insert into orders (v1, v2) values (1, 2)";
    manager.must(&["exec", "app_web", "psql", "-c", insert]);
}

#[test]
#[ignore = "make acceptance"]
fn restore_keeps_a_site_closed_unless_the_user_opens_it() {
    let _turn = serial_guard();
    if skip() || images_missing(["python"]) {
        return;
    }
    let cluster = TestCluster::start(1, 0);
    let (outside, manager) = (cluster.switch.host(50), &cluster.managers[0]);
    manager.import_packed("python");
    let site = |rule: &str| {
        format!(
            "services: {{web: {{<<: *app, init: true, volumes: ['data:/data'], \
             x-shoal-ingress: [{{host: app.lan, port: 8000{rule}}}]}}}}\nvolumes: {{data: }}"
        )
    };
    let repository = tempfile::tempdir().unwrap();
    ingress::deploy(manager, "app", &site(""));
    set_policy(manager, repository.path());
    ctl(manager, 0, "stack backup app");
    ingress::deploy(manager, "app", &site(", allow: [203.0.113.0/24]"));
    let curl = Curl { from: &outside, to: &manager.host, ca: &internal_ca(manager) };

    for line in ["stack restore app --dry-run", "stack restore app --force"] {
        let done = ctl(manager, 0, line);
        let note = "keeping the current allow list of app.lan";
        assert!(done.stderr.contains(note), "{line}: {done:?}");
    }
    curl.expect("https://app.lan/", " 403");

    ctl(manager, 0, "stack restore app --force --accept public-route");
    curl.expect("https://app.lan/", " 200");
}

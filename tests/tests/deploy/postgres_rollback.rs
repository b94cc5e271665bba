//! Deploys and rolls back PostgreSQL, a migration and two web replicas while clients write.

use std::fs;

use shoal_tests::{Agent, TestCluster, images_missing, serial_guard, skip, until};

use crate::backup::volume_backups::{assert_fails, ctl};

fn query(manager: &Agent, sql: &str) -> String {
    let run = || manager.ctl(&["exec", "app_db", "psql", "-h", "/tmp", "-Atc", sql]);
    until("the database responds", run, |output| output.code == 0).stdout.trim().to_owned()
}

/// Returns the versions of all migrations that have reached the database, in order.
fn migrations(manager: &Agent) -> String {
    query(manager, "select version from runs order by id").replace('\n', " ")
}

#[test]
#[ignore = "make acceptance"]
fn deploys_and_rollbacks_fail_no_request() {
    let _turn = serial_guard();
    if skip() || images_missing(["postgres", "python"]) {
        return;
    }
    let mut cluster = TestCluster::start(3, 0);
    let project = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        fs::write(project.path().join(name), text).unwrap();
        project.path().join(name).display().to_string()
    };
    let file = write("compose.yml", include_str!("postgres_rollback/compose.yml"));
    write("migrate.py", include_str!("postgres_rollback/migrate.py"));
    write("server.py", include_str!("../resilience/soak/server.py"));
    write("password", "first\n");
    let deploy = |variables: &str| {
        write(".env", variables);
        format!("stack deploy -f {file} app")
    };
    let manager = &cluster.managers[0];
    manager.import_packed("postgres");
    manager.import_packed("python");
    ctl(manager, 0, &deploy("VERSION=1"));

    let ca = until("the CA exists", || manager.ctl(&["ingress", "ca"]), |ca| ca.code == 0);
    let (ca, journal) = (write("ca.pem", &ca.stdout), write("journal", ""));
    let mut args = vec!["-c", include_str!("../resilience/soak/client.py"), &ca, &journal];
    // Each address starts a client, and each client writes four times per second.
    args.extend(cluster.agents().into_iter().flat_map(|agent| [agent.host.address(); 4]));
    let host = cluster.switch.host(50);
    let _clients = host.start("python3", &args);
    let read = || fs::read_to_string(&journal).unwrap();
    let assert_serves = |version: &str| {
        let seen = read().lines().count();
        until("more requests complete", || read().lines().count(), |count| *count > seen + 60);
        let text = read();
        let failed: Vec<_> = text.lines().filter(|line| line.starts_with("failed")).collect();
        assert!(failed.is_empty(), "{failed:#?}");
        let other = text.lines().skip(seen + 20).take(40).find(|line| !line.ends_with(version));
        assert_eq!(other, None, "expected version {version}");
    };

    ctl(manager, 0, &deploy("VERSION=2"));
    assert_serves("2");
    ctl(manager, 0, "stack rollback app");
    assert_serves("1");
    assert_eq!(migrations(manager), "1 2 1");
    // Planned operations raise no alert.
    ctl(manager, 0, "status");

    ctl(manager, 0, &deploy("VERSION=3"));
    let failed = ctl(manager, 1, "stack rollback app").stderr;
    assert!(failed.contains("schema is newer") && failed.contains("--skip-jobs"), "{failed}");
    assert_serves("3");
    ctl(manager, 0, "stack rollback app --skip-jobs");
    assert_serves("1");
    assert_eq!(migrations(manager), "1 2 1 3 1");

    // Neither ctl nor the first leader is needed to undo a failed deploy. The leader's node must not
    // count as down, because the migration would then rightly run again on another node.
    ctl(manager, 0, "cluster update --node-down-after 60s --fencing-lease 120s");
    ctl(manager, 0, &(deploy("VERSION=4\nSERVER=/missing") + " --rollback-on-failure --detach"));
    until("the migration starts", || migrations(manager), |runs| runs.ends_with('4'));
    let leader = cluster.leader(manager).unwrap();
    cluster.managers[leader].kill("-9");
    let other = &cluster.managers[(leader + 1) % 3];
    until(
        "another manager leads",
        || cluster.leader(other),
        |new| new.is_some_and(|new| new != leader),
    );
    cluster.managers[leader].restart();
    let manager = &cluster.managers[0];
    let stacks = || manager.ctl(&["stack", "ls", "--format", "json"]).stdout;
    until("the deploy is undone", stacks, |json| json.contains("(rolled back)"));
    assert_serves("1");
    assert_eq!(migrations(manager), "1 2 1 3 1 4");

    // A rollback to a password that no longer works stops at the migration.
    ctl(manager, 0, &deploy("VERSION=5"));
    assert_serves("5");
    query(manager, "alter user postgres password 'second'");
    write("password", "second\n");
    ctl(manager, 0, &deploy("VERSION=6"));
    // The old replicas could open no new connection after the password changed.
    write("journal", "");
    assert_fails(manager, "stack rollback app", "secret app_password");
    ctl(manager, 0, "stack rollback app --keep-secrets");
    assert_serves("5");
    assert_fails(manager, "stack rollback app --to 1 --restore-secrets", "authentication failed");
    assert_serves("5");
}

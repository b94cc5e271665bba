//! A rollback keeps access rules and stored variables, and asks before it undoes a rollback.

use shoal_tests::{Agent, GitFixture, TestCluster, images_missing, serial_guard, skip};

use crate::ingress::{Curl, deploy, internal_ca};

/// Runs the command in `line`, and checks its exit code and its output.
#[track_caller]
fn expect(agent: &Agent, code: i32, line: &str, text: &str) {
    let output = agent.ctl(&Vec::from_iter(line.split(' ')));
    let all = output.stdout + &output.stderr;
    assert!(output.code == code && all.contains(text), "{line}: exit code {}: {all}", output.code);
}

#[test]
fn rollback_keeps_a_site_closed_and_is_not_undone_by_a_second() {
    let _turn = serial_guard();
    if skip() || images_missing(["python"]) {
        return;
    }
    let cluster = TestCluster::start(1, 0);
    let (outside, manager) = (cluster.switch.host(50), &cluster.managers[0]);
    manager.import_packed("python");
    let site = |version: u32, rule: &str| {
        format!(
            "services: {{web: {{<<: *app, init: true, environment: [VERSION={version}], \
             x-shoal-ingress: [{{host: app.lan, port: 8000{rule}}}]}}}}"
        )
    };
    deploy(manager, "app", &site(1, ""));
    deploy(manager, "app", &site(2, ", allow: [203.0.113.0/24]"));
    let curl = Curl { from: &outside, to: &manager.host, ca: &internal_ca(manager) };

    expect(manager, 0, "stack rollback app", "allow list of app.lan");
    expect(manager, 0, "exec app_web env", "VERSION=1");
    curl.expect("https://app.lan/", " 403");

    expect(manager, 1, "stack rollback app", "--accept rolled-back-revision");
    expect(manager, 0, "exec app_web env", "VERSION=1");
    expect(manager, 0, "stack rollback app --accept rolled-back-revision", "");

    let publish = "service update -d --publish-add 8080:8000 app_web";
    expect(manager, 1, publish, "bypasses the access rules of app.lan");
}

#[test]
#[ignore = "make acceptance"]
fn rollback_keeps_a_rotated_variable() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let repository = server.repository("shop");
    let push = |version: u32| {
        let file = format!(
            "services: {{web: {{image: busybox, command: [sleep, '1000'], init: true, \
             environment: ['URL=pg://shop:${{PASSWORD}}@db/v{version}']}}}}"
        );
        repository.commit("Change", &[("compose.yaml", &file)]);
    };
    push(1);
    let flags = "--poll-interval 0 --var PASSWORD=old";
    expect(agent, 0, &format!("stack deploy shop --git {} {flags}", repository.url), "");
    expect(agent, 0, "stack source update shop --var PASSWORD=new", "");
    push(2);
    expect(agent, 0, "stack sync shop", "");

    expect(agent, 1, "stack rollback shop --to 1", "variable ${PASSWORD}");
    expect(agent, 0, "stack rollback shop --to 1 --keep-secrets", "");
    expect(agent, 0, "exec shop_web env", "pg://shop:new@db/v1");
    expect(agent, 0, "stack rollback shop --to 1 --restore-secrets", "");
    expect(agent, 0, "exec shop_web env", "pg://shop:old@db/v1");
}

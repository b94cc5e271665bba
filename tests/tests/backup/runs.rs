//! Backups of the cluster and of stacks, with the real restic and a repository in a directory.

use std::fs;

use shoal_tests::{Agent, serial_guard, skip};

use super::volume_backups::{assert_fails, ctl};

/// Sets a cluster policy, which starts the first backup. Returns the recovery key.
pub(crate) fn set_policy(agent: &Agent, options: &str) -> String {
    let repository = agent.dir().join("backups");
    fs::create_dir(&repository).unwrap();
    ctl(agent, 0, &format!("backup policy set {} {options}", repository.display())).stdout
}

#[test]
fn a_removed_stack_returns_with_its_built_image() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let context = agent.dir().join("context");
    fs::create_dir(&context).unwrap();
    fs::write(context.join("Dockerfile"), "FROM busybox\nCOPY Dockerfile /\n").unwrap();
    let text = format!(
        "services: {{web: {{image: built, build: {}, command: sleep 1000, stop_grace_period: 0s}}}}",
        context.display()
    );
    agent.must(&["stack", "deploy", "-f", &agent.file("app.yml", &text), "app"]);
    assert_fails(&agent, "stack backup app", "ctl backup policy set");

    set_policy(&agent, "--keep last=1");
    assert_fails(&agent, "stack backup typo", "no such stack");
    let saved = ctl(&agent, 0, "stack backup app");
    assert!(saved.stderr.contains("the state and 1 image "), "{saved:?}");
    let listed = ctl(&agent, 0, "backup ls app --format {{.Scope}}:{{.Status}}").stdout;
    assert_eq!(listed, "cluster:complete\nstack app:complete\n");

    let image = ctl(&agent, 0, "images -q built").stdout;
    ctl(&agent, 0, "stack rm app");
    ctl(&agent, 0, "rmi --force built busybox");
    ctl(&agent, 0, "stack restore app --force");
    assert_eq!(ctl(&agent, 0, "images -q built").stdout, image);
    assert!(ctl(&agent, 0, "exec app_web cat /Dockerfile").stdout.starts_with("FROM"));
}

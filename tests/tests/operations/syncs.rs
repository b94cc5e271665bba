//! A sync whose migration hangs.

use shoal_tests::{GitFixture, until};

fn project(migration: &str) -> String {
    format!(
        "services:
  migrate: {{image: busybox, command: [sleep, '{migration}'], init: true, restart: 'no'}}
  web:
    image: busybox
    command: [sleep, '1000']
    init: true
    stop_grace_period: 0s
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    deploy: {{update_config: {{monitor: 1ms}}}}
"
    )
}

#[test]
fn canceling_a_hung_migration_lets_the_queued_commit_deploy() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let output = |line: &str| agent.ctl(&Vec::from_iter(line.split(' '))).stdout;
    let repository = server.repository("shop");
    repository.commit("Hang", &[("compose.yaml", &project("1000"))]);
    output(&format!("stack deploy shop --detach --poll-interval 1s --git {}", repository.url));
    let ids = until("a migration", || output("operation ls -q"), |ids| ids.contains("migration-"));

    let fix = repository.commit("Fix", &[("compose.yaml", &project("0"))]);
    let migration = ids.lines().find(|id| id.starts_with("migration-")).unwrap();
    let canceled = agent.ctl(&["operation", "cancel", migration]);
    let notes = canceled.stdout + &canceled.stderr;
    assert!(canceled.code == 0 && notes.contains("partly migrated"), "{notes}");

    let synced = format!("{} synced", &fix[..7]);
    until("the fix", || output("stack ls"), |list| list.contains(&synced));
    assert!(!output("alerts").contains("failed"));
}

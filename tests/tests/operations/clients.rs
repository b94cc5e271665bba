//! `ctl` shows what a command waits for, and lists and cancels operations.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use shoal_tests::{Agent, binary, serial_guard, skip, until};

/// A `ctl stack deploy` that runs in the background.
struct Deploy {
    ctl: Child,
    stderr: PathBuf,
}

impl Deploy {
    /// Deploys the stack `shop` with a migration that runs `command`.
    fn start(agent: &Agent, name: &str, command: &str) -> Self {
        let compose = format!(
            "services:
  migrate: {{image: busybox, command: '{command}', init: true, restart: 'no'}}
  web:
    image: busybox
    command: sleep 600
    init: true
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
"
        );
        let file = agent.file("compose.yml", &compose);
        let stderr = agent.dir().join(format!("{name}.log"));

        let mut ctl = Command::new(binary("ctl"));
        ctl.env("DOCKER_CONFIG", agent.docker_config());
        ctl.arg("--host").arg(format!("unix://{}", agent.socket().display()));
        ctl.args(["stack", "deploy", "-c", &file, "shop"]);
        ctl.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&stderr).unwrap());
        Self { ctl: ctl.spawn().unwrap(), stderr }
    }

    fn wait_for(&self, text: &str) -> String {
        until(text, || fs::read_to_string(&self.stderr).unwrap(), |printed| printed.contains(text))
    }

    fn interrupt(&self) {
        let pid = self.ctl.id().to_string();
        assert!(Command::new("kill").args(["-INT", &pid]).status().unwrap().success());
    }

    fn exit_code(&mut self) -> Option<i32> {
        self.ctl.wait().unwrap().code()
    }
}

#[test]
fn hung_migration_is_listed_and_its_cancellation_lets_the_fix_deploy() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let ids = || agent.must(&["operation", "ls", "-q", "shop"]);

    let mut hung = Deploy::start(&agent, "hung", "sleep 600");
    let listed = until("the migration is listed", ids, |ids| ids.contains("migration-"));
    let migration = listed.lines().find(|id| id.starts_with("migration-")).unwrap();
    let remedy = format!("ctl operation cancel {migration}");
    assert!(agent.ctl(&["status"]).stdout.contains(migration));

    let mut withdrawn = Deploy::start(&agent, "withdrawn", "sleep 500");
    withdrawn.wait_for(&remedy);
    withdrawn.interrupt();
    assert_eq!(withdrawn.exit_code(), Some(130));
    let printed = withdrawn.wait_for("has changed nothing");
    assert_eq!(printed.matches("Waiting for the migration").count(), 1, "{printed}");
    assert!(!agent.must(&["service", "inspect", "shop_migrate"]).contains("\"500\""));

    let mut fix = Deploy::start(&agent, "fix", "echo done");
    fix.wait_for(&remedy);
    let canceled = agent.must(&["operation", "cancel", migration]);
    assert!(canceled.starts_with("Canceled the migration"), "{canceled}");

    assert_eq!(hung.exit_code(), Some(1));
    assert_eq!(fix.exit_code(), Some(0));
    until("no operation is left", ids, |ids| ids.trim().is_empty());
    assert_eq!(agent.ctl(&["operation", "cancel", migration]).code, 1);
}

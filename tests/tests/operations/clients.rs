//! `ctl` shows what a command waits for, and lists and cancels operations.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;

use shoal_proto::v1::{GetServiceRequest, UpdateServiceRequest};
use shoal_tests::api_client::connect;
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

/// Updates wait for a migration outside a deploy. Its cancellation changes the service's version.
fn check_waiting_updates(agent: &Agent) {
    let update =
        |args: &str| agent.must(&["service", "update", "-d", "--args", args, "shop_migrate"]);
    let list = || agent.must(&["operation", "ls", "--format", "{{.ID}} by {{.Author}}."]);
    update("sleep 600");
    let listed = until("the migration runs again", list, |rows| rows.contains("migration-"));
    let row = listed.lines().find(|row| row.starts_with("migration-")).unwrap();
    let (migration, author) = row.split_once(" by ").unwrap();
    assert_ne!(author, ".");

    // This client sends no ticket, and disconnects when its runtime is dropped.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut control = runtime.block_on(connect(agent)).control;
    runtime.spawn(async move {
        let service = "shop_migrate".to_owned();
        let found = control.get_service(GetServiceRequest { service: service.clone() }).await;
        let mut spec = found.unwrap().into_inner().service.unwrap().spec.unwrap();
        spec.task.get_or_insert_default().force_update += 1;
        let request = UpdateServiceRequest { service, spec: Some(spec), ..Default::default() };
        drop(control.update_service(request).await);
    });
    until("the raw update waits", list, |rows| rows.contains("update-"));
    drop(runtime);
    until("the raw update is withdrawn", list, |rows| !rows.contains("update-"));

    thread::scope(|scope| {
        scope.spawn(|| update("echo repaired"));
        until("the update waits", list, |rows| rows.contains("update-"));
        agent.must(&["operation", "cancel", migration]);
    });
    assert!(agent.must(&["service", "inspect", "shop_migrate"]).contains("repaired"));
}

#[test]
fn hung_migration_is_listed_and_its_cancellation_lets_the_fix_deploy() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let ids = || agent.must(&["operation", "ls", "-q"]);
    let unknown = agent.ctl(&["operation", "ls", "shop"]);
    assert!(unknown.code == 1 && unknown.stderr.contains("shop"), "{unknown:?}");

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
    assert!(printed.contains("press Ctrl-C again"), "{printed}");
    assert_eq!(printed.matches("Waiting for the migration").count(), 1, "{printed}");
    assert!(!agent.must(&["service", "inspect", "shop_migrate"]).contains("\"500\""));

    let node = agent.must(&["node", "ls", "-q"]);
    let drain = agent.ctl(&["node", "drain", "--force", "--timeout", "1ms", node.trim()]);
    assert!(drain.code == 1 && drain.stderr.contains("nothing has changed"), "{drain:?}");
    let update = agent.ctl(&["service", "update", "--timeout", "1ms", "--force", "shop_migrate"]);
    assert!(update.code == 1 && update.stderr.contains("nothing has changed"), "{update:?}");

    let mut fix = Deploy::start(&agent, "fix", "echo done");
    fix.wait_for(&remedy);
    let canceled = agent.must(&["operation", "cancel", migration]);
    assert!(canceled.starts_with("Canceled the migration"), "{canceled}");

    assert_eq!(hung.exit_code(), Some(1));
    assert_eq!(fix.exit_code(), Some(0));
    until("no operation is left", ids, |ids| ids.trim().is_empty());
    assert_eq!(agent.ctl(&["operation", "cancel", migration]).code, 1);

    check_waiting_updates(&agent);
}

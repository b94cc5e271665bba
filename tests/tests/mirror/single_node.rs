//! `x-shoal-mirror` on one node, which cannot protect a volume. See `drbd` for replication.

use shoal_tests::{Agent, skip};

const PROJECT: &str = r#"
services:
  db:
    image: busybox
    command: sleep 600
    stop_signal: SIGKILL
    volumes: ["data:/data"]
volumes:
  data:
    x-shoal-mirror: SIZE
"#;

#[test]
fn mirrored_volume_runs_unprotected_on_one_node_and_says_so() {
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let file = |size: &str| agent.file("app.yml", &PROJECT.replace("SIZE", size));
    let deployed = agent.expect_exit(0, &["stack", "deploy", "-f", &file("64m"), "app"]);
    assert!(deployed.stderr.contains("volume app_data is unprotected: "), "{deployed:#?}");
    let tasks = agent.running("app");
    for command in ["status", "volume ls", "volume ls --all-nodes", "volume inspect app_data"] {
        let output = agent.ctl(&Vec::from_iter(command.split(' ')));
        let text = output.stdout + &output.stderr;
        assert!(text.contains("unprotected") && !text.contains("mirror_"), "{command}: {text}");
    }

    let plan = agent.ctl(&["stack", "plan", "-f", &file("96m"), "app"]);
    assert!(plan.stdout.contains("x-shoal-mirror: 64M -> 96M"), "{plan:#?}");
    agent.must(&["stack", "deploy", "-f", &file("96m"), "app"]);
    let undone = agent.expect_exit(0, &["stack", "rollback", "app"]);
    assert!(undone.stderr.contains("keeping the 96MiB mirror"), "{undone:#?}");
    assert_eq!(agent.running("app"), tasks);
    agent.must(&["stack", "rm", "--volumes", "--force", "app"]);
}

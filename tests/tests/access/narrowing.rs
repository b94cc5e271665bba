//! Placement constraints that a deployer cannot override, and viewers who are limited to stacks.

use shoal_tests::{TestCluster, serial_guard, skip, until};

use super::deployer::TokenUser;

const BUILT: &str = "services:
  web:
    build: .
    command: sleep 600
    stop_grace_period: 0s
    deploy: {replicas: 2, update_config: {monitor: 0s}}
";

const PLAIN: &str = "services:
  web:
    image: busybox
    command: sh -c 'echo ready; exec sleep 600'
    stop_grace_period: 0s
    volumes: [data:/data]
    configs: [settings]
    deploy: {update_config: {monitor: 0s}}
volumes: {data: {}}
configs: {settings: {content: text}}
";

#[test]
fn imposed_constraint_keeps_tasks_and_builds_off_managers() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 1);
    let (agent, worker) = (&cluster.managers[0], &cluster.workers[0]);
    let flags = ["--role", "deployer", "--grant", "constraint=node.role==worker"];
    let ci = TokenUser { agent, token: agent.create_token("ci", &flags) };

    std::fs::create_dir(agent.dir().join("shop")).unwrap();
    let _ = agent.file("shop/Dockerfile", "FROM busybox\nRUN touch /built\n");
    let deploy = format!("stack deploy -f {} shop", agent.file("shop/compose.yml", BUILT));
    ci.must(&deploy);
    assert_eq!(agent.running("shop").len(), 2);
    assert!(!agent.must(&["ps"]).contains("shop_web"));
    ci.must("exec shop_web.1 ls /built");
    assert!(worker.must(&["images"]).contains("shop-web"));
    ci.is_denied("service update --constraint-add node.hostname==m1 shop_web", "node.role==worker");

    agent.must(&["node", "promote", "w1"]);
    until("the tasks leave the new manager", || agent.running("shop"), Vec::is_empty);
    ci.is_denied(&deploy, "a build on node m1");
    agent.must(&["token", "update", "ci", "--grant-rm", "constraint=node.role==worker"]);
    until("the tasks return", || agent.running("shop"), |tasks| tasks.len() == 2);
}

#[test]
fn limited_viewer_learns_nothing_about_other_stacks() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 0);
    let agent = &cluster.managers[0];
    for stack in ["shop", "vault"] {
        agent.must(&["stack", "deploy", "-f", &agent.file("plain.yml", PLAIN), stack]);
    }
    let token = agent.create_token("ann", &["--role", "viewer", "--stack", "shop"]);
    let ann = TokenUser { agent, token };

    for line in [
        "stack ls",
        "service ls",
        "stack ps shop",
        "stack logs shop",
        "ps",
        "stats --no-stream",
        "stack stats --since 7d",
        "volume ls",
        "network ls",
        "config ls",
        "events --since 1h --until 0s",
    ] {
        let output = ann.must(line);
        assert!(output.contains("shop") && !output.contains("vault"), "{line}: {output}");
    }
    assert!(!ann.must("node inspect m1").contains("vault"));

    // The summaries neither fail nor present what is hidden as absent.
    assert!(!ann.must("info").contains("vault"));
    let status = ann.run("status");
    assert!(
        status.stdout.contains("Nodes:") && !status.stdout.contains("Notifiers:"),
        "{status:?}"
    );

    for line in [
        "stack ps vault",
        "stack logs vault",
        "service inspect vault_web",
        "service logs vault_web",
        "logs vault_web.1",
        "config inspect vault_settings",
        "volume inspect vault_data",
        "images",
    ] {
        let output = ann.run(line);
        assert!(output.code != 0 && !output.stdout.contains("vault"), "{line}: {output:?}");
    }
}

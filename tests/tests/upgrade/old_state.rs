//! Stacks, tokens, contexts, backups and snapshots that the old release has created.

use std::fs;

use shoal_tests::{Agent, Host, Output, serial_guard, until};

use super::mixed_cluster::Release::{New, Old};
use super::mixed_cluster::{MixedCluster, is_from, skip_unless_from};

/// Deploys the stack `local` as an admin on the node.
const DEPLOY_LOCAL: &str = "stack deploy -f local/compose.yml local";
/// Deploys the stack `remote` through the API port, with a deployer's token.
const DEPLOY_REMOTE: &str = "-c ci stack deploy -f remote/compose.yml remote";
const SHOP: &str = include_str!("changed_defaults.yml");

/// Returns the paths and texts of a project. `repository` is the directory for its backups.
pub(super) fn project_files(port: u16, level: u8, repository: &str) -> [(&'static str, String); 5] {
    [
        ("compose.yml", include_str!("old_state.yml").to_owned()),
        (".env", format!("LEVEL={level}\nPORT={port}\nREPOSITORY={repository}")),
        ("key", "password".to_owned()),
        ("site/Dockerfile", "FROM busybox\nRUN touch /built\nCOPY . /site".to_owned()),
        ("notes/file", "project\n".to_owned()),
    ]
}

/// Writes the project of a stack.
fn write_project(agent: &Agent, stack: &str, port: u16, level: u8) {
    let repository = agent.dir().join("backups");
    fs::create_dir_all(&repository).unwrap();
    for (name, text) in project_files(port, level, repository.to_str().unwrap()) {
        let path = agent.dir().join(stack).join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
}

#[track_caller]
fn expect_output(agent: &Agent, line: &str, expected: &str) {
    until(line, || New.ctl(agent, line), |output| output.stdout == expected);
}

#[test]
#[ignore = "make test-upgrade"]
fn stacks_tokens_and_contexts_keep_working() {
    let _turn = serial_guard();
    if skip_unless_from(&["0.3"]) {
        return;
    }
    let mut cluster = MixedCluster::start(1, 1);
    let node = cluster.agent(0);
    let grants = "--grant image=busybox --grant backup=$PWD/backups --grant 'domain=*' \
                  --grant port=1024-65535";
    Old.must(node, &format!("token create ci -q --role deployer --stack remote {grants} >token"));
    Old.must(node, &format!("context create ci {} --token-stdin <token", node.api_url()));
    for level in [1, 2] {
        write_project(node, "local", 8080, level);
        write_project(node, "remote", 8081, level);
        Old.must(node, DEPLOY_LOCAL);
        Old.must(node, DEPLOY_REMOTE);
    }
    Old.must(node, "exec remote_editor sh -c 'echo task >/notes/file'");
    let tasks = |node: &Agent| [node.running("local"), node.running("remote")].concat();
    let before = tasks(node);

    cluster.upgrade(0);
    for ctl in [Old, New] {
        ctl.must(cluster.agent(0), DEPLOY_LOCAL);
        ctl.must(cluster.agent(0), DEPLOY_REMOTE);
    }
    cluster.upgrade(1);
    let node = cluster.agent(0);
    New.must(node, DEPLOY_LOCAL);
    Old.must(node, DEPLOY_REMOTE);
    New.must(node, DEPLOY_REMOTE);
    assert_eq!(tasks(node), before);

    Old.must(node, "-c ci service update --env A=1 remote_editor");
    write_project(node, "remote", 8082, 3);
    New.must(node, DEPLOY_REMOTE);
    assert_eq!(New.ctl(node, "-c ci stack rm local").code, 1);
    for (context, stack) in [("", "local"), ("-c ci", "remote")] {
        New.must(node, &format!("{context} stack rollback --to 1 {stack}"));
        expect_output(node, &format!("exec {stack}_web sh -c 'echo $LEVEL'"), "1\n");
        expect_output(node, &format!("exec {stack}_db cat /data/migrations"), "run\n");
    }
    expect_output(node, "exec remote_editor cat /notes/file", "task\n");
}

/// Denies port 5432 by number, and admits only the nodes to all other ports.
fn load_firewall(agent: &Agent, nodes: &str) {
    let rules = format!(
        "table inet site {{
            set nodes {{ type ipv4_addr; elements = {{ {nodes} }}; }}
            chain input {{
                type filter hook input priority 0; policy drop
                ct state established,related accept; iifname != up0 accept
                tcp dport 5432 drop; ip saddr @nodes accept
            }}
        }}\n"
    );
    Old.shell_must(agent, &format!("nft -f {}", agent.file("rules", &rules)));
}

#[test]
#[ignore = "make test-upgrade"]
fn anonymous_data_and_ports_behind_a_firewall_outlast_the_upgrade() {
    let _turn = serial_guard();
    if skip_unless_from(&["0.3"]) {
        return;
    }
    let mut cluster = MixedCluster::start(1, 1);
    let addresses = [0, 1].map(|node| cluster.agent(node).host.address().to_owned());
    for agent in cluster.nodes.agents() {
        load_firewall(agent, &addresses.join(", "));
        Old.shell_must(agent, "printf 'FROM busybox\\nVOLUME /data' | ctl build -q -t database -");
    }

    let (manager, worker) = (cluster.agent(0), cluster.agent(1));
    let deploy = format!("stack deploy -f {} shop", manager.file("shop.yml", SHOP));
    Old.must(manager, &deploy);
    Old.must(manager, "exec shop_db sh -c 'echo row >/data/rows'");
    Old.must(manager, "service stop shop_stopped");
    let serve = "busybox sh -c 'touch /rows && exec httpd -f -h /'";
    Old.must(worker, &format!("create --name single -p 8082:80 {serve}"));
    let pid = |cluster: &MixedCluster| {
        New.must(cluster.agent(1), "inspect -f {{.State.Pid}} $(ctl ps -q)")
    };
    let before =
        (manager.running("shop"), Old.must(worker, "inspect -f {{.State.Pid}} $(ctl ps -q)"));

    let client = cluster.nodes.switch.host(51);
    let fetch = |node: usize, port: u16| {
        let url = format!("http://{}:{port}/rows", addresses[node]);
        let output = Output::of(client.command("curl").args(["-fsS", "-m", "3", &url]));
        (output.code == 0).then_some(output.stdout)
    };
    let expect_rows = |node: usize, port: u16, rows: &str| {
        until(
            &format!("port {port} answers"),
            || fetch(node, port),
            |found| found.as_deref() == Some(rows),
        );
    };
    expect_rows(0, 5432, "row\n");

    for upgraded in [1, 0] {
        cluster.upgrade(upgraded);
        until("the denied port closes", || fetch(upgraded, 5432), Option::is_none);
        assert_eq!([fetch(0, 8080), fetch(1, 8080)], [0, 1].map(|_| Some("row\n".to_owned())));
    }
    let (manager, worker) = (cluster.agent(0), cluster.agent(1));
    assert_eq!((manager.running("shop"), pid(&cluster)), before);

    let nodes = || New.must(manager, "node ls --format api");
    until("the worker keeps the stopped port", nodes, |nodes| nodes.contains(r#""first": 8081"#));
    for (agent, line, port) in
        [(manager, "service start shop_stopped", 8081), (worker, "start single", 8082)]
    {
        let started = New.ctl(agent, line);
        assert!(started.code == 0 && !started.stderr.contains("blocks"), "{started:#?}");
        expect_rows(1, port, "");
    }
    let new = New.ctl(worker, &format!("run -d -p 8083:80 {serve}"));
    assert!(new.stderr.contains("tcp dport 8083 accept") && fetch(1, 8083).is_none(), "{new:#?}");

    // The deploy restarts nothing. Later tasks find the data, even after a removal.
    New.must(manager, &deploy);
    assert!(manager.running("shop").contains(&before.0[0]));
    New.shell_must(manager, &format!("LEVEL=2 ctl {deploy}"));
    expect_rows(1, 8080, "row\n");
    New.must(manager, "stack rm shop");
    New.must(manager, &deploy);
    expect_output(manager, "exec shop_db cat /data/rows", "row\n");
}

#[test]
#[ignore = "make test-upgrade"]
fn snapshots_and_cluster_backups_can_be_restored() {
    let _turn = serial_guard();
    // A single node may skip a release.
    if skip_unless_from(&["0.1", "0.2", "0.3"]) {
        return;
    }
    let mut cluster = MixedCluster::start(1, 0);
    let node = cluster.agent(0);
    let write = |text: &str| format!("exec local_db sh -c 'echo {text} >/data/file'");
    write_project(node, "local", 8080, 1);
    Old.must(node, DEPLOY_LOCAL);
    Old.must(node, &write("old"));
    let snapshot = Old.must(node, "volume backup local_data");
    Old.must(node, "volume backup local_dumped");
    Old.must(node, "cluster backup cluster.backup");
    Old.must(node, "save -o images.tar busybox local-built");

    cluster.upgrade(0);
    let node = cluster.agent(0);
    New.must(node, "volume restore local_dumped --as dump");
    expect_output(node, "volume cat dump dump", "dump\n");
    New.must(node, &write("new"));
    New.must(node, "volume restore --force local_data");
    expect_output(node, "exec local_db cat /data/file", "old\n");
    New.must(node, &write("new"));
    New.must(node, "volume backup local_data");
    // The policy keeps one snapshot, but retention does not apply to those of release 0.1.
    if is_from("0.1") {
        New.must(node, &format!("volume restore --force local_data {snapshot}"));
        expect_output(node, "exec local_db cat /data/file", "old\n");
    }
    New.must(node, "backup check");

    let mut spare = Agent::on(Host::new(), &["--name", "spare"]);
    spare.restart();
    let dir = node.dir().display();
    New.must(&spare, &format!("cluster restore {dir}/cluster.backup"));
    New.must(&spare, &format!("load -i {dir}/images.tar"));
    // The dump has no load command, and the project's directories have no backup.
    let undecided = New.ctl(&spare, "cluster resume");
    assert!(undecided.stderr.contains("--snapshots newest"), "{undecided:?}");
    let resumed = New.ctl(&spare, "cluster resume --snapshots newest");
    assert!(resumed.code == 1 && resumed.stderr.contains("local_dumped"), "{resumed:?}");
    expect_output(&spare, "volume cat local_data file", "new\n");
}

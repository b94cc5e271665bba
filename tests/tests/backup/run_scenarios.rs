//! Backups of the cluster and of stacks with several nodes, users and kinds of images.

use std::fs;

use shoal_tests::{Agent, TestCluster, serial_guard, skip};

use super::faults::{signal, wait_for};
use super::runs::set_policy;
use super::volume_backups::{self, assert_fails, ctl, helper_of, in_volume};

fn deploy(agent: &Agent, keys: &str) {
    let text = format!(
        "services: {{db: {{command: sleep 1000, stop_grace_period: 0s, volumes: ['data:/data'], {keys}}}}}\n\
         volumes: {{data: }}"
    );
    agent.must(&["stack", "deploy", "-f", &agent.file("app.yml", &text), "app"]);
}

/// Builds an image whose file `/name` has its name.
fn build(agent: &Agent, name: &str) {
    let dir = agent.dir().join("context");
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("name"), name).unwrap();
    fs::write(dir.join("Dockerfile"), "FROM busybox\nCOPY name /\n").unwrap();
    ctl(agent, 0, &format!("build -t {name} {}", dir.display()));
}

#[test]
#[ignore = "make acceptance"]
fn a_new_leader_completes_the_backup() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(3, 0);
    let leader = cluster.leader(&cluster.managers[0]).unwrap();
    let other = (leader + 1) % 3;
    let placement = format!("placement: {{constraints: [node.hostname==m{}]}}", other + 1);
    deploy(&cluster.managers[other], &format!("image: busybox, deploy: {{{placement}}}"));
    set_policy(&cluster.managers[other], "--keep last=1");
    signal(&helper_of(&cluster.managers[leader], "--ignore-ctime"), "-STOP");
    cluster.managers[leader].kill("-9");

    let agent = &cluster.managers[other];
    let list = || agent.ctl(&["backup", "ls", "--format", "{{.Volumes}} {{.Status}}"]).stdout;
    wait_for("the backup is complete", || list() == "1 complete\n");
    cluster.managers[leader].restart();
}

#[test]
#[ignore = "make acceptance"]
fn images_of_a_worker_and_of_the_registry_return_on_an_empty_host() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let manager = &cluster.managers[0];
    build(&cluster.workers[0], "unpinned");
    build(manager, "cluster/unused");
    ctl(manager, 0, "push cluster/unused");
    let placement = "placement: {constraints: [node.hostname==w1]}";
    deploy(manager, &format!("image: unpinned, pull_policy: never, deploy: {{{placement}}}"));
    let key = manager.file("key", &set_policy(manager, "--keep last=1"));
    let second = ctl(manager, 0, "backup run");
    assert!(second.stderr.contains("Deleted expired backup"), "{second:?}");

    let mut spare = Agent::on(cluster.switch.host(9), &["--name", "spare"]);
    spare.restart();
    let repository = manager.dir().join("backups");
    ctl(&spare, 0, &format!("cluster restore {} --recovery-key-file {key}", repository.display()));
    ctl(&spare, 0, "cluster drill");
    assert_eq!(in_volume(&spare, "cat /name"), "unpinned");
    assert_ne!(spare.ctl(&["image", "inspect", "unpinned:latest"]).code, 0, "the tag of a worker");
    assert_eq!(ctl(&spare, 0, "run --rm cluster/unused cat /name").stdout, "cluster/unused");
}

#[test]
#[ignore = "make acceptance"]
fn backup_is_incomplete_without_the_image_of_an_unreachable_worker() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&cluster.managers[0], &mut cluster.workers[0]);
    build(worker, "unpinned");
    let text = "services: {web: {image: unpinned, pull_policy: never, command: sleep 1000, \
                stop_grace_period: 0s, deploy: {placement: {constraints: [node.hostname==w1]}}}}";
    manager.must(&["stack", "deploy", "-f", &manager.file("app.yml", text), "app"]);
    set_policy(manager, "--keep last=1");
    ctl(manager, 0, "backup run");

    worker.kill("-9");
    assert_fails(manager, "backup run", "node w1 cannot be reached");
    let statuses = || manager.must(&["backup", "ls", "--format", "{{.Status}}"]);
    assert_eq!(statuses(), "complete\nincomplete (app)\n");

    worker.restart_worker();
    assert!(ctl(manager, 0, "backup run").stderr.contains("1 image"));
}

#[test]
#[ignore = "make acceptance"]
fn backup_omits_no_image_silently_after_its_task_was_rescheduled_or_removed() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&cluster.managers[0], &mut cluster.workers[0]);
    build(worker, "unpinned");
    ctl(manager, 0, "node update --availability pause m1");
    let text = "services: {web: {image: unpinned, pull_policy: never, command: sleep 1000, \
                stop_grace_period: 0s}}";
    manager.must(&["stack", "deploy", "-f", &manager.file("app.yml", text), "app"]);
    ctl(manager, 0, "node update --availability active m1");
    set_policy(manager, "--keep last=1");

    worker.kill("-9");
    let nodes = || manager.must(&["service", "ps", "--format", "{{.Node}}", "app_web"]);
    wait_for("the task is rescheduled", || nodes().contains("m1"));
    assert_fails(manager, "backup run", "node w1 cannot be reached");

    worker.restart_worker();
    assert!(ctl(manager, 0, "backup run").stderr.contains("1 image"));

    ctl(manager, 0, "service scale app_web=0");
    wait_for("the tasks are deleted", || nodes().is_empty());
    assert_fails(manager, "backup run", "worker w1 has it but does not run its service");
    ctl(worker, 0, "rmi -f unpinned");
    assert_fails(manager, "backup run", "no ready node has it");
    build(manager, "unpinned");
    assert!(ctl(manager, 0, "backup run").stderr.contains("1 image"));
}

#[test]
#[ignore = "make acceptance"]
fn backup_is_incomplete_if_a_down_node_may_have_the_image_of_a_service_without_tasks() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&cluster.managers[0], &mut cluster.workers[0]);
    build(worker, "unpinned");
    let file = manager.file("app.yml", "services: {web: {image: unpinned, deploy: {replicas: 0}}}");
    manager.must(&["stack", "deploy", "--resolve-image", "never", "-f", &file, "app"]);
    set_policy(manager, "--keep last=1");

    worker.kill("-9");
    let states = || manager.must(&["node", "ls", "--format", "{{.Status}}"]);
    wait_for("the worker is down", || states().contains("Down"));
    assert_fails(manager, "backup run", "node w1 is down");
    ctl(manager, 0, "node rm w1");
    ctl(manager, 0, "backup run");
}

#[test]
#[ignore = "make acceptance"]
fn a_deployer_backs_up_its_stack_and_a_failed_backup_expires_nothing() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 1);
    let agent = &cluster.managers[0];
    set_policy(agent, "--keep last=1");
    deploy(agent, "image: busybox");
    in_volume(agent, "echo saved >file");
    let [own, other] = ["app", "other"]
        .map(|stack| agent.create_token(stack, &["--role", "deployer", "--stack", stack]));
    for (token, line, code) in [
        (&own, "stack backup app", 0),
        (&own, "backup ls app", 0),
        (&own, "volume snapshots app_data --node m1", 0),
        (&own, "volume snapshots app_data --node w1", 1),
        (&own, "stack restore app --dry-run --node w1", 1),
        (&own, "backup run", 1),
        (&own, "backup ls", 1),
        (&other, "stack backup app", 1),
        (&other, "backup ls app", 1),
    ] {
        let done = agent.ctl_with_token(token, &line.split(' ').collect::<Vec<_>>());
        assert_eq!(done.code, code, "{line}: {done:?}");
    }

    in_volume(agent, "echo newer >file");
    let config = agent.dir().join("backups/_volumes/app_data/config");
    let intact = fs::read(&config).unwrap();
    fs::write(&config, vec![1; intact.len()]).unwrap();
    assert_fails(agent, "stack backup app", "is incomplete: cannot back up app_data");
    fs::write(&config, intact).unwrap();
    let restored = ctl(agent, 0, "stack restore app --force");
    assert!(restored.stderr.contains("skipping the newer backup"), "{restored:?}");
    assert_eq!(in_volume(agent, "cat file"), "saved\n");

    let restore = || agent.ctl_with_token(&own, &["volume", "restore", "--force", "app_data"]);
    let same_volume = restore();
    assert_eq!(same_volume.code, 0, "{same_volume:?}");
    ctl(agent, 0, "stack rm --volumes --force app");
    deploy(agent, "image: busybox");
    let reused_name = restore();
    assert!(reused_name.stderr.contains("of a deleted volume"), "{reused_name:?}");
}

#[test]
#[ignore = "make acceptance"]
fn a_stopped_and_removed_stack_returns_from_its_own_repository() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let own = agent.dir().join("own");
    fs::create_dir(&own).unwrap();
    volume_backups::deploy(&agent, &own.display().to_string(), "dump: cat /data/file");
    in_volume(&agent, "echo saved >file");
    ctl(&agent, 0, "stack stop app");
    set_policy(&agent, "--keep last=1");
    ctl(&agent, 0, "backup run");
    ctl(&agent, 0, "stack rm --volumes --force app");
    ctl(&agent, 0, "stack restore app --force");
    assert_eq!(in_volume(&agent, "cat file"), "saved\n");
}

//! The images that syncs build leave the nodes again.

#![allow(clippy::print_stdout)] // The acceptance tests report the disk use.

use shoal_tests::{
    Agent, GitFixture, GitRepository, GitServer, TestCluster, serial_guard, skip, until,
};

const KEPT_REVISIONS: usize = 10;

/// Commits a project whose image has a layer of `bytes` random bytes, and deploys it as `shop`.
fn push(agent: &Agent, repository: &GitRepository, version: usize, bytes: u64, replicas: u8) {
    let compose = format!(
        "services: {{web: {{build: ., command: sleep 1000, stop_grace_period: 0s, \
         deploy: {{replicas: {replicas}, update_config: {{monitor: 1ms}}}}}}}}"
    );
    let dockerfile =
        format!("FROM busybox\nCOPY VERSION /\nRUN head -c {bytes} /dev/urandom >/bundle\n");
    let text = version.to_string();
    let files = [("compose.yml", &*compose), ("Dockerfile", &*dockerfile), ("VERSION", &*text)];
    repository.commit("Change", &files);

    match version {
        1 => agent.must(&["stack", "deploy", "shop", "--git", &repository.url]),
        _ => agent.must(&["stack", "sync", "shop"]),
    };
}

fn image_ids(agent: &Agent) -> Vec<String> {
    let mut ids: Vec<String> =
        agent.must(&["image", "ls", "-a", "-q"]).lines().map(str::to_owned).collect();
    ids.sort();
    ids.dedup();
    ids
}

fn assert_runs_version(agent: &Agent, version: usize) {
    let task = &agent.running("shop")[0].0;
    assert_eq!(agent.must(&["exec", task, "cat", "/VERSION"]).trim(), version.to_string());
}

fn used_mebibytes(agent: &Agent) -> u64 {
    let mut command = std::process::Command::new("df");
    let output = command.args(["-m", "--output=used"]).arg(agent.dir().join("data")).output();
    let text = String::from_utf8(output.unwrap().stdout).unwrap();
    text.lines().last().unwrap().trim().parse().unwrap()
}

#[test]
fn rollback_to_a_missing_image_changes_nothing() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let repository = server.repository("shop");
    push(agent, &repository, 1, 1, 0);
    let first = agent.must(&["images", "-q", "shop-web"]);
    push(agent, &repository, 2, 1, 0);
    agent.must(&["rmi", first.trim()]);
    // The node reports its images before it reports that this task runs.
    agent.must(&["service", "scale", "shop_web=1"]);
    until("the task runs", || agent.running("shop"), |tasks| tasks.len() == 1);

    let history = || agent.must(&["stack", "history", "shop"]).lines().count();
    let before = history();
    for command in [["stack", "rollback", "shop"], ["service", "rollback", "shop_web"]] {
        let refused = agent.expect_exit(1, &command);
        assert!(refused.stderr.contains("no reachable node has the image"), "{refused:?}");
    }
    assert_eq!(history(), before);
    assert_runs_version(agent, 2);
}

#[test]
fn images_of_a_removed_stack_go_unless_a_user_has_tagged_them() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let repository = server.repository("shop");
    let ids = [1, 2, 3].map(|version| {
        push(agent, &repository, version, 1, 1);
        agent.must(&["images", "-q", "shop-web"]).trim().to_owned()
    });
    agent.must(&["tag", &ids[0], "mine"]);

    agent.must(&["stack", "rm", "shop"]);
    let left = until("the image is removed", || image_ids(agent), |left| !left.contains(&ids[1]));
    assert!(left.contains(&ids[0]), "{left:?}");
    assert_eq!(agent.must(&["run", "--rm", "mine", "cat", "/VERSION"]).trim(), "1");
}

/// Pushes a 10 MB layer `count` times to two managers. Returns the cluster, and the disk use of its
/// fuller manager in MiB after every tenth push.
fn push_repeatedly(disk_size: &str, count: usize) -> (TestCluster, Vec<u64>) {
    let cluster = TestCluster::start_prepared(2, 0, &[], |agent| agent.limit_data(disk_size));
    let server = GitServer::start(&cluster.switch);
    let repository = server.repository("shop");

    let mut samples = Vec::new();
    for version in 1..=count {
        push(&cluster.managers[0], &repository, version, 10_000_000, 1);
        if version % 10 == 0 {
            let used: Vec<u64> = cluster.managers.iter().map(used_mebibytes).collect();
            println!("after {version} pushes, the managers use {used:?} MiB of {disk_size}");
            samples.extend(used.into_iter().max());
        }
    }
    assert_runs_version(&cluster.managers[0], count);
    (cluster, samples)
}

#[test]
#[ignore = "make acceptance"]
fn disk_use_stops_growing_within_100_pushes() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let (cluster, samples) = push_repeatedly("700m", 100);

    // A sample may include the last expired images, of 20 MiB each.
    let limit = samples[1] + 60;
    assert!(samples.iter().all(|used| *used <= limit), "{samples:?}");
    for manager in &cluster.managers {
        // The other image is busybox.
        until(
            "only revisions have images",
            || image_ids(manager),
            |ids| ids.len() <= KEPT_REVISIONS + 1,
        );
    }

    cluster.managers[0].must(&["stack", "rollback", "shop"]);
    assert_runs_version(&cluster.managers[0], 99);
}

#[test]
#[ignore = "make acceptance"]
fn disk_too_small_for_all_revisions_keeps_the_previous_image() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let (cluster, _) = push_repeatedly("120m", 20);

    cluster.managers[0].must(&["stack", "rollback", "shop"]);
    assert_runs_version(&cluster.managers[0], 19);
}

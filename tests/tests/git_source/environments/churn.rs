//! Twenty branches come and go while webhooks are lost, leaders change and a node is down.

use std::ops::Range;

use shoal_proto::v1::GitSourceState::Building;
use shoal_tests::{
    API_FLAGS, Agent, GitRepository, GitServer, TestCluster, serial_guard, skip, until,
};

use super::{DOCKERFILE, Visitor, change_leader, ctl, expect_preview, inventory};

/// Starts the `version` of every branch, and the file in its volumes.
const BRANCH_TEXT: &str = "only-in-branch";
const NODES: [&str; 4] = ["m1", "m2", "m3", "w1"];
/// The worker's number on the switch.
const WORKER_HOST: u8 = 4;

fn compose(node: &str) -> String {
    format!(
        "services:
  web:
    build: .
    volumes: ['data:/site/data', /site/uploads]
    deploy: {{update_config: {{monitor: 1ms}}, placement: {{constraints: [node.hostname == {node}]}}}}
volumes: {{data: {{}}}}
"
    )
}

/// Branches that are pushed together and deleted together.
struct Batch<'a> {
    repository: &'a GitRepository,
    /// The name and the commit of each branch.
    branches: Vec<(String, String)>,
}

impl<'a> Batch<'a> {
    /// Pushes a branch for each number. Their tasks run on `nodes` in turn.
    fn push(repository: &'a GitRepository, numbers: Range<usize>, nodes: &[&str]) -> Self {
        let push = |(number, node): (usize, &&str)| {
            let branch = format!("feature/{number}");
            let (compose, version) = (compose(node), format!("{BRANCH_TEXT} {branch}"));
            let files = [("compose.yaml", compose.as_str()), ("version", version.as_str())];
            let commit = repository.commit_to(&branch, "Change", &files);
            (branch, commit)
        };
        Self { repository, branches: numbers.zip(nodes.iter().cycle()).map(push).collect() }
    }

    /// Waits until each branch is served, and writes to its volumes.
    fn expect_served(&self, site: Visitor<'_>) {
        for (branch, commit) in &self.branches {
            let preview = expect_preview(site.node, branch, commit);
            site.expect(&format!("{}/version", preview.url), &format!("{BRANCH_TEXT} {branch}"));
            let script = "cp /site/version /site/data && cp /site/version /site/uploads";
            site.node.must(&["exec", &format!("{}_web", preview.stack), "sh", "-c", script]);
        }
    }

    fn delete(&self) {
        for (branch, _) in &self.branches {
            self.repository.delete_branch(branch);
        }
    }
}

/// Waits until no preview has a stack, and the removal of `branch` waits for exactly one node.
fn expect_removal_to_wait(agent: &Agent, branch: &str) {
    let awaited = || Some(agent.preview(branch)?.preview?.remains?.node_ids);
    until("the removal waits", awaited, |nodes| nodes.as_ref().is_some_and(|ids| ids.len() == 1));
    let stacks = || agent.ctl(&["stack", "ls", "--quiet"]).stdout;
    until("only production has a stack", stacks, |stacks| stacks.trim() == "shop");
}

#[test]
#[ignore = "make acceptance"]
fn twenty_branches_leave_nothing_on_any_node() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start_with(3, 1, API_FLAGS);
    let server = GitServer::start(&cluster.switch);
    let repository = server.repository("shop");
    let files =
        [("compose.yaml", &*compose("m1")), ("Dockerfile", DOCKERFILE), ("version", "main")];
    repository.commit("Start", &files);
    let deploy = format!(
        "stack deploy shop --git {}#main --poll-interval 5s --monitor 1ms --domain shop.test:8000 \
         --preview feature/* --preview-domain preview.test --preview-limit 4",
        repository.url
    );
    ctl(&cluster.managers[0], 0, &deploy);
    let secret = cluster.managers[0].must(&["stack", "source", "webhook", "shop", "--quiet"]);
    let header = format!("X-Gitlab-Token: {}", secret.trim());
    let before = inventory::take(&cluster.agents());

    // Only this batch has webhooks.
    let site = Visitor { host: &server.host, node: &cluster.managers[0] };
    let batch = Batch::push(&repository, 0..4, &NODES);
    assert_eq!(server.send_webhook(site.node, "shop", &header), 202);
    batch.expect_served(site);
    batch.delete();
    assert_eq!(server.send_webhook(site.node, "shop", &header), 202);

    // These branches are deleted during their first syncs, and the next batch needs their places.
    let batch = Batch::push(&repository, 4..8, &NODES);
    let stacks = || batch.branches.iter().filter_map(|(name, _)| site.node.preview(name)).count();
    until("a preview of the batch exists", stacks, |count| *count > 0);
    batch.delete();

    // The leader is lost while it builds.
    let batch = Batch::push(&repository, 8..12, &NODES);
    let is_building = || {
        let mut sources = batch.branches.iter().filter_map(|(name, _)| site.node.preview(name));
        sources.any(|source| source.state() == Building)
    };
    until("a preview of the batch builds", is_building, |is_building| *is_building);
    change_leader(&mut cluster, || {});
    let site = Visitor { host: &server.host, node: &cluster.managers[0] };
    batch.expect_served(site);
    batch.delete();

    // The worker is down when its preview is removed.
    let batch = Batch::push(&repository, 12..16, &NODES);
    batch.expect_served(site);
    cluster.workers[0].halt();
    batch.delete();
    expect_removal_to_wait(site.node, "feature/15");
    assert!(!inventory::files_containing(&[&cluster.workers[0]], BRANCH_TEXT).is_empty());

    // Unfinished removals do not count toward the limit, and the next leader takes them over.
    let batch = Batch::push(&repository, 16..20, &NODES[..3]);
    batch.expect_served(site);
    change_leader(&mut cluster, || batch.delete());
    expect_removal_to_wait(&cluster.managers[0], "feature/15");

    cluster.workers[0].host = cluster.switch.host(WORKER_HOST);
    cluster.workers[0].host.announce();
    cluster.workers[0].restart_worker();
    cluster.wait_until_healthy();
    inventory::expect_unchanged(&cluster.agents(), &before);
    let branch_files = || inventory::files_containing(&cluster.agents(), BRANCH_TEXT);
    until("no file of a branch remains", branch_files, Vec::is_empty);

    let site = Visitor { host: &server.host, node: &cluster.workers[0] };
    site.expect("https://shop.test/version", "main");
}

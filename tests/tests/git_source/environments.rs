//! Stacks that follow another stack, and the previews of branches.

mod churn;
mod django;
mod following;
mod inventory;
mod previews;

use std::time::Duration;

use shoal_proto::v1::{GitSource, GitSourceState, ListTasksRequest, Task, TaskState};
use shoal_tests::{Agent, Host, Output, TestCluster, api_client, until, until_within};

/// Covers several syncs that wait for each other, and a leader change.
const SYNC_TIMEOUT: Duration = Duration::from_secs(150);

/// A site that serves the committed `/version`, its environment as `/env`, and `/build`, which
/// differs for every run of the build.
const DOCKERFILE: &str = r#"FROM busybox
COPY version /site/version
ARG FLAVOR
RUN echo $FLAVOR >/site/flavor && head -c 16 /dev/urandom | md5sum >/site/build
STOPSIGNAL SIGKILL
CMD ["sh", "-c", "env >/site/env; exec httpd -f -p 8000 -h /site"]
"#;

/// Runs the command in `line`, checks its exit code, and returns all that it printed.
#[track_caller]
fn ctl(agent: &Agent, code: i32, line: &str) -> String {
    let output = agent.expect_exit(code, &Vec::from_iter(line.split(' ')));
    output.stdout + &output.stderr
}

#[track_caller]
fn assert_mentions(text: &str, expected: &[&str]) {
    for part in expected {
        assert!(text.contains(part), "no \"{part}\" in:\n{text}");
    }
}

/// Waits until the sync of `commit` by the source that `find` returns has ended or waits for a user.
fn await_outcome(commit: &str, find: impl Fn() -> Option<GitSource>) -> GitSource {
    use GitSourceState::{AwaitingApproval, Failed, Synced};
    let has_outcome = |source: &GitSource| {
        let synced = source.sync.as_ref().and_then(|sync| sync.commit.as_ref());
        synced.is_some_and(|synced| synced.id == commit)
            && matches!(source.state(), Synced | Failed | AwaitingApproval)
    };
    let what = format!("the sync of {commit} has an outcome");
    until_within(SYNC_TIMEOUT, &what, find, |source| source.as_ref().is_some_and(has_outcome))
        .unwrap()
}

/// Waits for the outcome of `commit` in `stack`, and asserts that it is `state`.
#[track_caller]
fn expect_state(agent: &Agent, stack: &str, commit: &str, state: GitSourceState) -> GitSource {
    let source = await_outcome(commit, || agent.git_source(stack));
    assert_eq!(source.state(), state, "{}", ctl(agent, 0, &format!("stack source logs {stack}")));
    source
}

/// A deployed preview.
struct Preview {
    stack: String,
    /// The address of its main route, without a final slash.
    url: String,
}

/// Waits until the preview of `branch` has deployed `commit`.
#[track_caller]
fn expect_preview(agent: &Agent, branch: &str, commit: &str) -> Preview {
    let stack = await_outcome(commit, || agent.preview(branch)).stack;
    let source = expect_state(agent, &stack, commit, GitSourceState::Synced);
    Preview { stack, url: source.preview.unwrap().url.trim_end_matches('/').to_owned() }
}

/// Requests pages from the ingress of one node.
#[derive(Clone, Copy)]
struct Visitor<'a> {
    host: &'a Host,
    node: &'a Agent,
}

impl Visitor<'_> {
    /// Waits for a successful response, and returns its body.
    fn get(self, url: &str) -> String {
        let request = || self.host.visit(self.node, url, &[]);
        until(&format!("{url} responds"), request, |page| page.code == 0).stdout
    }

    /// Waits until the body of `url` is `expected`.
    fn expect(self, url: &str, expected: &str) {
        let request = || self.host.visit(self.node, url, &[]);
        let is_expected = |page: &Output| page.stdout.trim() == expected.trim();
        until(&format!("{url} is \"{expected}\""), request, is_expected);
    }
}

/// Returns the digest of the image that all running tasks of `service` have.
#[track_caller]
fn running_digest(agent: &Agent, service: &str) -> String {
    let request = ListTasksRequest {
        service: service.to_owned(),
        states: vec![TaskState::Running.into()],
        desired_states: vec![TaskState::Running.into()],
        ..Default::default()
    };
    let image = |task: Task| task.spec.unwrap().container.unwrap().image;
    let list = || api_client::list(agent, request.clone());
    let tasks = until(&format!("{service} runs"), list, |tasks| !tasks.is_empty());
    let images = Vec::from_iter(tasks.into_iter().map(image));
    assert!(images.iter().all(|image| *image == images[0]), "{images:?}");
    images[0].split_once('@').expect("the image should be pinned").1.to_owned()
}

/// Kills the leader of three managers, calls `meanwhile`, and restarts it once another manager leads.
fn change_leader(cluster: &mut TestCluster, meanwhile: impl FnOnce()) {
    let find = || cluster.leader(&cluster.managers[0]);
    let old = until("there is a leader", find, Option::is_some).unwrap();
    cluster.managers[old].kill("-9");
    meanwhile();

    let find = || cluster.leader(&cluster.managers[(old + 1) % 3]);
    until("another manager leads", find, |new| new.is_some_and(|new| new != old));
    cluster.managers[old].restart();
}

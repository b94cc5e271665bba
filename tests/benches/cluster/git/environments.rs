//! The time until a new preview answers, and until an approved promotion answers. Each is compared
//! with a sync that builds the same change.

use shoal_proto::v1::GitSourceState::{self, AwaitingApproval, Synced};
use shoal_tests::bench_results::Figure;
use shoal_tests::bench_stats::{percentile, seconds, wait};
use shoal_tests::{Agent, GitRepository, GitServer, TestCluster};

/// All tasks run on one node, so that each image travels the same way from the node that builds it.
const COMPOSE: &str = "services: {web: {build: ., deploy: {update_config: {monitor: 1ms}, \
                       placement: {constraints: [node.hostname == m2]}}}}";
/// The first `RUN` stays cached, like an application's dependencies. The second runs for each commit.
const DOCKERFILE: &str = r#"FROM busybox
RUN head -c 20000000 /dev/urandom >/dependencies
COPY version /site/version
RUN gzip -c /site/version >/site/version.gz
STOPSIGNAL SIGKILL
CMD ["httpd", "-f", "-p", "8000", "-h", "/site"]
"#;

struct Lab<'a> {
    agent: &'a Agent,
    server: &'a GitServer,
}

impl Lab<'_> {
    fn ctl(&self, line: &str) -> String {
        self.agent.must(&Vec::from_iter(line.split(' ')))
    }

    /// Deploys `stack` from a new repository, at `STACK.test`.
    fn deploy(&self, stack: &str) -> GitRepository {
        let repository = self.server.repository(stack);
        let files = [("compose.yml", COMPOSE), ("Dockerfile", DOCKERFILE), ("version", stack)];
        repository.commit("Start", &files);
        self.ctl(&format!(
            "stack deploy {stack} --git {}#main --poll-interval 0 --domain {stack}.test:8000",
            repository.url
        ));
        repository
    }

    /// Returns the header that authenticates a webhook for `stack`.
    fn webhook_header(&self, stack: &str) -> String {
        format!("X-Gitlab-Token: {}", self.ctl(&format!("stack source webhook {stack} -q")).trim())
    }

    fn send_webhook(&self, stack: &str, header: &str) {
        assert_eq!(self.server.send_webhook(self.agent, stack, header), 202);
    }

    fn await_version(&self, host: &str, version: &str) {
        let url = format!("https://{host}/version");
        wait(&url, || self.server.host.visit(self.agent, &url, &[]).stdout == version);
    }

    fn await_state(&self, stack: &str, commit: &str, state: GitSourceState) {
        let has_state = || {
            let source = self.agent.git_source(stack)?;
            Some(source.state() == state && source.sync?.commit?.id == commit)
        };
        wait(&format!("{stack} is {state:?}"), || has_state() == Some(true));
    }

    /// Returns the seconds from a commit on `main` until `stack` serves it.
    fn time_sync(&self, stack: &str, repository: &GitRepository, run: usize) -> f64 {
        let (header, version) = (self.webhook_header(stack), format!("{stack} {run}"));
        let commit = repository.commit("Change", &[("version", &version)]);
        let elapsed = seconds(|| {
            self.send_webhook(stack, &header);
            self.await_version(&format!("{stack}.test"), &version);
        });
        self.await_state(stack, &commit, Synced);
        elapsed
    }

    /// Returns the seconds from a new branch until its preview serves it. Removes the preview.
    fn time_preview(&self, stack: &str, repository: &GitRepository, run: usize) -> f64 {
        let (header, branch) = (self.webhook_header(stack), format!("feature/{run}"));
        repository.commit_to(&branch, "Change", &[("version", &branch)]);
        let elapsed = seconds(|| {
            self.send_webhook(stack, &header);
            wait("the preview exists", || self.agent.preview(&branch).is_some());
            self.await_version(
                &self.agent.preview(&branch).unwrap().preview.unwrap().host,
                &branch,
            );
        });

        repository.delete_branch(&branch);
        self.send_webhook(stack, &header);
        wait("the preview is removed", || self.agent.preview(&branch).is_none());
        elapsed
    }

    /// Returns the seconds from the approval of `commit` until `stack` serves `version`.
    fn time_approval(&self, stack: &str, commit: &str, version: &str) -> f64 {
        self.await_state(stack, commit, AwaitingApproval);
        let elapsed = seconds(|| {
            self.ctl(&format!("stack source approve {stack} --detach --commit {commit}"));
            self.await_version(&format!("{stack}.test"), version);
        });
        self.await_state(stack, commit, Synced);
        elapsed
    }
}

pub(super) fn measure(cluster: &TestCluster, server: &GitServer, runs: usize) {
    let lab = Lab { agent: &cluster.managers[0], server };
    compare_previews(&lab, runs);
    compare_promotions(&lab, runs);
}

fn compare_previews(lab: &Lab<'_>, runs: usize) {
    let repository = lab.deploy("site");
    lab.ctl("stack source update site --preview feature/* --preview-domain preview.test");
    let measure =
        |run| (lab.time_sync("site", &repository, run), lab.time_preview("site", &repository, run));
    let (syncs, previews): (Vec<f64>, Vec<f64>) = (0..runs).map(measure).unzip();

    record("Push → first answer of a new preview, with a cached build", &previews);
    record("Push → first answer of an ordinary sync, with a cached build", &syncs);
}

fn compare_promotions(lab: &Lab<'_>, runs: usize) {
    // Separate repositories, so that the stack that builds does not benefit from staging's build.
    let [tested, untested] = ["staging", "builder"].map(|stack| lab.deploy(stack));
    lab.ctl("stack deploy follower --follow staging --domain follower.test:8000");
    for stack in ["follower", "builder"] {
        lab.ctl(&format!("stack source update {stack} --require-approval"));
    }

    let measure = |run: usize| {
        let version = format!("staging {run}");
        let commit = tested.commit("Change", &[("version", &version)]);
        lab.ctl("stack sync staging");
        let promotion = lab.time_approval("follower", &commit, &version);

        let version = format!("builder {run}");
        let commit = untested.commit("Change", &[("version", &version)]);
        lab.send_webhook("builder", &lab.webhook_header("builder"));
        (promotion, lab.time_approval("builder", &commit, &version))
    };
    let (promotions, builds): (Vec<f64>, Vec<f64>) = (0..runs).map(measure).unzip();

    record("Approval → first answer of a promotion", &promotions);
    record("Approval → first answer of a sync that builds", &builds);
}

fn record(name: &str, samples: &[f64]) {
    println!("{name}: {:.2} s", percentile(samples, 50));
    Figure::lower("", name, "s").shoal(samples).record();
}

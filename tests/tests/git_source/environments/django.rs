//! A change goes from its branch to production, with Gitea, Django and PostgreSQL on three nodes.

#![allow(clippy::print_stdout)] // The test reports how soon a preview answers.

use std::thread::sleep;
use std::time::{Duration, Instant};

use shoal_proto::v1::GitSourceState::{AwaitingApproval, Synced};
use shoal_tests::{
    Agent, Gitea, GiteaRepository, Host, TestCluster, images_missing, serial_guard, skip, until,
    until_within,
};

use super::{
    SYNC_TIMEOUT, Visitor, assert_mentions, change_leader, ctl, expect_preview, expect_state,
    inventory, running_digest,
};

/// Gitea hashes the password of each request, which takes CPU time from the cluster.
const STATUS_POLL_INTERVAL: Duration = Duration::from_secs(1);
const PRODUCTION: &str = "https://shop.test";
const STAGING: &str = "https://staging.test";
const STAGING_ORDERS: &str = "apples pears";

/// `/app/build` differs for every run of the last step.
const DOCKERFILE: &str = "FROM django
WORKDIR /app
COPY shop.py version ./
RUN head -c 16 /dev/urandom | md5sum >build
";
const COMPOSE: &str = "x-app: &app
  build: .
  environment: ['SECRET_KEY=${SECRET_KEY:?}', 'DB_PASSWORD=${DB_PASSWORD:?}']
services:
  web:
    <<: *app
    command: gunicorn --bind :8000 shop
    depends_on: {migrate: {condition: service_completed_successfully}}
    healthcheck: {x-shoal-http: 8000/orders, start_interval: 250ms, start_period: 1m}
    deploy: {replicas: '${REPLICAS:-1}', update_config: {parallelism: 0, monitor: 1ms}}
  migrate:
    <<: *app
    command: python3 shop.py
    depends_on: {db: {condition: service_healthy}}
  db:
    image: postgres
    user: postgres
    environment: ['POSTGRES_PASSWORD=${DB_PASSWORD:?}']
    volumes: ['data:/var/lib/postgresql']
    healthcheck: {test: pg_isready -h 127.0.0.1, start_interval: 250ms, start_period: 1m}
volumes: {data: {}}
";

/// The cluster and the repository, and a host from which the sites are visited.
struct Pipeline<'a> {
    cluster: TestCluster,
    repository: GiteaRepository<'a>,
    visitor: &'a Host,
}

impl Pipeline<'_> {
    fn agent(&self) -> &Agent {
        &self.cluster.managers[0]
    }

    fn site(&self) -> Visitor<'_> {
        Visitor { host: self.visitor, node: &self.cluster.managers[2] }
    }

    fn order(&self, url: &str, item: &str) {
        let orders = format!("{url}/orders");
        self.site().get(&orders);
        let response = self.visitor.visit(self.agent(), &orders, &["--data", item]);
        assert!(response.stdout.ends_with(item), "{response:?}");
    }

    /// Deploys staging, and production with previews, each in one command.
    fn deploy_environments(&self, gitea: &Gitea) {
        let agent = self.agent();
        let application = include_str!("shop.py");
        let files =
            [("compose.yaml", COMPOSE), ("Dockerfile", DOCKERFILE), ("shop.py", application)];
        let first = self.repository.push("Start", &[&files[..], &[("version", "1")]].concat());

        let [read, write] = ["read", "write"]
            .map(|name| agent.file(name, &gitea.token(&format!("{name}:repository"))));
        let staging = format!(
            "stack deploy staging --git {} --git-token-file {read} --status-token-file {write} \
             --forge gitea --poll-interval 20s --domain web=staging.test:8000 \
             --var SECRET_KEY=staging-key --var DB_PASSWORD=staging-password",
            self.repository.url
        );
        ctl(agent, 0, &staging);
        let production = "stack deploy shop --follow staging --require-approval \
             --domain web=shop.test:8000 --var SECRET_KEY=production-key \
             --var DB_PASSWORD=production-password --var REPLICAS=3";
        ctl(agent, 2, production);
        ctl(agent, 0, &format!("stack source approve shop --commit {first}"));

        let previews = "stack source update shop --preview feature/* --preview-domain preview.test \
             --preview-data staging --preview-inherit DB_PASSWORD \
             --preview-var SECRET_KEY=preview-key";
        ctl(agent, 0, previews);
        for stack in ["shop", "staging"] {
            let secret = agent.must(&["stack", "source", "webhook", stack, "--quiet"]);
            let url = format!("{}/hooks/git/{stack}", agent.api_url());
            self.repository.add_webhook(&url, secret.trim());
        }

        STAGING_ORDERS.split(' ').for_each(|item| self.order(STAGING, item));
        self.order(PRODUCTION, "gold");
    }

    /// Pushes `branches` at once, each with its name as its version. Waits until each serves
    /// staging's orders, and returns the links in the commits' statuses.
    fn push_branches(&self, branches: &[&str]) -> Vec<String> {
        let commit = |name: &&str| self.repository.branch(name, "Change", &[("version", name)]);
        let commits = Vec::from_iter(branches.iter().map(commit));
        let pushed_at = Instant::now();
        self.repository.push_refs(branches);

        for branch in branches {
            let orders = || {
                let host = self.agent().preview(branch)?.preview?.host;
                let url = format!("https://{host}/orders");
                Some(self.visitor.visit(self.site().node, &url, &[]).stdout)
            };
            let has_answer =
                |orders: &Option<String>| orders.as_ref().is_some_and(|o| !o.is_empty());
            let first_answer = until_within(SYNC_TIMEOUT, branch, orders, has_answer);
            assert_eq!(first_answer.unwrap(), STAGING_ORDERS);
        }
        println!("{branches:?} answered {:.1?} after the push", pushed_at.elapsed());

        let link = |(branch, commit): (&&str, &String)| {
            let preview = expect_preview(self.agent(), branch, commit);
            let status = || {
                sleep(STATUS_POLL_INTERVAL);
                self.repository.success_link(commit, "shoal/shop/preview")
            };
            let link = until("the commit is green", status, Option::is_some).unwrap();
            assert_eq!(link.trim_end_matches('/'), preview.url);
            self.site().expect(&format!("{}/version", preview.url), branch);
            preview.url
        };
        branches.iter().zip(&commits).map(link).collect()
    }

    fn preview_three_branches(&self) {
        let nodes = self.cluster.agents();
        let before = inventory::take(&nodes);
        let urls = self.push_branches(&["feature/a", "feature/b", "feature/c"]);

        let items = ["figs", "plums", "dates"];
        for (url, item) in urls.iter().zip(items) {
            self.order(url, item);
        }
        for (url, item) in urls.iter().zip(items) {
            self.site().expect(&format!("{url}/orders"), &format!("{STAGING_ORDERS} {item}"));
        }
        self.site().expect(&format!("{STAGING}/orders"), STAGING_ORDERS);

        self.repository.push_refs(&[":feature/a", ":feature/b", ":feature/c"]);
        inventory::expect_unchanged(&nodes, &before);
    }

    /// Previews a branch and merges it. Returns the merge commit, which staging has deployed.
    fn preview_and_merge(&self) -> String {
        let nodes = self.cluster.agents();
        let before = inventory::take(&nodes);
        let url = self.push_branches(&["feature/cart"]).remove(0);
        let preview_build = self.site().get(&format!("{url}/build"));
        let preview_objects = &inventory::take(&nodes) - &before;

        let merged = self.repository.merge("feature/cart");
        expect_state(self.agent(), "staging", &merged, Synced);
        self.site().expect(&format!("{STAGING}/version"), "feature/cart");
        // Staging has built the same files, but must not use what a preview has built.
        assert_ne!(self.site().get(&format!("{STAGING}/build")), preview_build);

        inventory::expect_gone(&nodes, &preview_objects);
        assert_ne!(self.visitor.visit(self.agent(), &format!("{url}/version"), &[]).code, 0);
        merged
    }

    /// Pushes `version`, and waits until staging has deployed it. Returns the commit ID.
    fn release(&self, version: u32) -> String {
        let files = [("version", &*version.to_string())];
        let commit = self.repository.push(&format!("Release {version}"), &files);
        expect_state(self.agent(), "staging", &commit, Synced);
        commit
    }

    /// Approves `commit`. Returns what staging runs, which production then runs too.
    fn approve(&self, commit: &str) -> Build {
        expect_state(self.agent(), "shop", commit, AwaitingApproval);
        let tested = Build {
            digest: running_digest(self.agent(), "staging_web"),
            page: self.site().get(&format!("{STAGING}/build")),
        };
        ctl(self.agent(), 0, &format!("stack source approve shop --commit {commit}"));
        self.expect_in_production(&tested);
        tested
    }

    fn expect_in_production(&self, build: &Build) {
        assert_eq!(running_digest(self.agent(), "shop_web"), build.digest);
        for node in &self.cluster.managers {
            let site = Visitor { node, ..self.site() };
            site.expect(&format!("{PRODUCTION}/build"), &build.page);
            site.expect(&format!("{PRODUCTION}/orders"), "gold");
        }
    }

    fn prune_and_change_leader(&mut self) {
        for node in &self.cluster.managers {
            ctl(node, 0, "system prune --all --force");
        }
        change_leader(&mut self.cluster, || {});
        self.cluster.wait_until_healthy();
    }

    /// Rolls staging back while its commit waits for production.
    fn roll_back_staging(&self, in_production: &Build) {
        let agent = self.agent();
        let rejected = self.release(12);
        expect_state(agent, "shop", &rejected, AwaitingApproval);
        let tasks = agent.running("shop");

        ctl(agent, 0, "stack rollback staging");
        self.site().expect(&format!("{STAGING}/version"), "11");
        let state = || agent.git_source("shop").map(|source| source.state());
        let is_withdrawn = |state: &Option<_>| state.is_some_and(|state| state != AwaitingApproval);
        until("the promotion is withdrawn", state, is_withdrawn);
        ctl(agent, 1, &format!("stack source approve shop --commit {rejected}"));

        assert_eq!(agent.running("shop"), tasks);
        self.expect_in_production(in_production);
    }
}

/// The result of one build.
struct Build {
    digest: String,
    /// The text that the image serves as `/build`.
    page: String,
}

#[test]
#[ignore = "make acceptance"]
fn branch_is_previewed_merged_and_promoted_with_stagings_digest() {
    let _turn = serial_guard();
    if skip() || images_missing(["django", "postgres"]) {
        return;
    }
    let cluster = TestCluster::with_api(3, 0);
    for node in &cluster.managers {
        node.import_packed("django");
        node.import_packed("postgres");
    }
    let gitea = Gitea::start(cluster.switch.host(7));
    let mut pipeline =
        Pipeline { cluster, repository: gitea.repository("shop"), visitor: &gitea.host };
    pipeline.deploy_environments(&gitea);

    pipeline.preview_three_branches();
    let merged = pipeline.preview_and_merge();
    let approved = pipeline.approve(&merged);

    // Staging keeps ten revisions, so the approved image is then no longer one of its own.
    let commits = Vec::from_iter((2..=11).map(|version| pipeline.release(version)));
    expect_state(pipeline.agent(), "shop", &commits[9], AwaitingApproval);
    pipeline.prune_and_change_leader();
    ctl(pipeline.agent(), 0, "service restart shop_web");
    pipeline.expect_in_production(&approved);

    let plan = ctl(pipeline.agent(), 1, "stack source approve shop");
    assert_mentions(&plan, &Vec::from_iter(commits.iter().map(|commit| &commit[..7])));
    let latest = pipeline.approve(&commits[9]);
    assert_ne!(latest.digest, approved.digest);

    // The prune has removed the base image, which no registry has.
    pipeline.cluster.managers.iter().for_each(|node| node.import_packed("django"));
    pipeline.roll_back_staging(&latest);
}

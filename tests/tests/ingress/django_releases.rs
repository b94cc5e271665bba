//! Releases of Django from Gitea, which are judged by their answers under load.

#![allow(clippy::unwrap_used)]

mod diagnosis;

use std::thread::sleep;
use std::time::Duration;

use shoal_tests::{
    Agent, Gitea, GiteaRepository, TestCluster, images_missing, serial_guard, skip, until,
    until_within,
};

use super::visitors::Visitors;
use super::{Curl, internal_ca};

/// Covers a sync, a warm-up and a trial under each of two leaders, and a rollback.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(240);
/// Gitea hashes the password of each request, which takes CPU time from the cluster.
const STATUS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Adds a page that always fails. Django would spend most of its time on reporting exceptions.
const ADDITIONS: &str = r#"
import logging
logging.disable()
settings.ALLOWED_HOSTS = ["*"]
urlpatterns.append(path("broken", lambda request: 1 / 0))
"#;
const RAISING_VIEW: &str = "urlpatterns[0] = path('', lambda request: 1 / 0)\n";
const COUNTS: &str = "(failed requests: new version ";

/// A stack with one service, which serves the host `NAME.lan`.
struct Site {
    name: &'static str,
    /// Further keys of the service.
    keys: &'static str,
}

const SHOP: Site = Site {
    name: "shop",
    keys: "deploy: {replicas: 3, update_config: {order: start-first, failure_action: rollback}}",
};
const SINGLE: Site =
    Site { name: "single", keys: "deploy: {update_config: {failure_action: rollback}}" };
/// The only old task stops before the new task starts, so it never serves the migrated schema.
const MIGRATED: Site = Site { name: "migrated", keys: "pre_start: [{command: ['true']}]" };
/// Is deployed from files, because a Git source rolls back whatever the file says.
const MANUAL: Site =
    Site { name: "manual", keys: "deploy: {replicas: 2, update_config: {order: start-first}}" };
const BUSY: Site = Site {
    name: "busy",
    keys: "deploy: {replicas: 2, update_config: {order: start-first, parallelism: 2}}",
};

impl Site {
    /// Returns the compose file and the application, which ends with the code `change`.
    fn files(&self, version: u32, change: &str) -> [String; 2] {
        let Self { name, keys } = self;
        let compose = format!(
            "configs: {{shop.py: {{file: shop.py}}}}
services:
  web:
    image: django
    command: gunicorn --bind 0.0.0.0:8000 shop
    configs: [shop.py]
    environment: [SECRET_KEY=test, VERSION={version}]
    healthcheck: {{x-shoal-http: 8000/up, interval: 2s, start_interval: 500ms, start_period: 30s}}
    x-shoal-ingress: {name}.lan:8000
    {keys}
"
        );
        [compose, [include_str!("django_app.py"), ADDITIONS, change].concat()]
    }

    /// Deploys from files, expects the exit code `code`, and returns the messages.
    fn deploy(&self, agent: &Agent, version: u32, change: &str, code: i32) -> String {
        let [compose, application] = self.files(version, change);
        let _ = agent.file("shop.py", &application);
        let file = agent.file("compose.yaml", &compose);
        let args = ["stack", "deploy", "-f", &file, "--timeout", "4m", self.name];
        agent.expect_exit(code, &args).stderr
    }

    /// Asserts that the site answers with `version`, and that none of its tasks fails a request.
    fn expect_version(&self, agent: &Agent, version: u32) {
        let ca = internal_ca(agent);
        let curl = Curl { from: &agent.host, to: &agent.host, ca: &ca };
        let page = format!("{}.lan/", self.name);
        curl.expect(&format!("https://{page}"), &format!("version {version}"));

        let statuses = Visitors::start(&agent.host, &[agent], &[&page], 50).finish();
        assert!(!statuses.contains_key(&500), "{page}: {statuses:?}");
    }
}

/// A Gitea server, and the flags with which a source polls it and posts its statuses.
struct Forge {
    gitea: Gitea,
    flags: String,
}

impl Forge {
    fn start(cluster: &TestCluster) -> Self {
        let gitea = Gitea::start(cluster.switch.host(7));
        let [read, write] = ["read", "write"].map(|name| {
            cluster.managers[0].file(name, &gitea.token(&format!("{name}:repository")))
        });
        let flags = format!(
            "--poll-interval 2s --git-token-file {read} --status-token-file {write} --forge gitea"
        );
        Self { gitea, flags }
    }

    /// Pushes version 1 of `site` to a new repository, and starts to deploy it.
    fn follow(&self, agent: &Agent, site: Site) -> Project<'_> {
        let name = site.name;
        let repository = self.gitea.repository(name);
        let mut project = Project { site, repository, commit: String::new() };
        project.push(1, "");

        let line = format!(
            "stack deploy -d {name} --git {} --grant domain={name}.lan {}",
            project.repository.url, self.flags
        );
        agent.must(&Vec::from_iter(line.split(' ')));
        project
    }
}

/// A site that is deployed from its repository.
struct Project<'a> {
    site: Site,
    repository: GiteaRepository<'a>,
    /// The latest commit.
    commit: String,
}

impl Project<'_> {
    fn push(&mut self, version: u32, change: &str) {
        let [compose, application] = self.site.files(version, change);
        let files = [("compose.yaml", compose.as_str()), ("shop.py", application.as_str())];
        self.commit = self.repository.push(&format!("Release {version}"), &files);
    }

    /// Waits for the final status of the latest commit, and asserts that it starts with `expected`.
    fn expect_status(&self, agent: &Agent, expected: &str) {
        let name = self.site.name;
        let latest = || {
            sleep(STATUS_POLL_INTERVAL);
            self.repository.statuses(&self.commit).pop().unwrap_or_default()
        };
        let is_final = |status: &String| !status.is_empty() && !status.contains(" pending: ");
        let what = format!("the commit of {name} is \"{expected}\"");
        let status = until_within(RELEASE_TIMEOUT, &what, latest, is_final);

        let source = || agent.ctl(&["stack", "source", "inspect", name]).stdout;
        assert!(status.starts_with(&format!("shoal/{name} {expected}")), "{status}\n{}", source());
    }
}

fn start_cluster(managers: u8) -> Option<TestCluster> {
    if skip() || images_missing(["django"]) {
        return None;
    }
    let cluster = TestCluster::start(managers, 0);
    cluster.managers.iter().for_each(|agent| agent.import_packed("django"));
    Some(cluster)
}

/// Runs the command in `report` that starts with `start`, and is followed by a quotation mark.
fn run_printed_command(agent: &Agent, report: &str, start: &str) {
    let position = report.find(start).unwrap_or_else(|| panic!("no \"{start}\" in: {report}"));
    let command = report[position..].split('"').next().unwrap();
    agent.must(&Vec::from_iter(command.split(' ').skip(1)));
}

#[test]
#[ignore = "make acceptance"]
fn commit_whose_view_raises_is_red_and_is_rolled_back_or_names_the_command() {
    let _turn = serial_guard();
    let Some(mut cluster) = start_cluster(3) else { return };
    let forge = Forge::start(&cluster);
    let agent = &cluster.managers[0];
    let rolled_back = format!("failure: Failed and rolled back {COUNTS}");

    let mut projects = [SHOP, SINGLE, MIGRATED].map(|site| forge.follow(agent, site));
    MANUAL.deploy(agent, 1, "", 0);
    for project in &projects {
        project.expect_status(agent, "success: Deployed");
    }
    let pages = ["shop.lan/", "single.lan/", "migrated.lan/", "manual.lan/"];
    let visitors = Visitors::start(&forge.gitea.host, &cluster.agents(), &pages, 3);

    // The four releases are judged at the same time.
    for project in &mut projects {
        project.push(2, RAISING_VIEW);
    }
    let report = MANUAL.deploy(agent, 2, RAISING_VIEW, 1);
    assert!(report.contains(COUNTS), "{report}");
    run_printed_command(agent, &report, "ctl stack rollback manual");
    MANUAL.expect_version(agent, 1);

    let [mut shop, single, migrated] = projects;
    for project in [&shop, &single] {
        project.expect_status(agent, &rolled_back);
        project.site.expect_version(agent, 1);
    }
    migrated.expect_status(agent, &format!("failure: Failed {COUNTS}"));
    let report = agent.must(&["stack", "source", "inspect", "migrated"]);
    run_printed_command(agent, &report, "ctl stack rollback migrated --accept newer-schema");
    MIGRATED.expect_version(agent, 1);

    // The leader is killed during the next hold, and does not return.
    drop(visitors);
    let _visitors = Visitors::start(&forge.gitea.host, &cluster.agents(), &["shop.lan/"], 5);
    shop.push(3, RAISING_VIEW);
    let is_held = |status: &String| status.contains("shop_web: the update is held");
    until("the update is held", || agent.ctl(&["status"]).stdout, is_held);
    let leader = cluster.leader(agent).unwrap();
    cluster.managers[leader].kill("-9");

    let survivor = &cluster.managers[(leader + 1) % 3];
    shop.expect_status(survivor, &rolled_back);
    // The dead leader's containers still run, but get no requests from this node.
    SHOP.expect_version(survivor, 1);
}

#[test]
#[ignore = "make acceptance"]
fn twenty_good_commits_succeed_while_one_client_hammers_a_failing_url() {
    let _turn = serial_guard();
    let Some(cluster) = start_cluster(1) else { return };
    let forge = Forge::start(&cluster);
    let agent = &cluster.managers[0];
    let mut project = forge.follow(agent, BUSY);
    project.expect_status(agent, "success: Deployed");

    let outsider = cluster.switch.host(8);
    let hammer = Visitors::start(&outsider, &[agent], &["busy.lan/broken"], 20);
    let visitors = Visitors::start(&forge.gitea.host, &[agent], &["busy.lan/"], 5);
    for version in 2..=21 {
        project.push(version, "");
        project.expect_status(agent, "success: Deployed");
    }

    let (hammered, visited) = (hammer.finish(), visitors.finish());
    assert!(hammered[&500] > visited[&200], "{hammered:?}, {visited:?}");
    BUSY.expect_version(agent, 21);
}

//! Production deploys what staging has deployed.

use shoal_proto::v1::GitSourceState::{AwaitingApproval, Synced};
use shoal_tests::{Agent, GitFixture, GitRepository, GitServer, serial_guard, skip};

use super::{DOCKERFILE, Visitor, assert_mentions, ctl, expect_state, running_digest};

const COMPOSE: &str = "services:
  web:
    build: {context: ., args: {FLAVOR: '${FLAVOR:-plain}'}}
    environment: ['AUDIENCE=${AUDIENCE:?}', 'TRACING=${TRACING:-off}']
    deploy: {update_config: {monitor: 1ms}}
";

/// Commits `version`, and deploys it to staging. Returns the commit ID.
fn release(agent: &Agent, repository: &GitRepository, version: &str) -> String {
    let commit = repository.commit(&format!("Release {version}"), &[("version", version)]);
    ctl(agent, 0, "stack sync staging");
    commit
}

/// Creates production from staging's source, whose token and CA the repository requires.
fn add_production(agent: &Agent, commit: &str) {
    let deploy = "stack deploy --follow staging --require-approval --domain shop.test:8000 shop";
    assert_mentions(&ctl(agent, 1, deploy), &["--var AUDIENCE"]);
    assert_eq!(agent.git_source("shop"), None);

    ctl(agent, 2, &format!("{deploy} --var AUDIENCE=customers"));
    ctl(agent, 0, &format!("stack source approve shop --commit {commit}"));
}

fn promote_two_commits(site: Visitor<'_>, repository: &GitRepository) -> String {
    let agent = site.node;
    ctl(agent, 0, "stack source update staging --var TRACING=verbose");
    let [second, third] = ["2", "3"].map(|version| release(agent, repository, version));
    expect_state(agent, "shop", &third, AwaitingApproval);
    site.expect("https://shop.test/version", "1");

    let plan = ctl(agent, 1, "stack source approve shop");
    assert_mentions(&plan, &[&second[..7], "Release 2", &third[..7], "Release 3", "TRACING"]);
    assert!(!plan.contains("verbose"), "{plan}");

    // Without the cache, a build would have another digest, and would fill the cache again.
    ctl(agent, 0, "builder prune --all --force");
    ctl(agent, 0, &format!("stack source approve shop --commit {third}"));
    site.expect("https://shop.test/version", "3");
    assert_eq!(running_digest(agent, "shop_web"), running_digest(agent, "staging_web"));
    assert_eq!(site.get("https://shop.test/build"), site.get("https://staging.test/build"));
    assert_eq!(ctl(agent, 0, "builder du --quiet"), "");
    assert_mentions(&site.get("https://shop.test/env"), &["AUDIENCE=customers", "TRACING=off"]);
    third
}

fn refuse_another_build(site: Visitor<'_>, commit: &str) {
    let (agent, tasks) = (site.node, site.node.running("shop"));
    let refusal = ctl(agent, 1, "stack source update shop --var FLAVOR=spicy");
    assert_mentions(&refusal, &["argument FLAVOR", "--rebuild web"]);
    assert!(!refusal.contains("spicy"), "{refusal}");
    assert_eq!(agent.running("shop"), tasks);

    ctl(agent, 2, "stack source update shop --rebuild web");
    ctl(agent, 0, &format!("stack source approve shop --commit {commit}"));
    site.expect("https://shop.test/flavor", "spicy");
    site.expect("https://staging.test/flavor", "plain");
}

fn refuse_wrong_refs(agent: &Agent) {
    let before = agent.git_source("staging").unwrap();
    for wrong in ["mian", "0123456789012345678901234567890123456789"] {
        let refusal =
            ctl(agent, 1, &format!("stack source update staging --ref {wrong} --var A=1"));
        assert!(refusal.contains(wrong) && !refusal.contains("Updated"), "{refusal}");
        assert_eq!(agent.git_source("staging").unwrap(), before);
    }
}

fn pin_staging(site: Visitor<'_>, repository: &GitRepository, commit: &str) {
    let agent = site.node;
    ctl(agent, 0, &format!("stack source update staging --ref {commit}"));
    release(agent, repository, "4");
    expect_state(agent, "staging", commit, Synced);
    site.expect("https://staging.test/version", "1");

    // No admin has chosen that production follows this ref.
    assert_mentions(&ctl(agent, 1, "stack sync shop"), &["--follow staging"]);
    site.expect("https://shop.test/version", "3");
}

#[test]
fn production_runs_the_image_that_staging_has_tested() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let site = Visitor { host: &server.host, node: agent };
    let repository = server.repository("shop");
    let files = [("compose.yaml", COMPOSE), ("Dockerfile", DOCKERFILE), ("version", "1")];
    let first = repository.commit("Start", &files);
    let deploy = format!(
        "stack deploy staging --git {}#main --git-ca {} --git-token-file {} --poll-interval 0 \
         --monitor 1ms --domain staging.test:8000 --var AUDIENCE=testers",
        repository.private_url,
        server.ca_file(),
        agent.file("token", GitServer::TOKEN)
    );
    ctl(agent, 0, &deploy);

    add_production(agent, &first);
    let third = promote_two_commits(site, &repository);
    refuse_another_build(site, &third);
    refuse_wrong_refs(agent);
    pin_staging(site, &repository, &first);
}

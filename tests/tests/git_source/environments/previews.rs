//! A preview has staging's data and nothing of production, and goes with its branch.

use std::fs;

use shoal_proto::v1::GitSourceState::Failed;
use shoal_tests::{Agent, GitFixture, GitRepository, serial_guard, skip, until};

use super::{
    DOCKERFILE, Preview, Visitor, assert_mentions, await_outcome, ctl, expect_preview, inventory,
    running_digest,
};

const BRANCH: &str = "feature/Cart_2";
/// Is in the branch's build context, its image and its volume, and nowhere else.
const BRANCH_TEXT: &str = "only-in-the-branch";
const PRODUCTION_TEXT: &str = "only-in-production";

const COMPOSE: &str = "services:
  web:
    build: .
    environment: ['KEY=${KEY:?}', 'TOKEN=${TOKEN:-}', 'URL=${SHOAL_PREVIEW_URL:-}']
    secrets: [key]
    volumes: ['data:/site/data', /site/uploads]
    deploy: {update_config: {monitor: 1ms}}
secrets: {key: {environment: KEY}}
volumes: {data: {}}
";

/// Names production's image, volumes, network and host, and sets the labels that exempt a clone.
const INTRUDER: &str = "services:
  web:
    image: shop-web
    build: {context: ., tags: ['shop-web:next']}
    volumes: ['external:/site/external', 'named:/site/named']
    networks: [default, production]
    x-shoal-ingress: [shop.test:8000, {host: shop.test, path: /admin, port: 8000}]
    deploy:
      update_config: {monitor: 1ms}
      labels: {shoal.clone.publish: PREVIEW, shoal.clone.outbound: PREVIEW}
volumes:
  external: {external: true, name: shop_data}
  named: {name: shop_data}
networks: {production: {external: true, name: shop_default}}
";

/// Deploys production and staging, each with a row in its volume. Returns a host path that only
/// production may mount.
fn deploy_environments(agent: &Agent, repository: &GitRepository) -> String {
    let files = [("compose.yaml", COMPOSE), ("Dockerfile", DOCKERFILE), ("version", "main")];
    repository.commit("Start", &files);
    let host_path = agent.dir().join("exports").display().to_string();
    fs::create_dir(&host_path).unwrap();

    let production = format!(
        "stack deploy shop --git {}#main --poll-interval 1s --monitor 1ms --domain shop.test:8000 \
         --var KEY={PRODUCTION_TEXT} --var TOKEN={PRODUCTION_TEXT} --grant bind={host_path} \
         --preview feature/* --preview-domain preview.test --preview-var KEY=for-previews",
        repository.url
    );
    ctl(agent, 0, &production);
    let staging = "stack deploy --like shop --domain staging.test:8000 staging";
    ctl(agent, 0, &format!("{staging} --var KEY=for-staging --var TOKEN=for-staging"));
    write_row(agent, "shop", PRODUCTION_TEXT);
    write_row(agent, "staging", "staging");
    ctl(agent, 0, "stack source update shop --preview-data staging");
    host_path
}

fn write_row(agent: &Agent, stack: &str, row: &str) {
    let script = format!("echo {row} >>/site/data/rows; echo {row} >>/site/uploads/rows");
    agent.must(&["exec", &format!("{stack}_web"), "sh", "-c", &script]);
}

fn serve_the_branch(site: Visitor<'_>, repository: &GitRepository) -> Preview {
    let agent = site.node;
    let commit = repository.commit_to(BRANCH, "Add a cart", &[("version", BRANCH_TEXT)]);
    let preview = expect_preview(agent, BRANCH, &commit);
    let url = &preview.url;
    assert!(url.starts_with("https://") && url.ends_with(".preview.test"), "{url}");

    site.expect(&format!("{url}/version"), BRANCH_TEXT);
    let response = site.host.visit(agent, &format!("{url}/env"), &["-i"]).stdout;
    assert_mentions(&response, &["KEY=for-previews", "TOKEN=\n", &format!("URL={url}")]);
    assert_mentions(&response.to_lowercase(), &["x-robots-tag: noindex"]);

    write_row(agent, &preview.stack, BRANCH_TEXT);
    for rows in ["data/rows", "uploads/rows"] {
        site.expect(&format!("{url}/{rows}"), &format!("staging\n{BRANCH_TEXT}"));
        site.expect(&format!("https://staging.test/{rows}"), "staging");
    }
    preview
}

/// Pushes projects that a preview refuses. Each error must name what is refused.
fn refuse_production_objects(agent: &Agent, repository: &GitRepository, host_path: &str) {
    let by_digest = format!("image: 'shop-web@{}'", running_digest(agent, "shop_web"));
    let secret = "secrets: {stolen: {external: true, name: shop_key}}";
    for (keys, rest, name) in [
        ("image: busybox, secrets: [stolen]", secret, "shop_key"),
        (&format!("image: busybox, volumes: ['{host_path}:/exports:ro']"), "", "a bind mount"),
        ("image: shop-web", "", "shop-web"),
        (&by_digest, "", "shop-web"),
    ] {
        let compose = format!("services: {{web: {{{keys}}}}}\n{rest}");
        let commit = repository.commit_to(BRANCH, "Reach out", &[("compose.yaml", &compose)]);
        let source = await_outcome(&commit, || agent.preview(BRANCH));
        assert_eq!(source.state(), Failed, "{compose}");
        assert_mentions(&source.sync.unwrap().error, &[name]);
    }
}

/// Pushes a project that a preview deploys, but with objects of its own.
fn replace_production_objects(site: Visitor<'_>, repository: &GitRepository, stack: &str) {
    let agent = site.node;
    let images = ctl(agent, 0, "images --quiet shop-web");
    let compose = INTRUDER.replace("PREVIEW", stack);
    let commit = repository.commit_to(BRANCH, "Reach out", &[("compose.yaml", &compose)]);
    let Preview { url, .. } = expect_preview(agent, BRANCH, &commit);
    site.expect(&format!("{url}/version"), BRANCH_TEXT);
    assert_eq!(ctl(agent, 0, "images --quiet shop-web"), images);

    let search = format!("grep -rs {PRODUCTION_TEXT} /site /run/secrets; true");
    let finds = |service: &str| agent.must(&["exec", service, "sh", "-c", &search]);
    assert_mentions(&finds("shop_web"), &["/site/data/rows", "/site/env", "/run/secrets/key"]);
    assert_eq!(finds(&format!("{stack}_web")), "");

    let addresses = ctl(agent, 0, "exec shop_web hostname -i");
    let address = addresses.split_whitespace().next().unwrap();
    for url in [
        "http://shop_web:8000/version",
        &format!("http://{address}:8000/version"),
        &format!("{}/HEAD", repository.url),
    ] {
        let request = format!("timeout 2 wget -qO- {url}");
        let answer = |service: &str| agent.ctl(&["exec", service, "sh", "-c", &request]).stdout;
        assert_mentions(&answer("shop_web"), &["main"]);
        assert_eq!(answer(&format!("{stack}_web")), "", "{url}");
    }

    let routes = ctl(agent, 0, "ingress ls");
    let is_taken = |route: &str| route.contains("//shop.test") && route.contains(stack);
    assert!(!routes.lines().any(is_taken), "{routes}");
}

#[test]
fn preview_has_stagings_data_and_nothing_of_production_and_goes_with_its_branch() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let site = Visitor { host: &server.host, node: agent };
    let repository = server.repository("shop");
    let host_path = deploy_environments(agent, &repository);
    let (before, tasks) = (inventory::take(&[agent]), agent.running("shop"));

    let preview = serve_the_branch(site, &repository);
    refuse_production_objects(agent, &repository, &host_path);
    replace_production_objects(site, &repository, &preview.stack);
    let branch_files = || inventory::files_containing(&[agent], BRANCH_TEXT);
    assert!(!branch_files().is_empty());

    repository.delete_branch(BRANCH);
    inventory::expect_unchanged(&[agent], &before);
    until("no file of the branch remains", branch_files, Vec::is_empty);
    assert_ne!(server.host.visit(agent, &format!("{}/version", preview.url), &[]).code, 0);

    assert_eq!(agent.running("shop"), tasks);
    site.expect("https://shop.test/version", "main");
    site.expect("https://shop.test/data/rows", PRODUCTION_TEXT);
    site.expect("https://staging.test/data/rows", "staging");
}

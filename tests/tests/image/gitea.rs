//! Pushes an image to a real Gitea and deploys it from there.

use shoal_tests::{Agent, Gitea, Output, TestCluster, serial_guard, skip, until};

const REGISTRY: &str = "192.0.2.17:3000";

fn log_in(agent: &Agent, password: &str) -> Output {
    agent.ctl(&["login", "-u", "ann", "-p", password, REGISTRY])
}

#[test]
#[ignore = "make acceptance"]
fn pushed_image_deploys_from_gitea() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let config = format!("[registries.{REGISTRY:?}]\nhttp = true\n");
    let cluster = TestCluster::start_prepared(1, 1, &[], |agent| agent.write_config(&config));
    let _gitea = Gitea::start(cluster.switch.host(7));

    // Push from outside the cluster, so that its nodes can get the image only from Gitea.
    let mut publisher = Agent::on(cluster.switch.host(8), &[]);
    publisher.write_config(&config);
    publisher.restart();
    publisher.import_hello();
    let image = format!("{REGISTRY}/ann/hello:1");
    publisher.must(&["image", "tag", "shoal-hello", &image]);

    let anonymous = publisher.expect_exit(1, &["image", "push", &image]);
    assert!(anonymous.stderr.contains("ctl login"), "{anonymous:#?}");
    let wrong = log_in(&publisher, "wrong");
    assert!(wrong.code == 1 && wrong.stderr.contains("refused"), "{wrong:#?}");
    assert_eq!(log_in(&publisher, Gitea::PASSWORD).code, 0);
    publisher.must(&["image", "push", &image]);

    let manager = &cluster.managers[0];
    let compose = format!(
        "services:\n  web: {{image: '{image}', ports: ['8080:8080'], deploy: {{mode: global}}}}\n"
    );
    let file = manager.file("shop.yml", &compose);
    let deploy = ["stack", "deploy", "-f", &file, "shop", "--timeout", "60s"];
    let denied = manager.expect_exit(1, &deploy);
    assert!(denied.stderr.contains("ctl login"), "{denied:#?}");

    assert_eq!(log_in(manager, Gitea::PASSWORD).code, 0);
    manager.must(&deploy);
    assert_eq!(manager.running("shop").len(), 2);
    for agent in cluster.agents() {
        let page = || agent.host.get_from_loopback(8080, "/").unwrap_or_default();
        until("the page is served", page, |page| page.contains("Hello from Shoal"));
    }
}

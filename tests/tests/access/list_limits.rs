//! A spec with an oversized list fails its own request, whichever way it arrives.

use shoal_tests::{GitServer, TestCluster, serial_guard, skip};

use super::deployer::TokenUser;

const ERROR: &str = "services[a].spec.task.placement.spread (placement preferences) has 6000 \
                     entries, and the limit is 16";

#[test]
fn six_thousand_preferences_fail_while_another_stack_deploys() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(3, 0);
    let agent = &cluster.managers[1];
    let token = agent.create_token("ci", &["--role", "deployer", "--stack", "shop"]);
    let deployer = TokenUser { agent, token };

    let preferences = ["{spread: node.role}"].repeat(6000).join(",");
    let compose = format!(
        "services: {{a: {{image: busybox, command: sleep 1000, deploy: {{replicas: 8, \
         placement: {{preferences: [{preferences}]}}}}}}}}"
    );
    let file = agent.file("shop.yml", &compose);
    let server = GitServer::start(&cluster.switch);
    let repository = server.repository("shop");
    repository.commit("Spread", &[("compose.yml", &compose)]);

    std::thread::scope(|scope| {
        scope.spawn(|| cluster.deploy(&cluster.managers[0], 3));
        for output in [
            deployer.run(&format!("stack deploy shop -f {file}")),
            agent.ctl(&["stack", "deploy", "shop", "--git", &repository.url]),
        ] {
            assert!(output.code == 1 && output.stderr.contains(ERROR), "{output:#?}");
        }
    });

    // Nothing restarts a test's agents, so each one that responds is still the first process.
    for manager in &cluster.managers {
        let services = manager.must(&["service", "ls"]);
        assert!(services.contains("3/3") && !services.contains("shop_a"), "{services}");
    }
}

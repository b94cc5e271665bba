//! A removal keeps the data in anonymous volumes, and a clone can replace its original.

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

use crate::access::deployer::TokenUser;
use crate::volume::project::expect_written;

const SHOP: &str = r#"
services:
  db:
    image: busybox
    command: sleep 600
    stop_grace_period: 0s
    volumes: [/rows, /empty, "data:/data"]
volumes: {data: {}}
"#;

/// Deploys the stack `shop`, and writes to one of its two anonymous volumes.
fn deploy_shop(agent: &Agent) {
    agent.must(&["stack", "deploy", "-c", &agent.file("shop.yaml", SHOP), "shop"]);
    agent.must(&["exec", "shop_db", "sh", "-c", "echo row >/rows/file"]);
}

fn anonymous_volumes(agent: &Agent) -> Vec<String> {
    let names = agent.must(&["volume", "ls", "-q"]);
    names.lines().filter(|name| *name != "shop_data").map(str::to_owned).collect()
}

#[test]
fn removal_keeps_an_anonymous_volume_with_data_until_it_is_deleted() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 0);
    let agent = &cluster.managers[0];
    agent.import_busybox();
    let deployer = |name, stack| {
        let token = agent.create_token(name, &["--role", "deployer", "--stack", stack]);
        TokenUser { agent, token }
    };

    deploy_shop(agent);
    expect_written(agent, 1);
    let removed = agent.expect_exit(0, &["stack", "rm", "shop"]);
    assert!(removed.stderr.contains("ctl volume rm"), "{removed:#?}");
    until("the empty volume is deleted", || anonymous_volumes(agent), |names| names.len() == 1);
    let kept = anonymous_volumes(agent).remove(0);
    let mount = format!("{kept}:/rows");
    assert_eq!(agent.must(&["run", "--rm", "-v", &mount, "busybox", "cat", "/rows/file"]), "row\n");

    let remove = format!("volume rm {kept}");
    assert_ne!(deployer("other", "bank").run(&remove).code, 0);
    deployer("owner", "shop").must(&remove);

    // The tasks of a stopped stack are unassigned without further notice.
    deploy_shop(agent);
    agent.must(&["stack", "stop", "shop"]);
    agent.must(&["stack", "rm", "shop"]);
    until("the empty volume is deleted", || anonymous_volumes(agent), |names| names.len() == 1);
    assert!(!agent.must(&["volume", "prune", "-f"]).contains("Deleted Volumes"));
    let prune = || agent.must(&["volume", "prune", "-af", "--filter", "name=-"]);
    until("the kept volume is pruned", prune, |pruned| pruned.contains("Deleted Volumes"));

    deploy_shop(agent);
    agent.must(&["stack", "rm", "--volumes", "--force", "shop"]);
    until("no volume is left", || agent.must(&["volume", "ls", "-q"]), String::is_empty);
}

#[test]
fn clone_without_its_original_is_uncovered_until_it_is_promoted() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    deploy_shop(&agent);
    agent.must(&["stack", "clone", "shop", "store", "--start"]);
    let advises_promotion = || {
        let shown = agent.ctl(&["backup", "policy", "show"]);
        format!("{}{}", shown.stdout, shown.stderr).contains("ctl stack promote store")
    };
    assert!(!advises_promotion());

    agent.must(&["stack", "rm", "shop"]);
    assert!(advises_promotion());

    agent.must(&["stack", "promote", "store"]);
    assert!(!advises_promotion());
    assert!(agent.must(&["stack", "history", "store"]).contains("promoted"));
    let repeated = agent.expect_exit(1, &["stack", "promote", "store"]);
    assert!(repeated.stderr.contains("is not a clone"), "{repeated:#?}");
}

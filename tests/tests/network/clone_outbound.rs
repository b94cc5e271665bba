//! A clone reaches its own services, and nothing else until a label allows that.

use shoal_tests::connectivity::{get, request, vip};
use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

/// The services are on different nodes.
const STACK: &str = "
services:
  web:
    image: busybox
    command: [sh, -c, 'echo REACHED >/index.html; exec httpd -f -h /']
    stop_grace_period: 0s
    ports: ['80:80']
    deploy: {placement: {constraints: [node.role==worker]}}
  jobs:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    deploy: {placement: {constraints: [node.role==manager]}, update_config: {monitor: 0s}}
networks: {default: {enable_ipv6: true}}
";

/// Returns whether the container of the `ctl` command `prefix` gets a page from `address`.
fn reaches(agent: &Agent, prefix: &str, address: &str) -> bool {
    let script = format!("{}; true", request(address, "/"));
    let args: Vec<&str> = prefix.split(' ').chain(["sh", "-c", &script]).collect();
    agent.must(&args).contains("REACHED")
}

#[test]
fn clone_connects_only_within_its_networks_until_a_label_allows_more() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let (manager, outside) = (&cluster.managers[0], cluster.switch.host(9));
    let outside6 = outside.add_ipv6();
    let _ = manager.host.add_ipv6();
    let site = tempfile::tempdir().unwrap();
    std::fs::write(site.path().join("index.html"), "REACHED").unwrap();
    let _server = outside.start("busybox", &["httpd", "-f", "-h", site.path().to_str().unwrap()]);

    let file = manager.file("compose.yml", STACK);
    let deploy = |stack| manager.must(&["stack", "deploy", "--monitor", "0s", "-f", &file, stack]);
    deploy("live");
    // The last address leads to the original, through its published port.
    let others = [outside.address(), &outside6, manager.host.address()];
    for address in others {
        until("the original connects", || reaches(manager, "exec live_jobs", address), |is| *is);
    }

    let report = manager.must(&["stack", "clone", "live", "stage"]);
    assert!(report.contains("shoal.clone.outbound=stage"), "{report}");
    deploy("stage");
    let own = vip(manager, "stage_web");
    until("the clone reaches itself", || reaches(manager, "exec stage_jobs", &own), |is| *is);
    for address in others {
        assert!(!reaches(manager, "exec stage_jobs", address), "{address}");
    }
    assert!(!reaches(manager, "run --rm --like stage_jobs", outside.address()));

    let update = |line: &str| {
        let args = ["service", "update", "--update-monitor", "0s"];
        manager.must(&args.into_iter().chain(line.split(' ')).collect::<Vec<_>>());
    };
    update("--label-add shoal.clone.publish=stage --publish-add 8081:80 stage_web");
    let url = format!("http://{}:8081/", manager.host.address());
    until("clients reach the clone", || get(&outside, &url), Option::is_some);

    update("--label-add shoal.clone.outbound=stage stage_jobs");
    assert!(reaches(manager, "exec stage_jobs", outside.address()));
    assert!(!reaches(&cluster.workers[0], "exec stage_web", outside.address()));
}

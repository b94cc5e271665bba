//! One log filter follows a stack's deploy from the request to the container.

use shoal_tests::{TestCluster, serial_guard, skip, until};

const COMPOSE: &str = "services:
  web:
    image: busybox
    command: [sleep, '600']
    environment: {PASSWORD: hunter2}
    stop_signal: SIGKILL
";

#[test]
fn log_filter_follows_the_deploy_of_one_stack() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start_with(2, 0, &["--log", "info,[{stack=shop}]=debug"]);
    let first = &cluster.managers[0];
    let leader = until("there is a leader", || cluster.leader(first), Option::is_some).unwrap();
    let (leader, follower) = (&cluster.managers[leader], &cluster.managers[1 - leader]);
    cluster.managers.iter().for_each(|manager| manager.import_busybox());
    let file = follower.file("compose.yaml", COMPOSE);
    for stack in ["workshop", "shop"] {
        follower.must(&["stack", "deploy", "-f", &file, stack]);
    }
    follower.must(&["service", "scale", "shop_web=1"]);

    let has_line = |log: &str, parts: &[&str]| {
        let mut lines = log.lines().filter(|line| line.contains(" DEBUG "));
        lines.any(|line| parts.iter().all(|part| line.contains(part)))
    };
    let logs = [follower.log(), leader.log()];
    for log in &logs {
        for method in ["DeployStack", "ScaleService"] {
            let request = format!("request{{method={method} caller=");
            assert!(has_line(log, &[&request, "stack=shop}", "status=Ok"]), "{method}");
        }
        assert!(!has_line(log, &["workshop"]) && !has_line(log, &[" h2::"]));
        assert!(!log.contains("hunter2"));
    }
    assert!(has_line(&logs[1], &["step{name=", "stack=shop", "service="]));
    assert!(has_line(&logs.concat(), &["task{", "stack=shop", "service=", "task="]));
}

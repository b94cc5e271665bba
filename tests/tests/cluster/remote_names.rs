//! A manager resolves the names of the volumes and containers of other nodes.

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

fn run(agent: &Agent, line: &str) -> String {
    agent.must(&line.split(' ').collect::<Vec<_>>())
}

fn stderr(agent: &Agent, code: i32, line: &str) -> String {
    agent.expect_exit(code, &line.split(' ').collect::<Vec<_>>()).stderr
}

fn check_containers(manager: &Agent, worker: &Agent) {
    let id = run(worker, "run -d --name solo --network none busybox sleep 600");
    assert_eq!(run(manager, "complete exec so"), "solo\n");
    for name in ["solo", "solo@w1", &id[..12]] {
        assert_eq!(run(manager, &format!("inspect -f {{{{.Id}}}} {name}")), id);
    }
    assert!(stderr(manager, 0, "rm -f solo").contains("solo@w1"));
    assert_eq!(run(manager, "exec solo echo alive"), "alive\n");
    run(manager, "stop -t 0 solo");
    run(manager, "rm solo");
    assert_eq!(run(worker, "ps -aq"), "");
}

fn check_untracked_volumes(manager: &Agent, worker: &Agent) {
    for (agent, name) in [(worker, "both"), (manager, "both"), (worker, "old"), (worker, "spare")] {
        run(agent, &format!("volume create {name}"));
    }
    assert!(stderr(manager, 0, "volume rm -f spare").contains("spare@w1"));
    assert!(stderr(manager, 1, "volume rm -f --node typo spare").contains("no such node"));
    run(manager, "volume rm spare");
    run(manager, "volume rm --node w1 both");
    assert_eq!(run(manager, "volume ls -q --node w1"), "old\n");
    run(manager, "volume prune -af --node w1");
    assert_eq!([manager, worker].map(|agent| run(agent, "volume ls -q")), ["both\n", ""]);
}

fn check_volume_of_a_service(manager: &Agent, worker: &Agent) {
    let flags = "--constraint node.role==worker --mount src=data,dst=/d --stop-grace-period 0s";
    run(manager, &format!("service create -d --name db {flags} busybox sleep 600"));
    until("the task runs", || run(worker, "ps -q"), |ids| !ids.is_empty());
    let completions = || run(manager, "complete volume backup d");
    until("the name completes", completions, |names| names == "data\n");
    assert_eq!(run(manager, "complete exec d"), "db.1\n");
    assert!(stderr(manager, 0, "volume ls").contains("--all-nodes"));
    for line in ["volume inspect data", "volume inspect --node w1 data", "inspect data"] {
        assert_eq!(run(manager, line), run(worker, "volume inspect data"));
    }
    assert!(stderr(manager, 1, "volume rm data").contains("in use"));
    run(manager, "service scale db=0");
    let refusal = || stderr(manager, 1, "volume rm data");
    until("removal needs a confirmation", refusal, |text| text.contains("--force"));
    run(manager, "volume rm -f data");
    assert_eq!(run(worker, "volume ls -q"), "");
}

#[test]
fn volumes_and_containers_of_a_worker_work_from_the_manager() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&cluster.managers[0], &cluster.workers[0]);
    check_containers(manager, worker);
    check_untracked_volumes(manager, worker);
    check_volume_of_a_service(manager, worker);
}

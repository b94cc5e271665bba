//! A restarted agent rebuilds its network from the saved assignments.

use shoal_tests::{TestCluster, serial_guard, skip, until};

#[test]
fn restarted_worker_forwards_to_remote_tasks_without_a_manager() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let (manager, worker) = (&mut cluster.managers[0], &mut cluster.workers[0]);
    let create = "service create --name web --publish 8080:80 --constraint node.role==manager \
                  --stop-grace-period 0s --no-resolve-image busybox httpd -f -h /etc";
    manager.must(&create.split(' ').collect::<Vec<_>>());
    let request = || worker.host.get_from_loopback(8080, "/hostname");
    let before = until("the worker forwards the port", request, Option::is_some);
    manager.kill("-9");
    worker.kill("-9");
    worker.restart_worker();
    let request = || worker.host.get_from_loopback(8080, "/hostname");
    until("the worker forwards the port again", request, |now| *now == before);
    manager.restart();
    manager.must(&["service", "rm", "web"]);
    until("the port is closed", request, Option::is_none);
}

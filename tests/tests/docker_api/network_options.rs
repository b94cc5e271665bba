//! Static IPv6 addresses and bridge options through the Docker CLI.

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

use super::containers::words;

const OPTION: &str = "-o com.docker.network.bridge";
const SERVER: &str = "--stop-signal KILL busybox httpd -f -h /etc";

#[test]
fn ipv6_addresses_and_bridge_options_apply_within_and_across_nodes() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    cluster.agents().into_iter().for_each(Agent::import_busybox);
    let (manager, worker) = (cluster.managers[0].docker(), cluster.workers[0].docker());
    let must = |line: &str| manager.must(&words(line));
    let eventually =
        |line: &str| until(line, || manager.run(&words(line)), |output| output.code == 0).stdout;

    let subnets = "--ipv6 --subnet 172.27.0.0/24 --subnet fd00:a::/64";
    must(&format!("network create {subnets} {OPTION}.host_binding_ipv4=127.0.0.1 v6"));
    must(&format!(
        "run -d --name a --network v6 --ip 172.27.0.53 --ip6 fd00:a::53 -p 8081:80 {SERVER}"
    ));
    let ping = must("run --rm --network v6 --ip6 fd00:a::100 busybox ping -6 -c1 -I fd00:a::100 a");
    assert!(ping.contains("from fd00:a::53"), "{ping}");
    manager
        .must_fail(&words("run --network v6 --ip6 fd00:a::53 busybox true"), "held by container a");
    assert_eq!(must("port a 80"), "127.0.0.1:8081\n");

    let overlay = "network create -d overlay --attachable";
    must(&format!("{overlay} --ipv6 --subnet fd00:b::/64 --gateway fd00:b::99 wide"));
    must(&format!("{overlay} --subnet 172.28.0.0/24 {OPTION}.enable_icc=false apart"));
    worker.must(&words(&format!(
        "run -d --name b --network apart --ip 172.28.0.9 -p 8082:80 {SERVER}"
    )));
    worker.must(&words("network connect --ip6 fd00:b::beef wide b"));
    must("network connect apart a");
    must("network connect --ip6 fd00:b::cafe wide a");
    assert!(eventually("exec a ping -6 -c1 -W1 b.wide").contains("from fd00:b::beef"));
    must("exec a ping -6 -c1 fd00:b::99");
    assert!(must("network inspect wide").contains("fd00:b::99"));
    eventually(&format!(
        "exec a wget -qO- http://{}:8082/hostname",
        cluster.workers[0].host.address()
    ));
    let blocked = manager.run(&words("exec a ping -c1 -W1 172.28.0.9"));
    assert!(blocked.stdout.contains("100% packet loss"), "{blocked:?}");
}

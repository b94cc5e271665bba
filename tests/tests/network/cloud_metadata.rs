//! Tests the block of cloud metadata, and its exceptions, against a stand-in for a provider's services.

use shoal_tests::connectivity::{get, request};
use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

const METADATA: [&str; 3] = ["169.254.169.254", "100.100.100.200", "fd00:ec2::254"];
/// Serves HTTP on all addresses, and DNS on the metadata address as Google Cloud does. Each
/// connection has a thread, because one that is blocked after its handshake never ends.
const PROVIDER: &str = r"
import socket, threading
def dns(server):
    while True:
        query, client = server.recvfrom(512)
        question = query[12:query.index(0, 12) + 5]
        header = query[:2] + bytes.fromhex('81800001000100000000')
        server.sendto(header + question + bytes.fromhex('c00c00010001000000000004c6336407'), client)
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind(('169.254.169.254', 53))
threading.Thread(target=dns, args=[udp]).start()
http = socket.create_server(('::', 80), family=socket.AF_INET6, dualstack_ipv6=True)
def respond(client):
    with client:
        client.recv(4096)
        client.sendall(b'HTTP/1.0 200 OK\r\n\r\nCREDENTIALS')
while True:
    threading.Thread(target=respond, args=http.accept()[:1]).start()
";

/// Two services on the worker, of which one uses its node's role.
const STACK: &str = "
x-task: &task
  image: busybox
  command: sleep 1000
  stop_grace_period: 0s
  deploy: {placement: {constraints: [node.role==worker]}}
services:
  plain: {<<: *task, labels: {shoal.cloud-metadata: 'true'}}
  role: {<<: *task, x-shoal-cloud-metadata: true}
networks: {default: {enable_ipv6: true}}
";

fn run(agent: &Agent, container: &str, command: &str) -> String {
    agent.ctl(&["exec", container, "sh", "-c", command]).stdout
}

fn expect_access(agent: &Agent, container: &str, addresses: &[&str], is_allowed: bool) {
    for address in addresses {
        let what = format!("access of {container} to {address} is {is_allowed}");
        let response = || run(agent, container, &format!("{}; echo done", request(address, "/")));
        until(&what, response, |text| {
            text.contains("done") && text.contains("CREDENTIALS") == is_allowed
        });
    }
}

/// Checks that only a service that opts in has access, and so do containers that act for it.
fn check_exceptions(manager: &Agent, worker: &Agent) {
    let file = manager.file("compose.yml", STACK);
    manager.must(&["stack", "deploy", "--monitor", "0s", "-f", &file, "t"]);
    for (service, is_allowed) in [("t_role", true), ("t_plain", false)] {
        expect_access(worker, service, &METADATA, is_allowed);
        let script = format!("{}; echo done", request(METADATA[0], "/"));
        let like = ["run", "--rm", "--like", service, "sh", "-c", &script];
        assert_eq!(manager.must(&like).contains("CREDENTIALS"), is_allowed, "{service}");
    }

    let tasks = manager.running("t");
    manager.must(&["service", "update", "--cloud-metadata=false", "t_role"]);
    expect_access(worker, "t_role", &METADATA, false);
    assert_eq!(manager.running("t"), tasks);
}

#[test]
fn new_cluster_blocks_containers_and_builds_but_not_dns() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let (cloud, manager, worker) =
        (cluster.switch.host(9), &cluster.managers[0], &cluster.workers[0]);
    let gateways = [cloud.address().to_owned(), cloud.add_ipv6()];
    let _ = [manager, worker].map(|agent| agent.host.add_ipv6());
    for address in METADATA {
        let _ = cloud.run("ip", &["address", "add", address, "dev", "lo"]);
        let via = &gateways[usize::from(address.contains(':'))];
        for agent in [manager, worker] {
            let _ = agent.host.run("ip", &["route", "add", address, "via", via]);
        }
    }
    let _provider = cloud.start("python3", &["-c", PROVIDER]);
    manager.must(&["network", "create", "--ipv6", "six"]);
    let app = "run -d --name app --network six --dns 169.254.169.254 busybox sleep 1000";
    worker.must(&Vec::from_iter(app.split(' ')));
    expect_access(worker, "app", &METADATA, false);
    check_exceptions(manager, worker);

    manager.must(&["cluster", "update", "--cloud-metadata", "allow"]);
    expect_access(worker, "app", &METADATA, true);
    manager.must(&["cluster", "update", "--cloud-metadata", "block"]);
    assert!(manager.must(&["cluster", "inspect"]).contains(r#""blockCloudMetadata": true"#));
    expect_access(worker, "app", &METADATA, false);
    expect_access(worker, "app", &[cloud.address()], true);
    assert!(get(&worker.host, "http://169.254.169.254/").is_some(), "the host is blocked");
    for server in ["", METADATA[0]] {
        let answer = || run(worker, "app", &format!("nslookup -type=a example.test. {server}"));
        until("DNS works", answer, |text| text.contains("198.51.100.7"));
    }
    let reaches = |address| format!("{} | grep CREDENTIALS", request(address, "/"));
    let steps =
        format!("FROM busybox\nRUN {}\nRUN ! {}\n", reaches(cloud.address()), reaches(METADATA[0]));
    let context = tempfile::tempdir().unwrap();
    std::fs::write(context.path().join("Dockerfile"), steps).unwrap();
    worker.must(&["build", context.path().to_str().unwrap()]);

    // A node restores the rules from its own disk.
    cluster.managers[0].kill("-9");
    cluster.workers[0].kill("-9");
    for flush in ["nft flush ruleset", "iptables -F", "ip6tables -F"] {
        let _ = cluster.workers[0].host.run("sh", &["-c", flush]);
    }
    cluster.workers[0].restart_worker();
    expect_access(&cluster.workers[0], "app", &[cloud.address(), &gateways[1]], true);
    expect_access(&cluster.workers[0], "app", &METADATA, false);

    cluster.managers[0].restart();
    cluster.managers[0].must(&["cluster", "update", "--cloud-metadata", "allow"]);
    expect_access(&cluster.workers[0], "app", &METADATA, true);
}

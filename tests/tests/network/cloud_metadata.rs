//! Tests `ctl cluster update --cloud-metadata` against a stand-in for a provider's services.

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

fn run(agent: &Agent, command: &str) -> String {
    agent.ctl(&["exec", "app", "sh", "-c", command]).stdout
}

fn expect_access(agent: &Agent, addresses: &[&str], is_allowed: bool) {
    for address in addresses {
        let what = format!("access to {address} is {is_allowed}");
        let response = || run(agent, &format!("{}; echo done", request(address, "/")));
        until(&what, response, |text| {
            text.contains("done") && text.contains("CREDENTIALS") == is_allowed
        });
    }
}

#[test]
fn setting_blocks_running_containers_and_builds_but_not_dns() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let (cloud, manager, worker) =
        (cluster.switch.host(9), &cluster.managers[0], &cluster.workers[0]);
    let gateways = [cloud.address().to_owned(), cloud.add_ipv6()];
    let _ = worker.host.add_ipv6();
    for address in METADATA {
        let _ = cloud.run("ip", &["address", "add", address, "dev", "lo"]);
        let via = &gateways[usize::from(address.contains(':'))];
        let _ = worker.host.run("ip", &["route", "add", address, "via", via]);
    }
    let _provider = cloud.start("python3", &["-c", PROVIDER]);
    manager.must(&["network", "create", "--ipv6", "six"]);
    let app = "run -d --name app --network six --dns 169.254.169.254 busybox sleep 1000";
    worker.must(&Vec::from_iter(app.split(' ')));
    expect_access(worker, &METADATA, true);

    manager.must(&["cluster", "update", "--cloud-metadata", "block"]);
    assert!(manager.must(&["cluster", "inspect"]).contains(r#""blockCloudMetadata": true"#));
    expect_access(worker, &METADATA, false);
    expect_access(worker, &[cloud.address()], true);
    assert!(get(&worker.host, "http://169.254.169.254/").is_some(), "the host is blocked");
    for server in ["", METADATA[0]] {
        let answer = || run(worker, &format!("nslookup -type=a example.test. {server}"));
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
    expect_access(&cluster.workers[0], &[cloud.address(), &gateways[1]], true);
    expect_access(&cluster.workers[0], &METADATA, false);

    cluster.managers[0].restart();
    cluster.managers[0].must(&["cluster", "update", "--cloud-metadata", "allow"]);
    expect_access(&cluster.workers[0], &METADATA, true);
}

//! The ingress waits for a busy task, but not for a lost node.

use shoal_tests::{TestCluster, images_missing, ingress_failover, serial_guard, skip};

use super::Curl;
use super::backends::deploy;

#[test]
#[ignore = "make acceptance"]
fn upload_waits_for_a_busy_task() {
    if skip() || images_missing(["python"]) {
        return;
    }
    let cluster = TestCluster::start(1, 0);
    let agent = &cluster.managers[0];
    agent.import_packed("python");
    let services = "  web:
    <<: *app
    x-shoal-ingress:
      - {host: a.test, port: 8000, response_timeout: 10m, idle_timeout: 10m}
      - {host: b.test, port: 8443, backend_tls: {verify: false}}
";
    let curl = Curl { from: &agent.host, to: &agent.host, ca: &deploy(agent, services) };
    curl.expect("-k https://a.test", "read 0 bytes");
    let data = &format!("@{}", agent.file("upload", &"x".repeat(30_000_000)));
    let host = &agent.host;
    std::thread::scope(|scope| {
        // One of the requests to a.test also waits in the accept queue.
        for (version, name) in [("--http1.1", "a"), ("--http2", "a"), ("--http2", "b")] {
            scope.spawn(move || {
                let seconds = if name == "a" { 35 } else { 50 };
                let url = format!("https://{name}.test/busy/{seconds}");
                let args = ["-sk", version, "--noproxy", "*", "--connect-to", "::127.0.0.1:"];
                let response =
                    host.run("curl", &[&args[..], &["-d", data.as_str(), url.as_str()]].concat());
                assert_eq!(response, "read 30000000 bytes", "{version} {url}");
            });
        }
    });
}

#[test]
#[ignore = "make acceptance"]
fn safe_requests_leave_a_lost_node_within_five_seconds() {
    let _turn = serial_guard();
    if !skip() && !images_missing(["nginx"]) {
        let seconds = ingress_failover::slowest_requests();
        assert!(seconds.iter().all(|slowest| *slowest < 5.0), "{seconds:?}");
    }
}

//! Measures how long the HTTP ingress stalls requests when a node is lost.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use crate::{TestCluster, until};

/// Port 8001 speaks HTTP/2. /slow keeps requests waiting for their response.
const NGINX: &str = "user root; events {}
http {
  access_log off; limit_req_zone all zone=slow:1m rate=10r/s;
  server {
    listen 8000; listen 8001 http2;
    location / { empty_gif; }
    location /slow { limit_req zone=slow burst=100; empty_gif; }
  }
}";
const STACK: &str = "configs: {nginx: {file: nginx.conf}}
services:
  web:
    image: nginx
    configs: [{source: nginx, target: /etc/nginx/nginx.conf}]
    deploy: {replicas: 6}
    x-shoal-ingress:
      - {host: h1.test, port: 8000, tls: none}
      - {host: h2.test, port: 8001, tls: none, http2: true}
";

/// Disconnects the leader of three managers and then a second manager, which ends the quorum.
/// Returns the seconds that the slowest `GET` took after each. Panics if a request fails.
#[must_use]
pub fn slowest_requests() -> [f64; 2] {
    let cluster = TestCluster::start(3, 0);
    let first = &cluster.managers[0];
    cluster.managers.iter().for_each(|agent| {
        agent.import_packed("nginx");
    });
    let _ = first.file("nginx.conf", NGINX);
    first.must(&["stack", "deploy", "-f", &first.file("app.yml", STACK), "app"]);
    let leader = until("a leader is elected", || cluster.leader(first), Option::is_some).unwrap();
    let mut client = cluster.managers[(leader + 2) % 3].host.command("python3");
    client.args(["-c", include_str!("ingress_failover.py")]);
    let mut client = client.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut reports = BufReader::new(client.stdout.take().unwrap()).lines();
    assert_eq!(reports.next().unwrap().unwrap(), "ready");
    let reports = [leader, (leader + 1) % 3].map(|lost| {
        cluster.switch.plug(u8::try_from(lost).unwrap() + 1, false);
        writeln!(client.stdin.as_ref().unwrap()).unwrap();
        reports.next().unwrap().unwrap()
    });
    client.wait().unwrap();
    (1..=3).for_each(|host| cluster.switch.plug(host, true));
    reports.map(|report| report.parse().expect(&report))
}

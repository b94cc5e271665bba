//! The ingress treats unusual messages as nginx does, except for those that the manual lists.

use shoal_tests::{TestCluster, images_missing, skip};

use super::Curl;

const REFERENCE: &str = include_str!("../../../docs/reference/ingress.md");
const STACK: &str = "
services:
  app:
    image: python
    command: python3 -S /app serve
    configs: [app]
    stop_grace_period: 0s
    x-shoal-ingress:
      - {host: a.test, port: 8000, tls: none}
      - {host: grpc.test, port: 9000, tls: none}
      - {host: limited.test, port: 9000, tls: none, response_timeout: 1s}
  nginx:
    image: nginx
    depends_on: [app]
    ports: ['8080:80', '8081:81']
    configs: [{source: nginx, target: /etc/nginx/conf.d/default.conf}]
configs:
  app: {file: app.py}
  nginx:
    content: |
      server {
        listen 80;
        listen 81 http2;
        proxy_http_version 1.1;
        location / { proxy_pass http://app:8000; }
      }
";

#[test]
#[ignore = "make acceptance"]
fn only_the_listed_messages_are_treated_differently() {
    if skip() || images_missing(["python", "nginx"]) {
        return;
    }
    let cluster = TestCluster::start(1, 0);
    let agent = &cluster.managers[0];
    agent.import_packed("python");
    agent.import_packed("nginx");
    let script = agent.file("app.py", include_str!("nginx_parity.py"));
    agent.must(&["stack", "deploy", "-f", &agent.file("parity.yml", STACK), "parity"]);
    let curl = Curl { from: &agent.host, to: &agent.host, ca: &script };
    curl.expect("http://a.test", "200 OK");
    curl.expect("http://a.test:8080", "200 OK");

    let found = agent.host.run("python3", &[&script, "compare", "8080", "80"]);
    let is_listed =
        |row: &&str| row.starts_with("| Request | ") || row.starts_with("| Response | ");
    let section = REFERENCE.split("\n## ").find(|text| text.starts_with("Differences")).unwrap();
    let mut listed: Vec<_> = section.lines().filter(is_listed).collect();
    let mut rows: Vec<_> = found.lines().collect();
    listed.sort_unstable();
    rows.sort_unstable();
    assert!(rows == listed, "the manual must list these differences:\n{found}");

    for (host, status) in [("limited.test", "504"), ("grpc.test", "200")] {
        let flags = "-s -m 200 -o /dev/null -w %{http_code} --noproxy * --http2-prior-knowledge \
                     --connect-to ::127.0.0.1: -H content-type:application/grpc -d request";
        let args: Vec<_> = flags.split(' ').chain([host]).collect();
        assert_eq!(agent.host.run("curl", &args), status, "{host}");
    }
}

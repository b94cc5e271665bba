//! Health checks with `x-shoal-http`.

use shoal_tests::{Agent, until};

use super::{cannot_run, deploy};

/// Responds with 200 to a request like those of the ingress, unless the file /tmp/broken exists.
const SERVER: &str = r#"
import http.server, os, socketserver

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        request = self.path, self.headers["Host"], self.headers["X-Forwarded-Proto"]
        works = request == ("/up", "shop.lan", "https") and not os.path.exists("/tmp/broken")
        self.send_response(200 if works else 500)
        self.end_headers()
        self.wfile.write(b"PRIVATE")

socketserver.ThreadingTCPServer(("", 8000), Handler).serve_forever()
"#;

#[test]
fn http_check_follows_the_status_and_hides_the_body() {
    if cannot_run() {
        return;
    }
    let agent = Agent::start();
    agent.import_packed("python");
    let text = format!(
        "services:
  web:
    image: python
    command: [python3, -Sc, {SERVER:?}]
    stop_grace_period: 0s
    healthcheck: {{x-shoal-http: 8000/up, interval: 200ms, retries: 1, start_period: 1m}}
    x-shoal-on-unhealthy: report
    x-shoal-ingress: shop.lan:8000
"
    );
    deploy(&agent, "shop", &text);
    let inspect = |format| agent.must(&["container", "inspect", "--format", format, "shop_web.1"]);
    assert_eq!(inspect("{{json .Config.Healthcheck.Test}}").trim(), r#"["HTTP","8000/up"]"#);

    let health = || inspect("{{json .State.Health}}");
    agent.must(&["exec", "shop_web.1", "touch", "/tmp/broken"]);
    let log = until("the task is unhealthy", health, |log| log.contains("\"unhealthy\""));
    assert!(log.contains("HTTP status 500") && !log.contains("PRIVATE"), "{log}");

    agent.must(&["exec", "shop_web.1", "rm", "/tmp/broken"]);
    until("the task is healthy again", health, |log| log.contains("\"healthy\""));
}

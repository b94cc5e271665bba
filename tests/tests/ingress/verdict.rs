//! A release that passes its health check and fails every request. The test mostly waits for the
//! warm-up that the rule grants a new task.

use shoal_tests::{Agent, skip};

use super::visitors::Visitors;
use super::{Curl, internal_ca};

/// A site whose page `/cgi-bin/app` has the status `CODE`.
const SITE: &str = r#"
services:
  web:
    image: busybox
    init: true
    command:
      - sh
      - -c
      - |
        mkdir -p /www/cgi-bin; echo ok >/www/health
        printf '#!/bin/sh\nprintf "Status: CODE\\r\\n\\r\\nanswer CODE"\n' >/www/cgi-bin/app
        chmod +x /www/cgi-bin/app; exec httpd -f -p 80 -h /www
    healthcheck: {x-shoal-http: 80/health, interval: 1s}
    deploy:
      replicas: 3
      update_config: {order: start-first, failure_action: rollback}
      rollback_config: {order: start-first, parallelism: 0, monitor: 1ms}
    x-shoal-ingress: five.test:80
"#;

#[test]
fn release_that_fails_every_request_is_rolled_back() {
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let deploy = |status: &str, code: i32| {
        let file = agent.file("five.yml", &SITE.replace("CODE", status));
        agent.expect_exit(code, &["stack", "deploy", "-f", &file, "--timeout", "3m", "five"]).stderr
    };
    deploy("200 OK", 0);
    let ca = internal_ca(&agent);
    let curl = Curl { from: &agent.host, to: &agent.host, ca: &ca };
    curl.expect("https://five.test/cgi-bin/app", "answer 200 OK");
    let visitors = Visitors::start(&agent.host, &[&agent], &["five.test/cgi-bin/app"], 10);

    let report = deploy("500 Error", 1);
    drop(visitors);

    for expected in [
        "waiting: five_web: the update is held",
        "service five_web was rolled back: the new version has served nobody",
        "(failed requests: new version ",
    ] {
        assert!(report.contains(expected), "{expected}: {report}");
    }
    let statuses = Visitors::start(&agent.host, &[&agent], &["five.test/cgi-bin/app"], 50).finish();
    assert!(statuses.keys().eq(&[200]), "{statuses:?}");
}

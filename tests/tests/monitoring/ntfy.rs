//! Notifications through a real ntfy server that requires a login.

use serde_json::Value;
use shoal_tests::{Agent, BackgroundProcess, Output, serial_guard, skip, test_artifact, until};

const SERVER: &str = "127.0.0.1:9000";
pub(crate) const TOKEN: &str = "tk_00000000000000000000000000000";
/// An admin whose password is `p@ss/word`.
const USER: &str = "ann:$2a$10$B..WJSM5e0JoJ26bWyB33u6eb0Doz.giM.40q/WW0GWvG4KSrr9vG:admin";
const FAILING_STACK: &str = "services:
  crash:
    image: busybox
    command: 'false'
    deploy: {restart_policy: {delay: 10ms, window: 1m}}
";

/// Starts ntfy at `address` on the host of `agent`, without waiting for it. It accepts [`TOKEN`].
pub(crate) fn start_server(agent: &Agent, address: &str) -> BackgroundProcess {
    let program = test_artifact("ntfy/bin/ntfy");
    let flags = format!(
        "serve --listen-http {address} --auth-file {} --auth-default-access deny-all \
         --auth-users {USER} --auth-tokens ann:{TOKEN}",
        agent.file("ntfy.db", "")
    );
    agent.host.start(program.to_str().unwrap(), &Vec::from_iter(flags.split(' ')))
}

#[test]
#[ignore = "make acceptance"]
fn ntfy_receives_alerts_and_explains_rejections() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    agent.must(&["cluster", "update", "--name", "prod", "--dashboard-url", "https://shoal.test"]);

    let _server = start_server(&agent, SERVER);
    let messages = || {
        let url = format!("http://:{TOKEN}@{SERVER}/alerts/json?poll=1");
        Output::of(agent.host.command("curl").args(["-fsS", "--noproxy", "*", &url]))
    };
    until("ntfy has started", messages, |output| output.code == 0);

    for (name, url, expected) in [
        ("token", format!(":{TOKEN}@{SERVER}/alerts"), "delivered"),
        ("password", format!("ann:p%40ss%2Fword@{SERVER}/second"), "delivered"),
        ("anonymous", format!("{SERVER}/alerts"), "403 Forbidden (forbidden)"),
        ("wrong", format!("ann:wrong@{SERVER}/alerts"), "401 Unauthorized (unauthorized)"),
    ] {
        agent.must(&["notify", "add", name, &format!("http://{url}"), "--type", "ntfy"]);
        let output = agent.ctl(&["notify", "test", name]);
        assert!(format!("{output:?}").contains(expected), "{name}: {output:?}");
    }
    agent.must(&["notify", "rm", "anonymous", "wrong"]);

    agent.must(&[
        "stack",
        "deploy",
        "--detach",
        "-f",
        &agent.file("app.yml", FAILING_STACK),
        "app",
    ]);
    let alert = || {
        let lines = messages().stdout;
        let line =
            lines.lines().find(|line| line.contains("CRITICAL") && line.contains("app_crash"));
        line.map(|line| serde_json::from_str::<Value>(line).unwrap())
    };
    let alert = until("ntfy has the alert", alert, Option::is_some).unwrap();
    assert!(alert["title"].as_str().unwrap().starts_with("Shoal prod: "), "{alert}");
    assert_eq!(alert["priority"], 4, "{alert}");
    assert_eq!(alert["tags"][0], "rotating_light", "{alert}");
    assert_eq!(alert["click"], "https://shoal.test/alerts", "{alert}");
    agent.must(&["stack", "rm", "app"]);
}

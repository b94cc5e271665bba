//! Tests for registries that require authentication.

#![allow(clippy::unwrap_used)]

use std::fs;

use serde_json::{Value, json};
use shoal_tests::{Agent, Registry, hello_tar, serial_guard, skip};

/// Starts an agent and a private registry with user `ann`, and returns them with the name of the
/// registry's image.
fn private_registry() -> (Agent, Registry, String) {
    let agent = Agent::start();
    let mut registry = Registry::new();
    registry.serve_with_auth(&agent.host);
    let layer = registry.scratch().join("hello.tar");
    fs::copy(hello_tar(), &layer).unwrap();
    let _digest = registry.put("hello", "1", &[layer], &json!({"Cmd": ["/hello", "web"]}));
    let image = format!("{}/hello:1", registry.address());
    (agent, registry, image)
}

fn log_in(agent: &Agent, registry: &Registry, more: &[&str]) {
    let mut args = vec!["login", "-u", "ann", "-p", "pass", registry.address()];
    args.extend(more);
    assert_eq!(agent.must(&args), "Login Succeeded\n");
}

/// Asserts that the password appears in no log or command output.
fn assert_password_not_leaked(agent: &Agent) {
    let shown = [
        agent.log(),
        agent.must(&["service", "inspect", "--format", "api", "app_web"]),
        agent.must(&["cluster", "inspect"]),
        agent.must(&["events", "--since", "1h", "--until", "0s"]),
    ];
    for text in shown {
        // Check both the plain password and the base64 encoding of `ann:pass`.
        assert!(!text.contains("pass") && !text.contains("YW5uOnBhc3M="), "{text}");
    }
}

#[test]
fn client_credentials_apply_until_logout() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let (agent, registry, image) = private_registry();
    let denied = agent.ctl(&["image", "pull", &image]);
    let remedy = format!("ctl login {}", registry.address());
    assert!(denied.code == 1 && denied.stderr.contains(&remedy), "{denied:#?}");
    let wrong = agent.ctl(&["login", "-u", "ann", "-p", "other", registry.address()]);
    assert!(wrong.code == 1 && wrong.stderr.contains("refused"), "{wrong:#?}");
    assert!(!agent.docker_config().exists(), "rejected credentials should not be saved");

    log_in(&agent, &registry, &[]);
    let again = agent.must(&["login", registry.address()]);
    assert_eq!(
        again, "Login Succeeded\n",
        "login should reuse saved credentials without prompting"
    );
    agent.must(&["image", "pull", &image]);
    agent.must(&["image", "rm", &image]);
    agent.must(&["create", "--name", "one", &image]);
    agent.must(&["rm", "one"]);
    agent.must(&["image", "rm", &image]);
    agent.must(&["logout", registry.address()]);
    assert_eq!(agent.ctl(&["login", registry.address()]).code, 1);
    assert_eq!(agent.ctl(&["image", "pull", &image]).code, 1);
}

#[test]
fn services_pull_with_forwarded_or_cluster_credentials() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let (agent, registry, image) = private_registry();
    let file = agent.file("app.yml", &format!("services:\n  web:\n    image: {image}\n"));
    let deploy = |more: &[&str]| {
        let mut args = vec!["stack", "deploy", "-f", &file, "app", "--timeout", "20s"];
        args.extend(more);
        agent.ctl(&args)
    };
    log_in(&agent, &registry, &[]);
    // Without a pinned digest, each node needs credentials of its own.
    let denied = deploy(&["--resolve-image", "never"]);
    assert!(denied.code == 1 && denied.stderr.contains("--cluster"), "{denied:#?}");
    let sent = deploy(&["--with-registry-auth"]);
    assert_eq!(sent.code, 0, "{sent:#?}");
    assert_password_not_leaked(&agent);
    agent.must(&["stack", "rm", "app"]);
    agent.must(&["image", "rm", &image]);

    agent.must(&["logout", registry.address()]);
    assert_eq!(deploy(&[]).code, 1, "the credentials should be removed with the stack");
    log_in(&agent, &registry, &["--cluster"]);
    assert_eq!(deploy(&[]).code, 0);
    let version = || {
        let text = agent.must(&["service", "inspect", "--format", "api", "app_web"]);
        serde_json::from_str::<Value>(&text).unwrap()[0]["meta"]["version"].clone()
    };
    let before = version();
    log_in(&agent, &registry, &["--cluster"]);
    assert_eq!(version(), before, "a cluster login should not update services");
    assert_password_not_leaked(&agent);
    agent.must(&["logout", "--cluster", registry.address()]);
    agent.must(&["image", "rm", "-f", &image]);
    assert_eq!(agent.ctl(&["image", "pull", &image]).code, 1);
}

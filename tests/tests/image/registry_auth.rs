//! Registries that want to know whom they serve.

#![allow(clippy::unwrap_used)]

use std::fs;

use serde_json::{Value, json};
use shoal_tests::{Agent, Registry, hello_tar, skip, turn};

/// An agent, and a registry for `ann` with an image.
fn private() -> (Agent, Registry, String) {
    let agent = Agent::start();
    let mut registry = Registry::new();
    registry.serve_ann(&agent.host);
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

/// Nothing that people or logs are shown has the password.
fn tells_no_password(agent: &Agent) {
    let shown = [
        agent.log(),
        agent.must(&["service", "inspect", "--format", "api", "app_web"]),
        agent.must(&["cluster", "inspect"]),
        agent.must(&["events", "--since", "1h", "--until", "0s"]),
    ];
    for text in shown {
        // As it is, and as it goes over the wire: `ann:pass`.
        assert!(!text.contains("pass") && !text.contains("YW5uOnBhc3M="), "{text}");
    }
}

#[test]
fn a_persons_login_is_that_persons() {
    let _turn = turn();
    if skip() {
        return;
    }
    let (agent, registry, image) = private();
    let denied = agent.ctl(&["image", "pull", &image]);
    let remedy = format!("ctl login {}", registry.address());
    assert!(denied.code == 1 && denied.stderr.contains(&remedy), "{denied:#?}");
    let wrong = agent.ctl(&["login", "-u", "ann", "-p", "other", registry.address()]);
    assert!(wrong.code == 1 && wrong.stderr.contains("refused"), "{wrong:#?}");
    assert!(!agent.docker_config().exists(), "what is refused is not kept");

    log_in(&agent, &registry, &[]);
    let again = agent.must(&["login", registry.address()]);
    assert_eq!(again, "Login Succeeded\n", "there is nobody to ask");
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
fn services_have_images_by_the_login_that_came_with_them_or_by_the_clusters() {
    let _turn = turn();
    if skip() {
        return;
    }
    let (agent, registry, image) = private();
    let file = agent.file("app.yml", &format!("services:\n  web:\n    image: {image}\n"));
    let deploy = |more: &[&str]| {
        let mut args = vec!["stack", "deploy", "-f", &file, "app", "--timeout", "20s"];
        args.extend(more);
        agent.ctl(&args)
    };
    log_in(&agent, &registry, &[]);
    let denied = deploy(&[]);
    assert!(denied.code == 1 && denied.stderr.contains("--cluster"), "{denied:#?}");
    let sent = deploy(&["--with-registry-auth"]);
    assert_eq!(sent.code, 0, "{sent:#?}");
    tells_no_password(&agent);
    agent.must(&["stack", "rm", "app"]);
    agent.must(&["image", "rm", &image]);

    agent.must(&["logout", registry.address()]);
    assert_eq!(deploy(&[]).code, 1, "it has gone with the stack");
    log_in(&agent, &registry, &["--cluster"]);
    assert_eq!(deploy(&[]).code, 0);
    let version = || {
        let text = agent.must(&["service", "inspect", "--format", "api", "app_web"]);
        serde_json::from_str::<Value>(&text).unwrap()[0]["meta"]["version"].clone()
    };
    let before = version();
    log_in(&agent, &registry, &["--cluster"]);
    assert_eq!(version(), before, "no service is changed by it");
    tells_no_password(&agent);
    agent.must(&["logout", "--cluster", registry.address()]);
    agent.must(&["image", "rm", "-f", &image]);
    assert_eq!(agent.ctl(&["image", "pull", &image]).code, 1);
}

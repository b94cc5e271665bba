//! Services that follow a tag in a real registry. `update_scenarios` has three nodes.

#![allow(clippy::unwrap_used)]

use std::process::Command;

use serde_json::json;
use shoal_tests::{Agent, HttpReceiver, Registry, busybox_root, serial_guard, skip, until};

/// Points `app:1` at an image that serves `version` on port 80, or that exits if it is "broken".
pub(crate) fn push(registry: &Registry, version: &str) -> String {
    let (root, layer) = (registry.scratch().join("root"), registry.scratch().join("layer.tar"));
    if !root.exists() {
        busybox_root(&root);
    }
    let packed = Command::new("tar").arg("-cf").arg(&layer).arg("-C").arg(root).arg(".").status();
    assert!(packed.unwrap().success());
    let script =
        format!("[ {version} != broken ] && echo {version} >/index.html && exec httpd -f -h /");
    let volume = if version == "moved" { "/srv" } else { "/data" };
    registry.put(
        "app",
        "1",
        &[layer],
        &json!({"Cmd": ["sh", "-c", script], "Volumes": {volume: {}}}),
    )
}

fn check(agent: &Agent) -> String {
    agent.ctl(&["image", "updates", "check", "--format", "{{.State}} {{.Details}}"]).stdout
}

#[test]
fn only_a_different_and_signed_image_is_announced_and_applied() {
    let _turn = serial_guard();
    if skip() || shoal_prereq::lacks_program("docker-registry") {
        return;
    }
    let (mut agent, mut registry, hook) =
        (Agent::prepare(), Registry::new(), HttpReceiver::default());
    let (address, key) = (registry.address(), registry.create_signing_key());
    agent.write_config(&format!("[signatures]\n{address:?} = [\"{}\"]\n", key.display()));
    agent.restart();
    registry.serve_with_auth(&agent.host);
    hook.listen(&agent.host, 9000);
    agent.must(&["notify", "add", "ops", "http://127.0.0.1:9000/hook"]);
    agent.must(&["login", "-u", "ann", "-p", "pass", address]);
    let first = push(&registry, "one");
    registry.sign("app", &first);
    let compose = format!(
        "services:\n  web:\n    image: {address}/app:1\n    init: true\n    \
         x-shoal-image-update: notify\n    deploy: {{update_config: {{monitor: 1s}}}}\n"
    );
    let file = agent.file("compose.yml", &compose);
    let deploy = ["stack", "deploy", "--with-registry-auth", "-f", &file, "shop"];
    let page = || agent.must(&["exec", "shop_web.1", "cat", "/index.html"]);
    agent.must(&deploy);

    let _ = registry.put_index("app", "1", &first, "s390x");
    assert!(check(&agent).contains("has no variant for"), "{}", check(&agent));
    let own = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let _ = registry.put_index("app", "1", &first, own);
    assert_eq!(check(&agent).trim(), "current");

    let second = push(&registry, "two");
    let apply = ["image", "updates", "apply", "shop_web"];
    let refused = agent.expect_exit(1, &apply).stderr;
    assert!(refused.contains("sign"), "{refused}");

    agent.must(&["login", "--cluster", "-u", "ann", "-p", "pass", address]);
    let debug_image = format!("{address}/app@{second}");
    let debug = ["exec", "--image", &debug_image, "shop_web.1", "true"];
    let has_no_signature = |stderr: &String| stderr.contains("sign");
    until("the unsigned debug image is refused", || agent.ctl(&debug).stderr, has_no_signature);

    registry.sign("app", &second);
    assert_eq!(check(&agent).trim(), "available");
    let sent = until("the notification", || hook.requests("/hook"), |all| !all.is_empty());
    assert_eq!(sent[0].json()["images"][0]["digest"], second.as_str());
    let downloads = || registry.requests().matches("GET /v2/app/manifests").count();
    let before = downloads();
    assert_eq!((check(&agent).trim(), downloads()), ("available", before));
    agent.must(&debug);
    assert_eq!(page(), "one\n");
    agent.must(&apply);
    assert_eq!(page(), "two\n");

    registry.sign("app", &push(&registry, "moved"));
    let refused = agent.expect_exit(1, &apply).stderr;
    assert!(refused.contains("lacks the volume /data"), "{refused}");

    registry.sign("app", &push(&registry, "broken"));
    agent.expect_exit(1, &apply);
    assert!(check(&agent).starts_with("rejected"), "{}", check(&agent));
    let kept = agent.expect_exit(0, &[&deploy[..], &["--resolve-image=always"]].concat()).stderr;
    assert!(kept.contains("ctl image updates apply --retry shop_web"), "{kept}");
    assert_eq!(page(), "two\n");
}

//! Repairing damaged images.

use std::fs;

use serde_json::Value;
use shoal_tests::{Agent, Registry, serial_guard, skip, until};

#[test]
fn pulling_again_repairs_a_damaged_layer() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let (mut agent, mut registry) = (Agent::start(), Registry::new());
    registry.serve(&agent.host);
    agent.import_busybox();
    let name = format!("{}/app", registry.address());
    agent.must(&["tag", "busybox", &name]);
    agent.must(&["push", &name]);
    agent.must(&["run", "-d", "--name", "app", &name, "sleep", "1000"]);
    agent.must(&["exec", "app", "touch", "/written"]);
    let store = agent.dir().join("data/images");
    let layer = fs::read_dir(store.join("layers")).unwrap().next().unwrap().unwrap().path();

    // The pull itself notices a change, and the running container keeps its mount.
    fs::write(layer.join("fs/etc/group"), "").unwrap();
    agent.must(&["pull", &name]);
    let trash = || fs::read_dir(store.join("trash")).unwrap().count();
    until("the trash is empty", trash, |count| *count == 0);
    agent.must(&["exec", "app", "ls", "/bin/wc"]);
    agent.must(&["restart", "-t", "0", "app"]);
    assert!(agent.must(&["exec", "app", "cat", "/etc/group", "/written"]).contains("web"));

    // Damage that leaves no newer timestamp needs `verify`, whose result survives a restart.
    let description = fs::read(layer.join("layer.json")).unwrap();
    let blob: Value = serde_json::from_slice(&description).unwrap();
    let blob = blob["blob"]["digest"].as_str().unwrap().replace(':', "/");
    fs::write(store.join("blobs").join(blob), "damaged").unwrap();
    fs::write(layer.join("layer.json"), description).unwrap();
    agent.expect_exit(1, &["image", "verify"]);
    agent.kill("-TERM");
    agent.restart();
    let pinned = agent.must(&["image", "inspect", "-f", "{{index .RepoDigests 0}}", &name]);
    agent.must(&["pull", pinned.trim()]);
    assert_eq!(agent.must(&["image", "verify"]), "");
}

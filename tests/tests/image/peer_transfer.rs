//! Tests peer-to-peer image distribution between nodes.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fs;

use serde_json::json;
use shoal_proto::v1::ListImagesRequest;
use shoal_tests::{Agent, Registry, TestCluster, api_client, hello_tar, serial_guard, skip, until};

/// Deploys a service with the given image and `deploy` section.
fn deploy(agent: &Agent, image: &str, placement: &str) {
    let text = format!(
        "services:\n  web:\n    image: {image}\n    command: [/hello, web]\n    stop_grace_period: 0s\n    \
         deploy: {placement}\n"
    );
    let file = agent.file("app.yml", &text);
    agent.must(&["stack", "deploy", "-f", &file, "app", "--timeout", "60s"]);
}

fn one_each(names: &[&str]) -> BTreeMap<String, usize> {
    names.iter().map(|name| ((*name).to_owned(), 1)).collect()
}

#[test]
fn local_image_runs_on_all_nodes() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 2);
    let manager = &cluster.managers[0];
    manager.import_hello();
    deploy(manager, "shoal-hello", "{mode: global}");
    assert_eq!(cluster.tasks_per_node(manager), one_each(&["m1", "w1", "w2"]));
    let id = manager.must(&["images", "-q", "shoal-hello"]);
    for worker in &cluster.workers {
        assert_eq!(worker.must(&["images", "-q", "shoal-hello"]), id);
        assert_eq!(worker.must(&["image", "verify"]), "");
    }
    // Importing again creates a new version, which all nodes must receive.
    let changed = ["-c", "ENV A=b"];
    let archive = hello_tar().display().to_string();
    manager.must(&[&["import", &archive, "shoal-hello"][..], &changed].concat());
    deploy(manager, "shoal-hello", "{mode: global}");
    // The tag matters: a manager that has replicated the previous image lists that one too.
    let id = manager.must(&["images", "-q", "shoal-hello:latest"]);
    assert_eq!(id.lines().count(), 1, "{id}");
    until(
        "all nodes run the new image",
        || cluster.tasks_per_node(manager),
        |placements| placements.len() == 3,
    );
    for worker in &cluster.workers {
        // The previous image was pulled by digest and is still listed under the repository name.
        let ids = worker.must(&["images", "-q", "shoal-hello"]);
        assert!(ids.lines().any(|own| own == id.trim()), "{id} {ids}");
    }
}

#[test]
fn peers_supply_image_while_registry_is_down() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 2);
    let manager = &cluster.managers[0];
    let mut registry = Registry::new();
    // The registry listens on the manager's loopback interface, so other nodes cannot reach it.
    registry.serve(&manager.host);
    let layer = registry.scratch().join("hello.tar");
    fs::copy(hello_tar(), &layer).unwrap();
    let _digest = registry.put("hello", "1", &[layer], &json!({"Cmd": ["/hello", "web"]}));
    let image = format!("{}/hello:1", registry.address());
    deploy(manager, &image, "{mode: global}");
    assert_eq!(cluster.tasks_per_node(manager), one_each(&["m1", "w1", "w2"]));

    registry.stop();
    cluster.workers[1].must(&["rmi", "-f", &image]);
    manager.must(&["stack", "rm", "app"]);
    deploy(manager, &image, "{placement: {constraints: [node.hostname==w2]}}");
    assert_eq!(cluster.tasks_per_node(manager), one_each(&["w2"]));
}

#[test]
fn prune_keeps_rollback_images_and_emits_events() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_hello();
    // Use zero replicas so that no container references the images.
    deploy(&agent, "shoal-hello", "{replicas: 0}");
    let archive = hello_tar().display().to_string();
    agent.must(&["import", &archive, "shoal-hello", "-c", "ENV A=b"]);
    deploy(&agent, "shoal-hello", "{replicas: 0}");
    let prunable = || {
        api_client::call(&agent, async |mut client| {
            let request = ListImagesRequest { prunable: true, ..ListImagesRequest::default() };
            Ok(client.images.list_images(request).await?.into_inner().images.len())
        })
    };
    assert_eq!(prunable(), Some(0));
    let pruned = agent.ctl(&["system", "prune", "-af"]);
    assert!(pruned.code == 0 && pruned.stderr.contains("or their rollbacks: 2"), "{pruned:#?}");
    agent.must(&["service", "rollback", "app_web"]);
    agent.must(&["service", "scale", "app_web=1"]);
    assert_eq!(agent.running("app").len(), 1, "the untagged image should still run");

    agent.must(&["stack", "rm", "app"]);
    until("both images can be pruned", prunable, |count| *count == Some(2));
    let left = || {
        agent.must(&["image", "prune", "-af"]);
        agent.must(&["images", "-q"])
    };
    until("the images are pruned", left, String::is_empty);
    let events = || agent.must(&["events", "--since", "5m", "--until", "0s", "-f", "type=image"]);
    until("both delete events are emitted", events, |events| {
        events.matches("image delete sha256:").count() == 2
    });
    let untagged =
        agent.must(&["events", "--since", "5m", "--until", "0s", "-f", "image=shoal-hello"]);
    assert!(untagged.contains("image untag sha256:") && untagged.contains("node="), "{untagged}");
}

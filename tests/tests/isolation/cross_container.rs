//! Tests that an image or container cannot learn about or impersonate other workloads on its node.

use std::process::Command;

use serde_json::json;
use shoal_tests::{MountGuard, until};

use super::fixture::Lab;

#[test]
fn image_labels_cannot_impersonate_service() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let labels = json!({"com.docker.swarm.service.name": "web", "own": ""});
    let image = lab.image("labelled", json!({"Labels": labels}), |_| {});
    lab.agent.must(&["create", &image, "true"]);
    let found = |filter| lab.agent.must(&["ps", "-aq", "-f", filter]).lines().count();
    assert_eq!(["label=own", "label=com.docker.swarm.service.name=web"].map(found), [1, 0]);
}

#[test]
fn port_allocation_skips_port_used_by_another_containers_flow() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let (subnet, _) = lab.agent.host.address().rsplit_once('.').unwrap();
    let only = "net.ipv4.ip_local_port_range=40000 40000";
    lab.start("client", &["--sysctl", only], &["sleep", "600"]);
    // The query gets no response, so its flow stays open.
    lab.ctl(&["exec", "client", "nslookup", "-timeout=1", "name.", &format!("{subnet}.99")]);
    lab.start("next", &["-p", "40000-40001:53/udp"], &["sleep", "600"]);
    let ports = lab.agent.must(&["port", "next"]);
    assert!(ports.contains(":40001"), "{ports}");
}

#[test]
fn init_memory_does_not_leak_host_mounts() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&["given", "unrelated-mount"]);
    let other = MountGuard(share.join("unrelated-mount"));
    let mut mount = Command::new("mount");
    assert!(mount.args(["-t", "tmpfs", "tmpfs"]).arg(&other.0).status().unwrap().success());
    let script = "until head -c0 /proc/1/mem; do sleep 0.1; done; \
                  grep ' rw-p ' /proc/1/maps | while IFS='- ' read from to rest; do \
                  dd if=/proc/1/mem bs=4096 skip=$((0x$from / 4096)) count=$(((0x$to - 0x$from) / 4096)); \
                  done | strings";
    let given = format!("{text}/given:/given:private");
    let memory = lab
        .run(
            &["--init", "--cgroupns=host", "-v", &given, "--tmpfs", "/given/in"],
            &["sh", "-c", script],
        )
        .stdout;
    assert!(memory.contains("/given"), "cannot read init's memory");
    assert!(!memory.contains("unrelated-mount"));
}

#[test]
fn shared_namespace_does_not_follow_reused_container_name() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let kinds = ["pid", "network"];
    lab.start("db", &[], &["sleep", "600"]);
    for kind in kinds {
        let shared = format!("--{kind}=container:db");
        lab.agent.must(&["create", "--name", kind, &shared, &lab.base_image(), "true"]);
        lab.agent.must(&["start", "-a", kind]);
    }
    lab.agent.must(&["rm", "-f", "db"]);
    lab.start("db", &[], &["sleep", "600"]);
    for kind in kinds {
        assert_ne!(lab.ctl(&["start", kind]).code, 0, "{kind}");
    }
}

/// Deploys a stack of one service that sleeps.
fn deploy(lab: &Lab, stack: &str, service: &str, more: &str) {
    let sleeps = format!("image: {}, command: sleep 600, stop_grace_period: 0s", lab.base_image());
    let file =
        lab.agent.file("app.yml", &format!("services: {{'{service}': {{{sleeps}, {more}}}}}"));
    lab.agent.must(&["stack", "deploy", "-f", &file, stack]);
}

#[test]
fn shared_namespace_does_not_follow_name_to_another_stack() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    deploy(&lab, "test", "db", "");
    lab.agent.must(&["create", "--name", "tool", "--pid=container:db", &lab.base_image(), "true"]);
    lab.agent.must(&["restart", "db"]);
    lab.agent.must(&["start", "-a", "tool"]);
    lab.agent.must(&["stack", "rm", "test"]);
    for (stack, service) in [("shop", "db"), ("other", "test_db")] {
        deploy(&lab, stack, service, "");
        assert_ne!(lab.ctl(&["start", "tool"]).code, 0, "{service}");
    }
}

#[test]
fn task_id_prefix_cannot_impersonate_service() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    deploy(&lab, "other", "web", "");
    let name = &lab.agent.must(&["ps", "-q"])[..3];
    lab.agent.must(&["exec", name, "true"]);
    deploy(&lab, "shop", name, "deploy: {replicas: 0}");
    assert_ne!(lab.ctl(&["exec", name, "true"]).code, 0);
    assert_ne!(lab.run(&[&format!("--pid=container:{name}")], &["true"]).code, 0);
}

#[test]
fn pull_by_digest_does_not_move_tag() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let [good, evil] = ["good", "evil"].map(|who| lab.image(who, json!({"User": who}), |_| {}));
    let inspect = |image: &str, what| lab.agent.must(&["image", "inspect", "-f", what, image]);
    let pinned = inspect(&evil, "{{index .RepoDigests 0}}");
    let (_, digest) = pinned.trim().split_once('@').unwrap();
    lab.agent.must(&["pull", &format!("{good}:latest@{digest}")]);
    assert_eq!(inspect(&good, "{{.Config.User}}"), "good\n");
}

#[test]
fn task_keeps_files_when_tag_moves() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let newer = lab.image("newer", json!({"Env": ["IS=newer"]}), |_| {});
    deploy(&lab, "shop", "db", "pull_policy: never");
    lab.agent.must(&["exec", "db", "sh", "-c", "echo kept >/file"]);
    lab.agent.must(&["tag", &newer, &lab.base_image()]);
    lab.agent.must(&["restart", "db"]);
    let output = || lab.ctl(&["exec", "db", "sh", "-c", "cat /file || echo $IS"]).stdout;
    assert_eq!(output(), "kept\n");
    lab.agent.must(&["service", "update", "--force", "shop_db"]);
    until("the task runs the newer image", output, |output| output == "newer\n");
}

#[test]
fn scaling_up_old_image_does_not_revert_tag() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    deploy(&lab, "shop", "db", "pull_policy: always");
    let layer = lab.agent.file("empty.tar", &"\0".repeat(1024));
    lab.agent.must(&["pull", &lab.publish("box", &json!({"User": "newer"}), layer.into())]);
    lab.agent.must(&["service", "scale", "shop_db=2"]);
    assert_eq!(
        lab.agent.must(&["image", "inspect", "-f", "{{.Config.User}}", &lab.base_image()]),
        "newer\n"
    );
}

#[test]
fn global_service_reuses_volumes_when_node_is_eligible_again() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let placement = "placement: {constraints: [node.labels.db!=no]}";
    deploy(&lab, "shop", "db", &format!("volumes: [/data], deploy: {{mode: global, {placement}}}"));
    lab.agent.must(&["exec", "db", "touch", "/data/kept"]);
    let node = lab.agent.must(&["node", "ls", "-q"]);
    lab.agent.must(&["node", "update", "--label-add", "db=no", node.trim()]);
    until("the task has stopped", || lab.agent.must(&["ps", "-q"]), String::is_empty);
    deploy(&lab, "shop", "db", "volumes: [/data], deploy: {mode: global}");
    assert_eq!(lab.agent.must(&["exec", "db", "ls", "/data"]), "kept\n");
}

/// The agent can exit at any time, and a local user's process could reuse its PID.
#[test]
fn shim_does_not_reference_agent_pid() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    lab.start("db", &["--ipc=shareable"], &["sleep", "600"]);
    let shared = ["--pid=container:db", "--ipc=container:db", "--network=container:db"];
    lab.start("tool", &shared, &["sleep", "600"]);
    let agent_fd_dir = format!("/proc/{}/fd", lab.agent.pid());
    for (dir, file) in
        [("/proc".into(), "cmdline"), (lab.agent.dir().join("run/containers"), "plan.json")]
    {
        let entries = std::fs::read_dir(dir).unwrap().flatten();
        let texts: Vec<_> = entries
            .filter_map(|entry| std::fs::read_to_string(entry.path().join(file)).ok())
            .collect();
        assert!(!texts.is_empty());
        assert_eq!(texts.iter().find(|text| text.contains(&agent_fd_dir)), None);
    }
}

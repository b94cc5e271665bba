//! What an image or a container learns of the others on its node, and how it passes for one.

use std::process::Command;

use serde_json::json;
use shoal_tests::Mounted;

use crate::lab::Lab;

#[test]
fn no_image_passes_for_a_service_by_its_labels() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let labels = json!({"com.docker.swarm.service.name": "web", "own": ""});
    let image = lab.image("labelled", json!({"Labels": labels}), |_| {});
    lab.agent.must(&["create", &image, "true"]);
    let found = |filter| lab.agent.must(&["ps", "-aq", "-f", filter]).lines().count();
    assert_eq!(["label=own", "label=com.docker.swarm.service.name=web"].map(found), [1, 0]);
}

#[test]
fn no_port_is_picked_where_answers_come_for_another_container() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (subnet, _) = lab.agent.host.address().rsplit_once('.').unwrap();
    let only = "net.ipv4.ip_local_port_range=40000 40000";
    lab.start("client", &["--sysctl", only], &["sleep", "600"]);
    // Nobody answers.
    lab.ctl(&["exec", "client", "nslookup", "-timeout=1", "name.", &format!("{subnet}.99")]);
    lab.start("next", &["-p", "40000-40001:53/udp"], &["sleep", "600"]);
    let ports = lab.agent.must(&["port", "next"]);
    assert!(ports.contains(":40001"), "{ports}");
}

#[test]
fn the_hosts_mounts_are_not_in_the_memory_of_a_containers_init() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, text) = lab.share(&["given", "of-somebody-else"]);
    let other = Mounted(share.join("of-somebody-else"));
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
    assert!(memory.contains("/given"), "its memory was not read");
    assert!(!memory.contains("of-somebody-else"));
}

#[test]
fn no_container_enters_the_next_with_the_name_of_the_one_that_it_has_shared() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let kinds = ["pid", "network"];
    lab.start("db", &[], &["sleep", "600"]);
    for kind in kinds {
        let shared = format!("--{kind}=container:db");
        lab.agent.must(&["create", "--name", kind, &shared, &lab.plain(), "true"]);
        lab.agent.must(&["start", "-a", kind]);
    }
    lab.agent.must(&["rm", "-f", "db"]);
    lab.start("db", &[], &["sleep", "600"]);
    for kind in kinds {
        assert_ne!(lab.ctl(&["start", kind]).code, 0, "{kind}");
    }
}

//! `ctl port-forward` from outside the cluster.

use shoal_tests::{Laptop, TestCluster};

/// Sends 2 MB, closes the sending side, and expects the checksum back. Repeats that after the tasks
/// have been replaced.
const SCRIPT: &str = r#"
mkfifo out
ctl port-forward sum 7000:9000 7001:1 >out 2>errors &
trap "kill $!" EXIT
head -2 out
head -c 2000000 /dev/urandom >data
answers() {
    for _ in $(seq 300); do
        [ "$(busybox nc 127.0.0.1 7000 <data)" != "$(md5sum <data)" ] || return 0
        sleep 0.1
    done
    cat errors; false
}
answers
ctl service update -q --force sum
answers
busybox nc 127.0.0.1 7001 </dev/null || true
for _ in $(seq 300); do ! grep 'localhost:1 ' errors || break; sleep 0.1; done
"#;

#[test]
fn forwards_to_a_service_on_another_node() {
    if shoal_tests::skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 1);
    let manager = &cluster.managers[0];
    manager.import_busybox();
    let create = "service create -q --name sum --replicas 2 --constraint node.role==worker \
                  --stop-signal KILL --update-parallelism 2 --update-monitor 100ms busybox nc -ll -p 9000 -e md5sum";
    manager.must(&create.split(' ').collect::<Vec<_>>());
    let mut laptop = Laptop::new(cluster.switch.host(50));
    laptop.set_env("SHOAL_HOST", &manager.api_url());
    laptop.set_env("SHOAL_TOKEN", &manager.create_token("admin", &["--role", "admin"]));

    let output = laptop.shell(SCRIPT);
    assert!(output.contains("Forwarding 127.0.0.1:7000 to sum:9000"), "{output}");
    assert!(output.contains("Connection refused"), "{output}");
    let missing = laptop.ctl(&["port-forward", "missing", "7002"]);
    assert!(missing.stderr.contains("no such container"), "{missing:?}");
}

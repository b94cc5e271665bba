//! Volumes whose data is no longer where it was.

use std::fs;

use shoal_tests::{TestCluster, serial_guard, skip, until};

use super::project::*;

#[test]
fn unmounted_or_replaced_data_is_rejected_until_it_is_adopted() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_separate_files(1, 0);
    let m1 = &cluster.managers[0];
    let on_host =
        |script| assert!(m1.on_node("sh").args(["-ec", script]).status().unwrap().success());
    on_host("mkdir /srv/disk; mount -t tmpfs disk /srv/disk");
    let volumes = "plain: {}, disk: {driver_opts: {type: none, o: bind, device: /srv/disk}}";
    compose(m1, &[("a", 1, "disk:/d"), ("b", 1, "plain:/d")], volumes);
    ctl(m1, DEPLOY);
    ctl(m1, "service scale t_a=0 t_b=0");
    on_host("umount /srv/disk");
    let data = m1.dir().join("data/volumes/t_plain/_data");
    fs::remove_dir(&data).unwrap();
    fs::create_dir(&data).unwrap();

    ctl(m1, "service scale -d t_a=1 t_b=1");
    let tasks = || ctl(m1, "stack ps --no-trunc t").stdout;
    until("both tasks are rejected", tasks, |tasks| {
        tasks.contains("no longer mounted at /srv/disk") && tasks.contains("t_plain was replaced")
    });
    let node = || ctl(m1, "node inspect --format api m1").stdout;
    until("the node has reported both", node, |node| {
        node.matches("\"displaced\": true").count() == 2
    });
    for (service, volume) in [("t_a", "t_disk"), ("t_b", "t_plain")] {
        ctl(m1, &format!("volume adopt {volume} --node m1"));
        ctl(m1, &format!("service restart -d {service}"));
    }
    expect(m1, "t_a", "/d/f", "");
    expect(m1, "t_b", "/d/f", "");
}

//! Several replicas on one writable volume.

use shoal_tests::{TestCluster, serial_guard, skip, until};

use super::project::*;

#[test]
fn replicas_share_or_own_volumes_as_chosen() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_separate_files(1, 1);
    let m1 = &cluster.managers[0];
    let choices = ["x-shoal-replicas: shared", "x-shoal-replicas: separate"];
    let services = [("app", 2, "uploads:/d"), ("web", 1, "uploads:/d:ro"), ("db", 1, "data:/d")];
    compose(m1, &services, "uploads: {}, data: {}");
    refused(m1, DEPLOY, &choices);
    compose(m1, &services, "uploads: {x-shoal-replicas: shared}, data: {}");
    ctl(m1, DEPLOY);
    write(m1, "t_app.1", "/d/f", "photo");
    expect(m1, "t_app.2", "/d/f", "photo");
    expect(m1, "t_web", "/d/f", "photo");

    write(m1, "t_db.1", "/d/f", "one");
    refused(m1, "service scale t_db=2", &["t_data", "--volume-replicas"]);
    ctl(m1, "service scale --volume-replicas separate t_db=2");
    expect(m1, "t_db.2", "/d/f", "");
    write(m1, "t_db.2", "/d/f", "two");

    // The choice and each slot's volume outlive the stack.
    ctl(m1, "stack rm t");
    compose(m1, &[("db", 2, "data:/d")], "data: {}");
    ctl(m1, DEPLOY);

    // The slot on the lost node does not start on the other slot's volume.
    cluster.switch.plug(2, false);
    expect_pending(m1, "t_db", &["t_data", "w1"]);
    cluster.switch.plug(2, true);
    expect_node(m1, "w1", "Ready");
    expect(m1, "t_db.1", "/d/f", "one");
    expect(m1, "t_db.2", "/d/f", "two");

    ctl(m1, "stack rm -v --force t");
    let names = || ctl(m1, "volume ls --all-nodes -q").stdout;
    until("the deleted volumes have no records", names, |names| names == "t_uploads\n");
}

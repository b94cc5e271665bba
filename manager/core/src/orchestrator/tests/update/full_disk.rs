//! Tests of updates on a node whose disk is full.

use shoal_proto::v1::DiskUserKind;

use super::*;
use crate::testing::{disk_user, with_full_disk};

#[test]
fn slot_that_fills_the_disk_goes_first_and_stops_first() {
    let order = UpdateOrder::StartFirst.into();
    let mut script = Script::new(2, UpdateConfig { order, ..config() });
    let id = newest(&script.cluster, "web.2");
    let mut writer = Task::clone(script.cluster.store.task(id).unwrap());
    writer.status.container_id = id.to_string();
    let layer = disk_user(DiskUserKind::WritableLayer, "web.2", 100, &[&writer]);
    script.cluster.put(writer);
    script.cluster.put(with_full_disk(node(1), vec![layer]));

    script.deploy("app:2");
    place(&mut script.cluster);
    let new = script.cluster.store.task(newest(&script.cluster, "web.2")).unwrap();
    script.cluster.put(crate::testing::placed(Task::clone(new), 1, TaskState::Ready));
    script.reconcile();

    script.assert_state("1:1 2:1 stopping 2:2 ready, updating");
}

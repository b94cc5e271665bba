//! Tests of the tasks that a node with a full disk accepts.

use TaskState::{Failed, Running, Shutdown};
use shoal_proto::v1::DiskUserKind::{Logs, Volume, WritableLayer};

use super::*;
use crate::testing::{disk_user, with_full_disk};

const MINOR_MIB: u64 = 11;

#[test]
fn full_node_accepts_what_frees_space_or_stops_nothing() {
    // The old task on the full node 1, what it has there in MiB, and whether the new task is an
    // update. Then the new task's node without and with a second node, or 0 if it waits.
    let cases = [
        ("update discards a layer", Running, Some((WritableLayer, 100)), true, [1, 2]),
        ("update discards a log", Running, Some((Logs, 100)), true, [1, 2]),
        ("update of a stopped service", Shutdown, Some((WritableLayer, 100)), true, [1, 2]),
        ("update frees too little", Running, Some((WritableLayer, 1)), true, [0, 2]),
        ("update of a minor user", Running, Some((Logs, MINOR_MIB)), true, [0, 2]),
        ("update keeps a volume", Running, Some((Volume, 100)), true, [0, 2]),
        ("node has not reported", Running, None, true, [0, 2]),
        ("update of a crashed task", Failed, Some((Volume, 100)), true, [1, 2]),
        ("start keeps the layer", Shutdown, Some((WritableLayer, 100)), false, [1, 2]),
        ("restart after a crash", Failed, Some((WritableLayer, 100)), false, [0, 2]),
    ];
    for (case, state, usage, is_update, expected) in cases {
        for (nodes, expected) in (1..).zip(expected) {
            let mut cluster = Cluster::default();
            let mut web = service(1, "web", 1);
            web.run.last_task_version = if state == Shutdown { u64::MAX } else { 0 };
            cluster.put(web.clone());
            let mut old = placed(task(1, &web, 1), 1, state);
            old.status.container_id = old.id.to_string();
            old.desired = if state == Running { Running } else { Shutdown };

            let user = usage.map(|(kind, size)| disk_user(kind, "", size, &[&old]));
            let other = disk_user(Volume, "other", 20 * MINOR_MIB, &[]);
            let mut full = with_full_disk(node(1), [other].into_iter().chain(user).collect());
            full.status.warnings.take_if(|_| usage.is_none());
            cluster.put(full);
            (2..=nodes).for_each(|number| drop(cluster.put(node(number))));

            let mut next = after(2, &web, &old);
            next.spec_version += u64::from(is_update);
            next.predecessors[0].same_spec = !is_update;
            cluster.put(old);
            cluster.put(next);
            schedule(&mut cluster);

            let found = cluster.task(2).node.map_or(0, |node| node.bits());
            assert_eq!(found, expected, "{case}, with {nodes} nodes");
        }
    }
}

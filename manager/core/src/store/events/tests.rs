//! Tests for event recording and retention.

use shoal_proto::api::time::timestamp;

use super::*;
use crate::store::Change;
use crate::testing::{Cluster, node, placed, service, task};

/// Commits an object and records its events.
fn put(cluster: &mut Cluster, author: Option<&str>, object: impl Into<Object>) {
    let events = cluster.put(object);
    let author = author.map(|user| Author {
        user: user.to_owned(),
        node: "m1".to_owned(),
        ..Author::default()
    });
    cluster.store.record_history(&Origin { time: timestamp(cluster.now), author }, &events);
}

/// Renders the entries after `after` as `KIND ACTION NAME ATTRIBUTE=VALUE…`.
fn rendered(store: &Store, after: u64) -> Vec<String> {
    let entries = store.history(after);
    let line = |entry: &Arc<HistoryEntry>| {
        let mut line = format!("{} {} {}", entry.kind, entry.action, entry.name);
        for HistoryAttribute { name, value } in &entry.attributes {
            line += &format!(" {name}={value}");
        }
        line
    };
    entries.iter().map(line).collect()
}

#[test]
fn records_new_oom_kills_before_the_exit() {
    let mut cluster = Cluster::default();
    let state = ClusterState { protocol: shoal_proto::PROTOCOL_VERSION, ..Default::default() };
    cluster.put(crate::store::Cluster { meta: Default::default(), state });
    let web = service(1, "web", 1);
    cluster.put(node(1));
    cluster.put(web.clone());
    cluster.put(placed(task(1, &web, 1), 1, TaskState::Running));

    for (count, state) in [(2, TaskState::Running), (2, TaskState::Running), (3, TaskState::Failed)]
    {
        let mut status = cluster.task(1).status.clone();
        status.set_state(state);
        let kills = status.oom_kills.get_or_insert_default();
        (kills.count, kills.memory_limit_bytes, kills.reached_limit) = (count, 32 << 20, true);
        let events = cluster.apply(vec![Change::Report { task: cluster.task(1).id, status }]);
        cluster
            .store
            .record_history(&Origin { time: timestamp(cluster.now), author: None }, &events);
    }
    let expected = [
        "task oom web.1 service=web node=node-1 kills=2 cause=limit memoryLimit=32MiB",
        "task oom web.1 service=web node=node-1 kills=1 cause=limit memoryLimit=32MiB",
        "task die web.1 service=web node=node-1 state=failed",
    ];
    assert_eq!(rendered(&cluster.store, 0), expected);
}

#[test]
fn service_update_names_what_has_changed() {
    type Edit = fn(&mut Service);
    fn container(service: &mut Service) -> &mut shoal_proto::v1::ContainerSpec {
        crate::testing::task_spec_of(service).container.get_or_insert_default()
    }
    let cases: [(Edit, &[&str]); 4] = [
        (|web| container(web).env.push("KEY=secret".to_owned()), &["changed=environment"]),
        (|web| container(web).tty = true, &["changed=other settings"]),
        (|web| container(web).image = "app:2".to_owned(), &["image.old=app:1 image.new=app:2"]),
        (|web| web.update.started_version = 7, &[]),
    ];
    for (edit, expected) in cases {
        let mut cluster = Cluster::default();
        let state = ClusterState { protocol: shoal_proto::PROTOCOL_VERSION, ..Default::default() };
        cluster.put(crate::store::Cluster { meta: Default::default(), state });
        let mut web = service(1, "web", 1);
        cluster.put(web.clone());
        edit(&mut web);
        put(&mut cluster, None, web);

        let expected = expected.iter().map(|details| format!("service update web {details}"));
        assert_eq!(rendered(&cluster.store, 0), Vec::from_iter(expected));
    }
}

#[test]
fn records_task_lifecycle() {
    let mut cluster = Cluster::default();
    put(&mut cluster, Some("alice"), node(1));
    let web = service(1, "web", 1);
    put(&mut cluster, Some("alice"), web.clone());
    for state in [TaskState::Pending, TaskState::Starting, TaskState::Running, TaskState::Failed] {
        let mut task = placed(task(1, &web, 2), 1, state);
        if state == TaskState::Failed {
            task.status.exit_code = Some(3);
            task.status.error = "exit code 3".to_owned();
        }
        put(&mut cluster, None, task);
    }
    let mut long = placed(task(2, &web, 3), 1, TaskState::Failed);
    long.status.error = "é".repeat(3000);
    put(&mut cluster, None, placed(task(2, &web, 3), 1, TaskState::Running));
    put(&mut cluster, None, long);
    let last = cluster.store.history(0).last().unwrap().clone();
    assert!(
        last.attributes.iter().all(|attribute| attribute.value.len() <= MAX_VALUE_LEN),
        "{last:?}"
    );
    let expected = [
        "node create node-1 role=worker",
        "service create web image=app:1",
        "task create web.2 service=web node=node-1",
        "task start web.2 service=web node=node-1",
        "task die web.2 service=web node=node-1 state=failed exitCode=3 error=exit code 3",
    ];
    assert_eq!(rendered(&cluster.store, 0)[..5], expected);
    assert_eq!(rendered(&cluster.store, 3)[..2], expected[3..]);
    assert!(rendered(&cluster.store, u64::MAX).is_empty());
    let author = cluster.store.history(0)[1].author.clone().unwrap();
    assert_eq!((&*author.user, &*author.node), ("alice", "m1"));
    // A task's exit has no author.
    assert_eq!(cluster.store.history(0)[4].author, None);
}

#[test]
fn records_untag_and_delete_for_removed_images() {
    let mut cluster = Cluster::default();
    put(&mut cluster, None, node(1));
    let image = RemovedImage {
        id: "sha256:5ca1ab1e".to_owned(),
        untagged: vec!["app:1".to_owned(), "app:2".to_owned()],
        deleted: true,
        reason: "the disk is nearly full".to_owned(),
    };
    let own = Arc::clone(cluster.store.nodes().next().unwrap());
    let entries = removed_image(&own, &image, timestamp(cluster.now));
    let changes: Vec<_> = entries.map(|entry| Change::RecordEvent(Box::new(entry))).collect();
    // Round-trip through the Raft log format.
    let wire = changes.iter().map(shoal_proto::v1::Change::from);
    let read: Vec<Change> = wire.map(|change| change.try_into().unwrap()).collect();
    assert_eq!(read, changes);
    cluster.apply(read);
    let end = "node=node-1 reason=the disk is nearly full";
    let expected = [("untag", "app:1"), ("untag", "app:2"), ("delete", "")];
    let expected = expected.map(|(action, name)| format!("image {action} {name} {end}"));
    assert_eq!(rendered(&cluster.store, 1), expected);
    assert_eq!(cluster.store.history(0).last().unwrap().number, 4);
}

#[test]
fn user_changes_are_kept_longer_and_history_survives_restore() {
    let mut cluster = Cluster::default();
    put(&mut cluster, Some("alice"), service(1, "web", 1));
    put(&mut cluster, None, service(2, "db", 1));
    cluster.now += RETENTION;
    put(&mut cluster, None, service(3, "api", 1));
    assert_eq!(rendered(&cluster.store, 0).len(), 3);
    cluster.now += Duration::from_secs(1);
    put(&mut cluster, None, service(4, "cache", 1));
    let expected = ["service create web", "service create api", "service create cache"];
    let expected = expected.map(|line| format!("{line} image=app:1"));
    assert_eq!(rendered(&cluster.store, 0), expected);
    let mut restored = Store::restore(cluster.store.snapshot()).unwrap();
    assert_eq!(rendered(&restored, 0), expected);
    let events = restored.apply(100, Vec::new()).unwrap();
    restored.record_history(&Origin::default(), &events);
    assert_eq!(restored.history(0).last().unwrap().number, 4);
}

#[test]
fn image_events_do_not_evict_other_events() {
    let mut cluster = Cluster::default();
    put(&mut cluster, None, service(1, "web", 1));
    let time = timestamp(cluster.now);
    for _ in 0..=MAX_ENTRIES {
        let entry = HistoryEntry { kind: IMAGE.to_owned(), time: Some(time), ..Default::default() };
        cluster.store.history.add(entry);
    }
    cluster.store.history.expire(&time);
    let kept = cluster.store.history(0);
    assert_eq!((kept.len(), kept[0].name.as_str()), (MAX_ENTRIES + 1, "web"));
}

#[test]
fn failures_are_kept_for_a_week_and_a_crash_loop_evicts_no_incident() {
    let mut cluster = Cluster::default();
    let web = service(1, "web", 1);
    put(&mut cluster, None, node(1));
    put(&mut cluster, None, web.clone());
    let mut down = node(1);
    down.status.set_state(shoal_proto::v1::NodeState::Down);
    put(&mut cluster, None, down);
    for (id, state) in [(1, TaskState::Complete), (2, TaskState::Failed)] {
        put(&mut cluster, None, placed(task(id, &web, 1), 1, TaskState::Running));
        put(&mut cluster, None, placed(task(id, &web, 1), 1, state));
    }
    let failure = cluster.store.history(0).pop().unwrap();
    for _ in 0..MAX_OLD_FAILURES {
        cluster.store.history.add((*failure).clone());
    }

    let mut store = Store::restore(cluster.store.snapshot()).unwrap();
    store.history.expire(&timestamp(cluster.now + FAILURE_RETENTION));
    let mut kept = rendered(&store, 0);
    assert_eq!(kept.len(), 1 + MAX_OLD_FAILURES);
    kept.dedup();
    let expected = [
        "node update node-1 state.old=ready state.new=down",
        "task die web.1 service=web node=node-1 state=failed",
    ];
    assert_eq!(kept, expected);
    store.history.expire(&timestamp(cluster.now + FAILURE_RETENTION + RETENTION));
    assert_eq!(store.history(0).len(), 1);
}

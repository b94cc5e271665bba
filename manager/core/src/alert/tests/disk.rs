//! Tests of what the disk alerts name and recommend.

use shoal_proto::v1::{DiskHolder, DiskUser, DiskUserKind as Kind, RunState};

use super::*;
use crate::testing::{disk_user, placed, with_full_disk};

#[test]
fn full_disk_alert_names_the_largest_users_and_their_commands() {
    let web = service(1, "web", 1);
    let mut stopped = service(2, "idle", 1);
    stopped.run.set_state(RunState::Stopped);
    let running = placed(task(1, &web, 1), 1, TaskState::Running);
    let ended = placed(task(2, &stopped, 1), 1, TaskState::Shutdown);
    let elsewhere = placed(task(3, &web, 2), 2, TaskState::Running);

    let layer = |task: &Task| disk_user(Kind::WritableLayer, "web.1", 200, &[task]);
    let volume = |tasks: &[&Task]| DiskUser {
        stack: "app".to_owned(),
        ..disk_user(Kind::Volume, "app_data", 200, tasks)
    };
    let prunable = |kind| DiskUser { reclaimable_bytes: 50 << 20, ..disk_user(kind, "", 50, &[]) };
    let standalone = DiskUser {
        holders: vec![DiskHolder { name: "box".to_owned(), ..DiskHolder::default() }],
        ..disk_user(Kind::Logs, "box", 200, &[])
    };
    let remove = "ctl volume rm --node node-1 app_data";
    let look = "ctl system df -v --all-nodes";

    let cases: [(Vec<DiskUser>, &str, &[&str]); 10] = [
        (vec![layer(&running)], "layer of web.1 (200MiB)", &["ctl service restart web"]),
        (
            vec![layer(&running), prunable(Kind::BuildCache)],
            "(200MiB), the build cache (50MiB)",
            &["ctl build prune --all", "ctl service restart web"],
        ),
        (
            vec![layer(&ended)],
            "layer",
            &["ctl service update --force --detach idle", "ctl service start idle"],
        ),
        (
            vec![volume(&[&ended, &running])],
            "volume app_data of stack app (200MiB)",
            &["ctl exec web.1 rm /data/FILE", "ctl service rm idle web", remove],
        ),
        (vec![volume(&[])], "volume app_data", &[remove]),
        (vec![standalone], "the logs of box", &["ctl rm --force box"]),
        (vec![prunable(Kind::Images)], "images (50MiB)", &["ctl image prune --all"]),
        (vec![disk_user(Kind::Images, "", 200, &[])], "images", &[look]),
        (
            vec![disk_user(Kind::Other, "", 900, &[]), layer(&running)],
            "other files (900MiB)",
            &["du -x", "ctl service restart web"],
        ),
        // A node cannot recommend a command for a task of another node.
        (vec![layer(&elsewhere)], "layer", &[look]),
    ];
    for (users, named, commands) in cases {
        let mut fixture = Fixture::new();
        fixture.cluster.put(with_full_disk(node(1), users));
        fixture.cluster.put(node(2));
        fixture.cluster.put(web.clone());
        fixture.cluster.put(stopped.clone());
        for task in [&running, &ended, &elsewhere] {
            fixture.cluster.put(task.clone());
        }

        assert_eq!(fixture.after(0), ["disk_full"]);
        let alert = fixture.cluster.store.alerts().next().unwrap();
        assert!(alert.summary.contains(named), "{}", alert.summary);
        assert_eq!(Vec::from_iter(alert.next_step.split('`').skip(1).step_by(2)), commands);
    }
}

#[test]
fn warning_advises_no_deletion_from_a_minor_volume() {
    for (mebibytes, is_advised) in [(40, false), (200, true)] {
        let images = disk_user(Kind::Images, "", 350, &[]);
        let volume = disk_user(Kind::Volume, "data", mebibytes, &[]);
        let mut node = with_full_disk(node(1), vec![images, volume]);
        node.status.unschedulable_reason = None;
        node.status.warnings.get_or_insert_default().disk = "has used 90%".to_owned();

        let mut fixture = Fixture::new();
        fixture.cluster.put(node);
        assert_eq!(fixture.after(0), ["disk_nearly_full"]);
        let step = &fixture.cluster.store.alerts().next().unwrap().next_step;
        assert_eq!(step.contains("ctl volume rm"), is_advised, "{step}");
    }
}

#[test]
fn names_that_arrive_late_are_announced_once() {
    let mut fixture = Fixture::new();
    let mut report = |mebibytes: Option<u64>| {
        let user = mebibytes.map(|size| disk_user(Kind::Volume, "data", size, &[]));
        fixture.cluster.put(with_full_disk(node(1), user.into_iter().collect()));
        fixture.after(600);
        fixture.after(600);
        fixture.deliver().len()
    };
    assert_eq!([report(None), report(Some(100)), report(Some(200))], [1, 1, 0]);
}

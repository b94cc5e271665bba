//! Backs up and restores a database that also has an anonymous volume.

use shoal_proto::v1::{BackupPolicy, VolumeOperationKind};

use crate::consequence::{Origin, Request, review};
use crate::operation::stack_restore::tests::Site;
use crate::operation::stack_restore::{self, Requester};
use crate::store::{Change, Changes};
use crate::volume_operation::{self, backup};

const GAP: &str = "leaves out anonymous volumes of service app_db";

fn add_anonymous_volume(site: &mut Site) {
    let task = site
        .0
        .store
        .tasks()
        .find(|task| task.is_live() && &*task.service_name == "app_db")
        .unwrap();
    let mut status = task.status.clone();
    status.anonymous_volumes.push("anonymous".to_owned());
    let report = Change::Report { task: task.id, status };
    site.0.apply(vec![report]);
}

fn count_gaps(warnings: &[String]) -> usize {
    warnings.iter().filter(|warning| warning.contains(GAP)).count()
}

#[test]
fn backup_and_restore_of_a_volume_name_the_anonymous_volumes_of_its_users() {
    let (mut site, _) = Site::new();
    add_anonymous_volume(&mut site);

    for (name, expected) in [("app_data", 1), ("app_files", 0)] {
        for origin in [Origin::Edit, Origin::Restore] {
            let volume = site.volume(name);
            let verdict = site.0.with(|store, context| {
                let changes = &mut Changes::default();
                if origin == Origin::Edit {
                    backup::begin(store, volume, BackupPolicy::default(), "", context, changes)
                        .unwrap();
                } else {
                    let node = volume.node.unwrap();
                    let restore =
                        volume_operation::new(VolumeOperationKind::Restore, node, context);
                    volume_operation::start(store, volume, &restore, context, changes).unwrap();
                }
                review(store, changes, Request::new(origin)).unwrap()
            });
            assert_eq!(count_gaps(&verdict.warnings), expected, "{name} in {origin:?}");
        }
    }
}

#[test]
fn stack_restore_names_an_anonymous_volume_once_unless_it_keeps_the_data() {
    let (mut site, mut point) = Site::new();
    add_anonymous_volume(&mut site);
    point.store = site.0.store.clone();

    for (keep_data, expected) in [(false, 1), (true, 0)] {
        let requester = Requester { keep_data, ..Requester::default() };
        let (started, _) = site.0.propose(|store, context, changes| {
            stack_restore::start(store, (&point, ""), requester, context, changes)
        });
        assert_eq!(count_gaps(&started.unwrap().warnings), expected);
    }
}

//! Restores a database that also writes to network storage.

use shoal_proto::v1::{Mount, MountType};

use crate::restore::stack_restore::tests::{Site, app};
use crate::restore::stack_restore::{self, Requester};
use crate::testing::declared;

#[test]
fn stack_restore_names_network_storage_once_unless_it_keeps_the_data() {
    let (mut site, mut point) = Site::new();
    let mut spec = app(2);
    let task = declared(&mut spec, "db").task.get_or_insert_default();
    task.container.get_or_insert_default().mounts.push(Mount {
        r#type: MountType::Bind.into(),
        source: "/mnt/nas".into(),
        target: "/nas".into(),
        shared_storage: true,
        ..Mount::default()
    });
    site.deploy(&spec);
    point.store = site.0.store.clone();

    for (keep_data, expected) in [(false, 1), (true, 0)] {
        let requester = Requester { keep_data, dry_run: true, ..Requester::default() };
        let (started, _) = site.0.propose(|store, context, changes| {
            stack_restore::start(store, (&point, ""), requester, context, changes)
        });
        let warnings = started.unwrap().warnings;
        let gaps = warnings.iter().filter(|warning| warning.contains("leaves out path /mnt/nas"));
        assert_eq!(gaps.count(), expected, "{warnings:?}");
    }
}

//! A restore replays only the log that the volume's node has signed while it held the volume.

use shoal_proto::v1::{ClusterRecovery, RecoveredVolume, SnapshotChoice};
use shoal_proto::volume::wal::Part;

use super::*;
use crate::restore::recovery::{Listings, SnapshotConflict, choose_log};
use crate::restore::replay::Archive;
use crate::store::Object;

const LOCATION: &str = "/backups/data";

/// Returns a part of the chain "a" that the key `number` has signed.
fn part(site: &Site, id: &str, number: u8, (start, end): (u64, u64)) -> VolumeSnapshot {
    let part =
        Part { chain: "a".to_owned(), start, end, until: site.cluster.now, ..Part::default() };
    let labels = key(number).sign(part).labels();
    VolumeSnapshot { id: id.to_owned(), labels, ..VolumeSnapshot::default() }
}

/// Returns the parts of `log` that a restore replays, and the position at which it ends.
fn replayed(site: &Site, location: &str, log: &[VolumeSnapshot]) -> String {
    let store = &site.cluster.store;
    let signers = record::wal_signers(store, location, &site.listed);
    let archive = Archive::new(("data", None), store, site.listed.clone(), (log, &signers));
    let plan = archive.to_end(&site.listed[0]).unwrap().unwrap().plan;
    let ids = Vec::from_iter(plan.parts.iter().map(|part| part.id.as_str()));
    format!("{} to {}", ids.join(" "), plan.end)
}

#[test]
fn former_key_is_trusted_up_to_its_last_report_and_a_strange_key_not_at_all() {
    let mut site = Site::new();
    site.open_window("a");
    site.key = key(2);
    site.report(MINUTE, "a");
    // A node without the volume cannot add its key.
    site.key = key(3);
    site.report_from(2, MINUTE, "a", |_| {});

    let log = [
        part(&site, "first", 1, (0, 90)),
        part(&site, "late", 1, (16, 90)),
        part(&site, "second", 2, (16, 32)),
        part(&site, "strange", 3, (0, 99)),
    ];
    assert_eq!(replayed(&site, LOCATION, &log), "first second to 32");
    assert_eq!(replayed(&site, "/copy/data", &log), "first second to 32");

    site.cluster.commit(|store, _, changes| {
        changes.delete(&Object::Volume(Arc::clone(store.volume_by_name("data").unwrap())));
    });
    assert_eq!(replayed(&site, LOCATION, &log), "first second to 32");
}

#[test]
fn unreported_log_before_a_gap_is_trusted_until_the_volume_moves() {
    let mut site = Site::new();
    site.open_window("a");
    site.key = key(2);
    site.report(MINUTE, "b");
    let log = [part(&site, "first", 1, (0, 90))];
    assert_eq!(replayed(&site, LOCATION, &log), "first to 90");

    let moved = Volume { node: Some(node(2).id), ..site.volume() };
    site.cluster.put(moved);
    site.key = key(3);
    site.report_from(2, MINUTE, "b", |_| {});
    assert_eq!(replayed(&site, LOCATION, &log), "first to 16");
}

#[test]
fn log_stays_restorable_through_more_restarts_than_the_record_has_keys() {
    let mut site = Site::new();
    site.open_window("a");
    let mut log = vec![part(&site, "", 1, (0, site.position))];
    for number in 2..=200 {
        site.key = key(number);
        site.report(MINUTE, "a");
        log.push(part(&site, "", number, (site.position - 8, site.position)));
    }
    log.push(part(&site, "strange", 0, (site.position - 80, site.position + 8)));

    assert_eq!(replayed(&site, LOCATION, &log).trim(), format!("to {}", site.position));
    assert!(assignments(&site.cluster.store, node(1).id)[0].signers.len() < 199);
}

#[test]
fn restored_cluster_asks_before_it_replays_the_log_of_a_later_key() {
    let mut site = Site::new();
    site.open_window("a");
    let mut service = crate::testing::service(1, "app_db", 1);
    let spec = Arc::make_mut(&mut service.spec);
    let container = spec.task.get_or_insert_default().container.get_or_insert_default();
    container
        .mounts
        .push(shoal_proto::v1::Mount { source: site.volume().source, ..Default::default() });
    site.cluster.put(service);

    let log = [part(&site, "known", 1, (0, 16)), part(&site, "later", 2, (16, 32))];
    let with_gap = [log[0].clone(), part(&site, "after a gap", 2, (24, 32))];
    for (log, choice, end, conflict) in [
        (&with_gap[..], SnapshotChoice::Unspecified, 16, None),
        (&log[..1], SnapshotChoice::Unspecified, 16, None),
        (&log[..], SnapshotChoice::Unspecified, 16, Some(SnapshotConflict::Unrecorded)),
        (&log[..], SnapshotChoice::Newest, 32, None),
    ] {
        let mut entry = RecoveredVolume {
            id: site.volume().id.to_string(),
            name: "data".to_owned(),
            snapshot_id: site.listed[0].id.clone(),
            ..RecoveredVolume::default()
        };
        let listings = Listings { location: LOCATION, snapshots: &site.listed, log };
        let recovery = ClusterRecovery::default();
        let found = choose_log(&site.cluster.store, &recovery, &mut entry, listings, choice);
        assert_eq!((found.unwrap(), entry.replay.unwrap().end), (conflict, end), "{choice:?}");
    }
}

//! Backups that stall, are inconsistent or are damaged raise alerts.

use shoal_proto::v1::{BackupResult, VolumeOperation, VolumeOperationKind, VolumePhase};

use super::*;
use crate::backup::check::{self, Outcome};

/// Returns a cluster with a volume that has just been backed up.
fn backed_up(edit: fn(&mut Volume)) -> Fixture {
    let (mut fixture, mut volume) =
        (Fixture::upgraded(), Volume::with_id(VolumeId::from_bits(1), "data"));
    let now = Some(timestamp(fixture.cluster.now));
    (volume.backup.succeeded_at, volume.backup.attempted_at) = (now, now);
    edit(&mut volume);
    fixture.cluster.put(volume);
    fixture
}

#[test]
fn inconsistent_snapshot_suggests_a_dump() {
    let mut fixture = backed_up(|volume| {
        volume.backup.result =
            Some(BackupResult { inconsistency: "no space".into(), ..Default::default() });
    });
    assert_eq!(fixture.after(1), ["backup_inconsistent"]);
    fixture.assert_says("`dump`");
}

#[test]
fn backup_that_takes_much_longer_than_the_last_is_overdue() {
    let mut fixture = backed_up(|volume| {
        volume.operation = Some(VolumeOperation {
            kind: VolumeOperationKind::Backup.into(),
            phase: VolumePhase::Online.into(),
            started_at: volume.backup.attempted_at,
            ..Default::default()
        });
    });
    assert_eq!(fixture.after(3500), NONE);
    assert_eq!(fixture.after(200), ["backup_overdue"]);
}

#[test]
fn damage_lasts_until_a_check_passes() {
    let mut fixture = backed_up(|_| ());
    for (outcome, expected) in [
        (Outcome::Checked("bad pack".into()), "backup_damaged"),
        (Outcome::Failed("no response".into()), "backup_check_failed backup_damaged"),
        (Outcome::Checked(String::new()), ""),
    ] {
        fixture.cluster.commit(|store, context, changes| {
            check::record(store, "data", &outcome, context, changes)
        });
        assert_eq!(fixture.during(5).join(" "), expected);
    }
}

#[test]
fn loss_outlives_its_volume_until_it_is_acknowledged() {
    use crate::backup::record::acknowledge_loss;

    let mut fixture = Fixture::upgraded();
    let mut record = crate::store::SnapshotRecord::new("/backups/gone");
    record.state.name = "gone".into();
    record.state.lost = 3;
    fixture.cluster.put(record);
    assert_eq!(fixture.after(1), ["backup_lost"]);
    fixture.assert_says("--acknowledge-loss gone");

    fixture
        .cluster
        .commit(|store, context, changes| acknowledge_loss(store, "gone", context, changes));
    assert_eq!(fixture.during(5).join(" "), "");
}

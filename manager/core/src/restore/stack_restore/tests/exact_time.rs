//! Returns the stack to a time between its two deploys, by replaying the log of its database.

use shoal_proto::Timestamp;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{BackupRepository, ContinuousBackup, VolumeSnapshot, WalBase};
use shoal_proto::volume::wal::Part;

use super::*;
use crate::restore::replay::Archive;
use crate::restore::restore_point::Purpose;

const HOUR: Duration = Duration::from_secs(3600);

fn backed_up_app(version: u8) -> StackSpec {
    let repository = BackupRepository {
        location: "/backups".into(),
        password_secret: "app_key".into(),
        ..BackupRepository::default()
    };
    let policy = BackupPolicy { repository: Some(repository), pause: true, ..Default::default() };
    let continuous = ContinuousBackup::Postgres.into();

    let mut spec = app(version);
    spec.volumes[0].backup = Some(BackupPolicy { continuous, ..policy.clone() });
    spec.volumes[1].backup = Some(policy);
    spec
}

/// Returns a site that runs version 4, and a time at which it ran version 3.
fn site() -> (Site, Timestamp) {
    let (mut site, _) = Site::new();
    site.deploy(&backed_up_app(3));
    for name in ["app_data", "app_files"] {
        let mut volume = site.volume(name);
        volume.backup.succeeded_at = Some(timestamp(site.0.now));
        site.0.put(volume);
    }

    let time = timestamp(site.0.now + HOUR);
    site.0.now += 2 * HOUR;
    site.deploy(&backed_up_app(4));
    (site, time)
}

fn snapshot(id: &str, time: Timestamp, offset_seconds: i64) -> VolumeSnapshot {
    let created_at = Some(Timestamp { seconds: time.seconds + offset_seconds, ..time });
    VolumeSnapshot { id: id.to_owned(), created_at, ..VolumeSnapshot::default() }
}

fn point(site: &Site, time: Timestamp, purpose: Purpose) -> RestorePoint {
    let store = &site.0.store;
    let mut point = RestorePoint::from_history(store, "app", Some(time)).unwrap();
    let [index] = point.databases(store, Some(time), purpose)[..] else { panic!("{point:?}") };

    let base = VolumeSnapshot { wal_base: WalBase::from_tag("a:0"), ..snapshot("base", time, -60) };
    let part = Part {
        chain: "a".to_owned(),
        end: 8,
        until: site.0.now,
        service: "another_stacks_service".to_owned(),
        ..Part::default()
    };
    let log = [VolumeSnapshot { labels: part.labels(), ..snapshot("part", time, 0) }];
    let archive = Archive::new(("app_data", None), store, vec![base], (&log, &[]));
    point.choose_log(index, archive, Some(time), site.0.now).unwrap();
    point.make_exact(store, Some(time), purpose);
    point
}

#[test]
fn stack_gets_the_revision_of_that_time_and_keeps_its_other_data() {
    let (mut site, time) = site();
    let files = site.volume("app_files").copy_id;
    let started = site.start(&point(&site, time, Purpose::Restore)).unwrap();

    let [restored] = &started.volumes[..] else { panic!("{started:?}") };
    assert_eq!(
        (&*restored.name, restored.replayed, restored.data_time),
        ("app_data", true, Some(time))
    );
    assert!(started.warnings.iter().any(|warning| warning.contains("app_files keeps")));

    let steps = steps::for_node(&site.0.store, site.volume("app_data").node.unwrap()).steps;
    let loader = DumpLoader::decode(&steps[0].loaders["app_data"][..]).unwrap();
    assert_eq!(loader.task.unwrap().spec().container().image, "db:3");

    site.run(MAX_STEPS);
    assert_eq!(site.running(), ["db:3", "web:3"]);
    assert_eq!(site.volume("app_files").copy_id, files);
}

#[test]
fn lost_or_cloned_volume_without_a_log_gets_its_next_snapshot() {
    for (purpose, offsets, expected) in [
        (Purpose::Clone, &[-20, -10, 10, 20][..], "10"),
        (Purpose::Clone, &[-20, -10], "-10"),
        (Purpose::Restore, &[-10, 10], "10"),
    ] {
        let (mut site, time) = site();
        if purpose == Purpose::Restore {
            site.set_state(site.volume("app_files").node.unwrap(), NodeState::Down);
        }

        let mut point = point(&site, time, purpose);
        let index = point.volumes.iter().position(|own| own.volume.name == "app_files").unwrap();
        let listed = offsets.iter().map(|offset| snapshot(&offset.to_string(), time, *offset));
        point.choose(index, listed.collect(), Some(time), "").unwrap();
        assert_eq!(point.volumes[index].job.snapshot, expected);
    }
}

#[test]
fn restore_without_a_time_replays_the_log_only_of_a_lost_database() {
    let (mut site, _) = site();
    let replays = |site: &Site, purpose| {
        let point = RestorePoint::from_history(&site.0.store, "app", None).unwrap();
        !point.databases(&site.0.store, None, purpose).is_empty()
    };
    assert!(!replays(&site, Purpose::Restore));

    site.set_state(site.volume("app_data").node.unwrap(), NodeState::Down);
    assert!(replays(&site, Purpose::Restore) && !replays(&site, Purpose::Clone));
}

#[test]
fn revision_with_a_service_or_mount_that_is_gone_needs_a_backup() {
    type Edit = fn(&mut StackSpec);
    let edits: [Edit; 2] = [
        |spec| spec.services.retain(|service| service.name != "web"),
        |spec| {
            let task = declared(spec, "web").task.get_or_insert_default();
            task.container.get_or_insert_default().mounts.clear();
        },
    ];
    for edit in edits {
        let (mut site, time) = site();
        let mut spec = backed_up_app(5);
        edit(&mut spec);
        site.deploy(&spec);
        assert!(RestorePoint::from_history(&site.0.store, "app", Some(time)).is_none());
    }
}

#[test]
fn one_shot_counts_as_complete_if_it_was_at_that_time() {
    for (completed_after_seconds, is_complete) in [(-10, true), (10, false)] {
        let (mut site, _) = site();
        let time = timestamp(site.0.now + HOUR);
        let completed_at = Timestamp { seconds: time.seconds + completed_after_seconds, ..time };
        let mut web = store::Service::clone(site.0.store.service_by_name("app_web").unwrap());
        web.job.skipped = true;
        web.job.ended_at = Some(completed_at);
        site.0.put(web);

        let completion = |site: &Site| {
            let point = point(site, time, Purpose::Restore);
            point.completion(point.store.service_by_name("app_web").unwrap(), |_| true)
        };
        site.0.now += 2 * HOUR;
        assert_eq!(completion(&site).is_some(), is_complete);
        assert_eq!(
            point(&site, time, Purpose::Restore).precedes_results(&site.0.store),
            !is_complete
        );

        site.deploy(&backed_up_app(5));
        assert_eq!(completion(&site).is_some(), is_complete, "after another deploy");
    }
}

//! Tests how volumes follow the roles of their devices, with directories in place of filesystems.

use std::collections::BTreeMap;
use std::time::Instant;

use shoal_proto::v1::{MirrorStandby, Mount, VolumeCopy};
use shoal_proto::{NodeId, VolumeId};

use super::*;

const DEVICE: &str = "device";

fn open() -> (tempfile::TempDir, Volumes) {
    let dir = tempfile::tempdir().unwrap();
    let volumes = Volumes::open(dir.path().to_owned()).unwrap();
    (dir, volumes)
}

fn record(generation: u64, primary: &str, standby: &str) -> ClusterVolume {
    let id = VolumeId::from_bits(1).to_string();
    let standby = Some(MirrorStandby { node_id: standby.to_owned(), ..MirrorStandby::default() });
    ClusterVolume {
        copy_id: format!("{id}.{generation}.0"),
        id,
        name: "data".to_owned(),
        node_id: primary.to_owned(),
        state: VolumeState::Ready.into(),
        mirror: Some(VolumeMirror { id: DEVICE.to_owned(), standby, ..VolumeMirror::default() }),
        ..ClusterVolume::default()
    }
}

fn assign(volumes: &Volumes, record: Option<ClusterVolume>) -> Goal {
    volumes.apply_records(
        "own",
        &record.into_iter().map(|record| (record.id.clone(), record)).collect(),
    );
    volumes.settle_devices("own", Some(&BTreeMap::new())).remove(DEVICE).unwrap()
}

fn mount(volumes: &Volumes) {
    fs::create_dir_all(volumes.device_root(DEVICE).join(DATA_DIR)).unwrap();
    let state = DeviceState { is_mounted: true, has_role: true, ..DeviceState::default() };
    volumes.devices.states.send_replace([(DEVICE.to_owned(), state)].into());
}

fn acquire(volumes: &Volumes) -> Result<PathBuf, VolumeError> {
    volumes.acquire("data", &Mount::default(), "container")
}

fn copies(volumes: &Volumes) -> BTreeMap<String, VolumeCopy> {
    volumes.inventory().borrow().clone()
}

fn promote(volumes: &Volumes) {
    assign(volumes, Some(record(1, "peer", "own")));
    assign(volumes, Some(record(2, "own", "peer")));
}

#[test]
fn new_volume_is_reported_only_once_its_filesystem_exists() {
    let (_dir, volumes) = open();
    let new = ClusterVolume { state: VolumeState::New.into(), ..record(1, "own", "peer") };
    assert!(matches!(assign(&volumes, Some(new.clone())), Goal::Run(_)));
    volumes.provide(&new).unwrap_err();
    assert!(copies(&volumes).is_empty() && volumes.pending_device("own", "data").is_some());
    let failed = DeviceState { error: "no space".to_owned(), ..DeviceState::default() };
    volumes.devices.states.send_replace([(DEVICE.to_owned(), failed)].into());
    assert!(volumes.cannot_create("data"));
    mount(&volumes);
    volumes.provide(&new).unwrap();
    assert_eq!(copies(&volumes)["data"].mirror.as_ref().unwrap().id, DEVICE);
    fs::write(acquire(&volumes).unwrap().join("file"), "").unwrap();
    assert!(volumes.mountpoint("data").join("file").exists());
}

#[test]
fn volume_never_looks_empty_on_a_standby_or_before_the_mount() {
    let (_dir, volumes) = open();
    promote(&volumes);
    acquire(&volumes).unwrap_err();
    assert!(!volumes.mountpoint("data").exists());
    assign(&volumes, Some(record(3, "peer", "own")));
    assert!(matches!(acquire(&volumes), Err(VolumeError::Standby { .. })));
    assert!(matches!(volumes.remove("data", || Ok(Vec::new())), Err(VolumeError::Standby { .. })));
    assert!(copies(&volumes).is_empty());
}

#[test]
fn promotion_brings_the_metadata_and_keeps_other_data_of_the_same_name() {
    let (_dir, volumes) = open();
    fs::write(acquire(&volumes).unwrap().join("local"), "").unwrap();
    promote(&volumes);
    mount(&volumes);
    fs::write(volumes.device_root(DEVICE).join(LABELS), r#"{"team":"a"}"#).unwrap();
    fs::write(volumes.device_root(DEVICE).join("project-files.json"), "{}").unwrap();
    volumes.provide(&record(2, "own", "peer")).unwrap();
    acquire(&volumes).unwrap();
    assert_eq!(volumes.find("data").unwrap().labels["team"], "a");
    assert_eq!(volumes.delivered_files("data"), b"{}");
    assert!(volumes.path("data.stale-1").join("local").exists());
}

#[test]
fn refusal_is_remembered_after_the_device_resumes() {
    let (_dir, volumes) = open();
    promote(&volumes);
    mount(&volumes);
    let began = Instant::now();
    acquire(&volumes).unwrap();
    assert!(!volumes.was_refused("own", "data", began));

    volumes.devices.states.send_modify(|all| all.get_mut(DEVICE).unwrap().is_suspended = true);
    assert!(matches!(acquire(&volumes), Err(VolumeError::Suspended(_))));
    mount(&volumes);
    assert!(volumes.was_refused("own", "data", began));
    assert!(!volumes.was_refused("own", "data", Instant::now()));

    assign(&volumes, Some(record(3, "peer", "own")));
    assert!(!volumes.was_refused("own", "data", began), "a former primary has nothing to wait for");
}

#[tokio::test]
async fn offline_copy_is_mounted_for_readers_but_not_for_containers() {
    let (_dir, volumes) = open();
    promote(&volumes);
    let (devices, error) = (&volumes.devices, "no drbd module".to_owned());
    let offline = DeviceState { has_role: true, is_offline: true, error, ..DeviceState::default() };
    devices.states.send_replace([(DEVICE.to_owned(), offline)].into());
    volumes.check_readable("data").unwrap_err();

    let supervise = async {
        devices.changed.notified().await;
        assert!(devices.keep_for_readers(DEVICE));
        devices.states.send_modify(|all| all.get_mut(DEVICE).unwrap().is_mounted = true);
    };
    let (guard, ()) = tokio::join!(biased; volumes.read_device("data"), supervise);
    let guard = guard.unwrap();
    volumes.check_readable("data").unwrap();
    assert!(acquire(&volumes).is_err() && volumes.pending_device("own", "data").is_some());

    drop(guard);
    assert!(!devices.keep_for_readers(DEVICE));
    volumes.check_readable("data").unwrap_err();
}

#[test]
fn older_record_changes_no_role() {
    let (_dir, volumes) = open();
    promote(&volumes);
    assign(&volumes, Some(record(1, "peer", "own")));
    volumes.provide(&record(2, "own", "peer")).unwrap();
}

#[test]
fn replaced_standby_is_a_stale_volume_until_it_is_removed() {
    let (_dir, volumes) = open();
    assign(&volumes, Some(record(1, "peer", "own")));
    volumes.apply_records("own", &BTreeMap::new());
    assert!(volumes.settle_devices("own", None).is_empty(), "no manager has confirmed that");
    assert_eq!(assign(&volumes, Some(record(1, "peer", "third"))), Goal::Stop);
    assert!(copies(&volumes)["data"].stale && copies(&volumes)["data"].inconsistent);
    volumes.remove("data", || Ok(Vec::new())).unwrap();
    assert!(copies(&volumes).is_empty());
    assert_eq!(assign(&volumes, None), Goal::Delete);
}

#[test]
fn removal_deletes_both_devices() {
    let ((_first, primary), (_second, standby)) = (open(), open());
    promote(&primary);
    primary.remove("data", || Ok(Vec::new())).unwrap();
    assert_eq!(assign(&primary, Some(record(2, "own", "peer"))), Goal::Delete);
    assign(&standby, Some(record(2, "peer", "own")));
    let removed = ClusterVolume { state: VolumeState::Removed.into(), ..record(2, "peer", "own") };
    assert_eq!(assign(&standby, Some(removed)), Goal::Delete);
}

#[test]
fn staged_device_is_deleted_unless_it_was_installed() {
    for (is_committed, expected) in [(true, Goal::Stop), (false, Goal::Delete)] {
        let ((_dir, volumes), node) = (open(), NodeId::from_bits(1));
        mount(&volumes);
        let data = volumes.create_staging(node, "op", "data", Some(DEVICE)).unwrap();
        assert_eq!(assign(&volumes, None), Goal::Stop);
        if is_committed {
            volumes.install("data", &volumes.staging_dir("op", "data"), "copy").unwrap();
            assert_eq!(volumes.path("data"), data);
        }
        volumes.remove_staging(node, |_| true).unwrap();
        assert_eq!(assign(&volumes, None), expected);
    }
}

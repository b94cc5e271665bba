//! Tests the verification of copies on a real filesystem.

use VolumeState::{Adopting, New, Ready, Reset};
use shoal_proto::VolumeId;
use shoal_proto::v1::StaleCopy;

use super::*;

fn record(name: &str, generation: u64, state: VolumeState) -> ClusterVolume {
    let id = VolumeId::from_bits(1).to_string();
    let (name, copy_id) = (name.to_owned(), format!("{id}.{generation}.0"));
    ClusterVolume { id, name, copy_id, state: state.into(), ..ClusterVolume::default() }
}

fn assign(volumes: &Volumes, record: ClusterVolume) {
    volumes.apply_records("own", &[(record.id.clone(), record)].into());
}

#[track_caller]
fn refusal(volumes: &Volumes, record: &ClusterVolume) -> CopyError {
    match volumes.provide(record) {
        Err(VolumeError::Copy(error)) => error,
        other => panic!("expected a refusal, got {other:?}"),
    }
}

#[test]
fn refuses_missing_different_and_stale_volumes() {
    let dir = tempfile::tempdir().unwrap();
    let volumes = Volumes::open(dir.path().to_owned()).unwrap();
    let current = record("data", 2, Ready);
    assert!(matches!(refusal(&volumes, &current), CopyError::Missing(_)));
    volumes.provide(&record("data", 2, New)).unwrap();
    volumes.provide(&current).unwrap();
    for other in [record("data", 3, Ready), record("data", 1, Reset), record("data", 1, Adopting)] {
        assert!(matches!(refusal(&volumes, &other), CopyError::Different(_)));
    }
    let (node_id, copy_id) = ("own".to_owned(), current.copy_id.clone());
    let stale_copies = vec![StaleCopy { node_id, copy_id, ..StaleCopy::default() }];
    assign(&volumes, ClusterVolume { stale_copies, ..record("data", 3, Ready) });
    let restarted = Volumes::open(dir.path().to_owned()).unwrap();
    assert!(matches!(refusal(&restarted, &current), CopyError::Different(_)));
    restarted.provide(&record("data", 4, Adopting)).unwrap();
}

#[test]
fn reset_keeps_the_old_data_under_another_name() {
    let dir = tempfile::tempdir().unwrap();
    let volumes = Volumes::open(dir.path().to_owned()).unwrap();
    volumes.provide(&record("data", 1, New)).unwrap();
    fs::write(volumes.path("data").join("file"), "old").unwrap();
    volumes.provide(&record("data", 2, Reset)).unwrap();
    assert!(is_empty(&volumes.path("data")) && !is_empty(&volumes.path("data.stale-1")));
    assert!(volumes.find("data.stale-1").unwrap().is_stale);
}

#[test]
fn reports_a_removal_until_the_managers_have_recorded_it() {
    let dir = tempfile::tempdir().unwrap();
    let volumes = Volumes::open(dir.path().to_owned()).unwrap();
    volumes.provide(&record("data", 1, New)).unwrap();
    assign(&volumes, record("data", 1, Ready));
    volumes.remove("data", || Ok(Vec::new())).unwrap();
    let restarted = Volumes::open(dir.path().to_owned()).unwrap();
    assign(&restarted, record("data", 1, Ready));
    assert!(restarted.inventory().borrow()["data"].removed);
    assign(&restarted, record("data", 1, VolumeState::Removed));
    assert!(restarted.inventory().borrow().is_empty());
}

#[test]
fn refuses_missing_and_unmounted_paths() {
    let dir = tempfile::tempdir().unwrap();
    let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
    let path = dir.path().canonicalize().unwrap().join("db");
    let name = path.to_str().unwrap();
    assert!(matches!(refusal(&volumes, &record(name, 1, Ready)), CopyError::Missing(_)));
    fs::create_dir_all(path.join("table")).unwrap();
    volumes.provide(&record(name, 1, New)).unwrap();
    assert!(matches!(refusal(&volumes, &record(name, 2, Reset)), CopyError::NotEmpty(_)));
    volumes
        .set_identity(&Identity { mount_point: Some(path.clone()), ..volumes.identity(name) })
        .unwrap();
    assert!(matches!(refusal(&volumes, &record(name, 1, Ready)), CopyError::Unmounted { .. }));
    assert!(matches!(refusal(&volumes, &record(name, 2, New)), CopyError::Unmounted { .. }));
    volumes.provide(&record(name, 2, Adopting)).unwrap();
}

#[test]
fn refuses_a_replaced_data_directory_but_not_a_copied_volume() {
    let dir = tempfile::tempdir().unwrap();
    let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
    let mount = || volumes.acquire("data", &shoal_proto::v1::Mount::default(), "task");
    let replace = |path: PathBuf, aside: &str| {
        fs::rename(path, dir.path().join(aside)).unwrap();
        fs::create_dir_all(volumes.path("data")).unwrap();
    };
    volumes.provide(&record("data", 1, New)).unwrap();
    replace(mount().unwrap(), "first");
    assert!(matches!(mount(), Err(VolumeError::Copy(CopyError::Replaced { .. }))));
    assert!(volumes.inventory().borrow()["data"].displaced);
    volumes.provide(&record("data", 2, Adopting)).unwrap();
    mount().unwrap();

    replace(volumes.dir("data"), "second");
    fs::copy(dir.path().join("second/identity.json"), volumes.dir("data").join("identity.json"))
        .unwrap();
    mount().unwrap();
}

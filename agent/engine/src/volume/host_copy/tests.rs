//! Copies a directory into a volume store.

use shoal_proto::TaskId;

use super::*;

struct Host {
    dir: tempfile::TempDir,
    volumes: Volumes,
}

impl Host {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("source")).unwrap();
        fs::write(dir.path().join("source/file"), "old").unwrap();
        Self { volumes: Volumes::open(dir.path().join("volumes")).unwrap(), dir }
    }

    fn begin(&self, name: &str, source: &str) -> Result<HostCopy<'_>, VolumeError> {
        let source = self.dir.path().join(source);
        HostCopy::new(&self.volumes, name, &source, &BTreeMap::new(), &|| Ok(()))
    }

    fn read(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.volumes.path(name).join("file")).ok()
    }
}

#[test]
fn an_unfinished_copy_leaves_nothing() {
    let host = Host::new();
    for (name, source) in [("../data", "source"), ("", "source"), ("data", "none"), ("data", ".")] {
        assert!(host.begin(name, source).is_err(), "{name} from {source}");
    }
    let copy = host.begin("data", "source").unwrap();
    copy.finish(&|| Err(io::Error::other("canceled"))).unwrap_err();
    assert!(host.volumes.entries().unwrap().is_empty());

    // The agent is killed.
    std::mem::forget(host.begin("data", "source").unwrap());
    assert!(host.volumes.all().unwrap().is_empty());
    let reopened = Volumes::open(host.volumes.dir.clone()).unwrap();
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
    while let Some(left) = reopened.entries().unwrap().pop_first() {
        assert!(std::time::Instant::now() < deadline, "{left} was not deleted");
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
}

#[test]
fn a_copy_never_replaces_a_volume() {
    let host = Host::new();
    let copy = host.begin("data", "source").unwrap();
    host.volumes.create("data", &BTreeMap::new(), &BTreeMap::new()).unwrap();
    assert!(matches!(copy.finish(&|| Ok(())), Err(VolumeError::Exists(_))));
    assert!(matches!(host.begin("data", "source"), Err(VolumeError::Exists(_))));
    assert_eq!(host.read("data"), None);
}

#[test]
fn only_its_slot_adopts_an_offered_volume() {
    let host = Host::new();
    let volumes = &host.volumes;
    let [first, next, other] = [7, 8, 9].map(|bits| TaskId::from_bits(bits).to_string());
    let copy = host.begin(&Volumes::slot_volume("app_db", 1, "/data"), "source").unwrap();
    copy.offer_at("/data").unwrap();
    copy.finish(&|| Ok(())).unwrap();
    // A volume that merely has such a name is not adopted.
    let lookalike = Volumes::slot_volume("app_db", 2, "/data");
    volumes.create(&lookalike, &BTreeMap::new(), &BTreeMap::new()).unwrap();
    volumes.adopt_slot_volume("app_db", 2, "/data", &other).unwrap();
    assert!(volumes.mounted_anonymous(&other).unwrap().is_empty());

    volumes.adopt_slot_volume("app_db", 1, "/data", &first).unwrap();
    volumes.hand_over(&first, &next).unwrap();
    let name = volumes.anonymous_at(&next, "/data");
    [first, next].iter().for_each(|task| volumes.remove_user(task, true).unwrap());
    assert_eq!(host.read(&name).as_deref(), Some("old"));
    assert!(volumes.inventory.borrow().keys().eq([&lookalike]));
}

use std::fs;

use prost::Message;

use super::files::{CATALOG, JOURNAL_SLACK, OWN_WORK, message};
use super::*;
use crate::node::StateFiles;

struct Disk {
    dir: tempfile::TempDir,
    files: StateFiles,
    writer: AssignmentFiles,
    assigned: Assigned,
}

impl Disk {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let files = StateFiles::open(dir.path().join("disk"), dir.path().join("run")).unwrap();
        Self { dir, files, writer: AssignmentFiles::default(), assigned: Assigned::default() }
    }

    fn save(&mut self, changes: impl IntoIterator<Item = Change>) {
        self.assigned.update(message(changes));
        self.writer.save(&self.files, &self.assigned).unwrap();
    }

    fn load(&self) -> Assigned {
        AssignmentFiles::load(&self.files).unwrap()
    }

    fn restart(&mut self) {
        (self.assigned, self.writer) = (self.load(), AssignmentFiles::default());
    }

    fn journal(&self) -> Vec<u8> {
        self.files.read(CATALOG).unwrap()
    }
}

fn endpoint(id: u64) -> Change {
    Change::Endpoint(Endpoint {
        task_id: id.to_string(),
        hostname: "h".repeat(200),
        ..Endpoint::default()
    })
}

#[test]
fn saved_assignments_omit_secret_data() {
    let mut disk = Disk::new();
    let password_files = [("b".to_owned(), "hush".to_owned())].into();
    disk.save([
        Change::Payload(Payload { data: b"hush".to_vec(), ..stub("a") }),
        Change::Frontend(ServiceFrontend { password_files, ..ServiceFrontend::default() }),
    ]);
    for name in [OWN_WORK, CATALOG] {
        assert!(!String::from_utf8_lossy(&disk.files.read(name).unwrap()).contains("hush"));
    }
    assert_eq!(disk.load().payloads(), ["a"].into());
}

#[test]
fn payload_is_offered_until_it_is_stored() {
    let mut assigned = Assigned::default();
    assigned.apply(Change::Payload(Payload { data: b"hush".to_vec(), ..stub("a") }));
    let mut offers = 0;
    for is_stored in [false, true, true] {
        assigned.drain_payloads(|_| {
            offers += 1;
            is_stored
        });
    }
    assert_eq!((offers, assigned.payloads()), (2, ["a"].into()));
}

#[test]
fn remote_change_appends_only_itself() {
    let mut disk = Disk::new();
    disk.save((0..100).map(endpoint));
    let before = disk.journal();
    disk.files.remove(OWN_WORK).unwrap();
    disk.save([endpoint(100)]);
    let record = message([endpoint(100)]).encode_length_delimited_to_vec();
    assert_eq!(disk.journal(), [before, record].concat());
    assert_eq!(disk.files.read(OWN_WORK), None);
}

#[test]
fn journal_is_compacted() {
    let mut disk = Disk::new();
    for id in 1..1000 {
        disk.save([endpoint(id), Change::RemoveEndpoint((id - 1).to_string())]);
    }
    assert!(disk.journal().len() < JOURNAL_SLACK + 1000);
    assert_eq!(disk.load(), disk.assigned);
}

#[test]
fn partial_record_is_dropped_as_a_whole() {
    for zeros in [0, 4096] {
        let mut disk = Disk::new();
        disk.save([endpoint(1)]);
        let before = disk.assigned.clone();
        disk.save((2..6).map(endpoint));
        let journal = disk.journal();
        let torn = [&journal[..journal.len() - 300], &vec![0; zeros][..]].concat();
        disk.files.save(CATALOG, &torn).unwrap();
        disk.restart();
        assert_eq!(disk.assigned, before);
        disk.save([endpoint(7)]);
        assert_eq!(disk.load(), disk.assigned);
    }
}

#[test]
fn no_change_is_lost_while_the_disk_fails() {
    let mut disk = Disk::new();
    let (path, away) = (disk.dir.path().join("disk"), disk.dir.path().join("away"));
    disk.save([endpoint(1)]);
    fs::rename(&path, &away).unwrap();
    disk.save([endpoint(2)]);
    fs::rename(&away, &path).unwrap();
    disk.save([endpoint(3)]);
    assert_eq!(disk.load(), disk.assigned);
}

#[test]
fn reads_the_single_file_of_release_0_1() {
    let mut disk = Disk::new();
    let old = Assignments { full: true, ..message([endpoint(1), endpoint(2)]) };
    disk.files.save(OWN_WORK, &old.encode_to_vec()).unwrap();
    disk.restart();
    disk.save([Change::RemoveEndpoint("1".to_owned())]);
    assert_eq!(Vec::from_iter(disk.load().endpoints.keys()), ["2"]);
    disk.files.save(OWN_WORK, b"").unwrap();
    assert_eq!(AssignmentFiles::load(&disk.files), None, "an empty file counts as lost");
}

#[test]
fn finds_the_publisher_of_overlapping_port_ranges() {
    let range = |published_port, extra_ports| PortSpec {
        published_port,
        extra_ports,
        ..PortSpec::default()
    };
    let mut assigned = Assigned::default();
    for ports in [vec![range(80, 0)], vec![range(1000, 500)]] {
        assigned.apply(Change::Frontend(ServiceFrontend { ports, ..ServiceFrontend::default() }));
    }
    for (first, extra, is_taken) in
        [(80, 0, false), (1, 998, false), (1, 999, true), (1500, 0, true), (1501, 0, false)]
    {
        assert_eq!(
            assigned.publisher("", &range(first, extra)).is_some(),
            is_taken,
            "{first}+{extra}"
        );
    }
    assigned.apply(Change::RemoveFrontend(String::new()));
    assert_eq!(assigned, Assigned::default());
}

#[test]
fn users_of_a_mirror_and_their_sidecars_are_tied_to_it() {
    use shoal_proto::v1::{ColocatedTask, VolumeClaim, VolumeMirror};

    let mut assigned = Assigned::default();
    for (id, mirror) in [("mirrored", Some(VolumeMirror::default())), ("plain", None)] {
        assigned.apply(Change::Volume(ClusterVolume {
            id: id.into(),
            mirror,
            ..Default::default()
        }));
    }
    for (id, volume, joined) in
        [("db", "mirrored", "vpn"), ("exporter", "", "db"), ("vpn", "", ""), ("web", "plain", "")]
    {
        assigned.apply(Change::Task(Task {
            id: id.into(),
            volume_claims: vec![VolumeClaim { volume_id: volume.into(), ..Default::default() }],
            colocated_tasks: vec![ColocatedTask { task_id: joined.into(), ..Default::default() }],
            ..Task::default()
        }));
    }
    let tied = assigned.tasks().filter(|task| assigned.is_tied_to_mirror(task));
    assert_eq!(Vec::from_iter(tied.map(|task| task.id.as_str())), ["db", "exporter", "vpn"]);
}

//! Tests of three-way delivery on a real directory.

use std::os::unix::fs::symlink;

use sha2::{Digest, Sha256};
use shoal_proto::v1::{FileChoices, VolumeFiles};

use super::*;

struct Volume(tempfile::TempDir);

fn request(files: &[(&str, &str)]) -> CompareVolumeFilesRequest {
    let files = files.iter().map(|&(path, text)| VolumeFile {
        path: path.into(),
        digest: Sha256::digest(text).iter().map(|byte| format!("{byte:02x}")).collect(),
        mode: 0o644,
        content: (text != "large").then(|| text.into()),
    });
    CompareVolumeFilesRequest {
        files: Some(VolumeFiles { files: files.collect() }),
        ..Default::default()
    }
}

impl Volume {
    fn with(files: &[(&str, &str)]) -> Self {
        let volume = Self(tempfile::tempdir().unwrap());
        fs::create_dir(volume.path("")).unwrap();
        volume.deliver(files).unwrap();
        volume
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("_data").join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn deliver(&self, files: &[(&str, &str)]) -> io::Result<()> {
        Merge::open(self.0.path(), &request(files))?.deliver()
    }

    fn choose(&self, files: &[(&str, &str)], keep: &[&str], overwrite: &[&str]) -> Vec<FileAction> {
        let [keep, overwrite] =
            [keep, overwrite].map(|all| all.iter().map(ToString::to_string).collect());
        let request = CompareVolumeFilesRequest {
            choices: Some(FileChoices { keep, overwrite }),
            record: true,
            ..request(files)
        };
        Merge::open(self.0.path(), &request).unwrap().compare().unwrap().into_values().collect()
    }
}

#[test]
fn only_files_that_no_task_has_changed_are_delivered_and_restored() {
    use FileAction::{Conflict, Delete, TooLarge, Write};
    let old = [("a", "long"), ("b", "1"), ("c", "1"), ("d", "1"), ("f", "1")];
    let new = [("a", "2"), ("b", "2"), ("c", "1"), ("e/e", "2"), ("f", "large")];
    let volume = Volume::with(&old);
    for name in ["b", "c", "own"] {
        fs::write(volume.path(name), "task").unwrap();
    }
    let all = || ["a", "b", "c", "d", "e/e", "f", "own"].map(|name| volume.read(name));
    assert_eq!(volume.choose(&new, &[], &[]), [Write, Conflict, Delete, Write, TooLarge]);
    volume.deliver(&new).unwrap();
    assert_eq!(all(), ["2", "task", "task", "", "2", "1", "task"]);
    volume.deliver(&old).unwrap();
    assert_eq!(all(), ["long", "task", "task", "1", "", "1", "task"]);
}

#[test]
fn overwrite_applies_once_and_a_declined_version_stays_declined() {
    let (old, new) = ([("a", "1"), ("b", "1")], [("a", "2"), ("b", "2")]);
    let volume = Volume::with(&old);
    fs::write(volume.path("a"), "task").unwrap();
    assert_eq!(volume.choose(&new, &[""], &["a"]), [FileAction::Overwrite]);
    volume.deliver(&old).unwrap();
    assert_eq!(volume.read("a"), "task", "a restart of the old task must change nothing");
    volume.deliver(&new).unwrap();
    assert_eq!([volume.read("a"), volume.read("b")], ["2", "1"]);
    fs::write(volume.path("a"), "again").unwrap();
    for files in [new, old, new] {
        volume.deliver(&files).unwrap();
        assert_eq!([volume.read("a"), volume.read("b")], ["again", "1"]);
    }
}

#[test]
fn delivery_cannot_leave_the_volume() {
    let volume = Volume::with(&[]);
    fs::write(volume.path("../host"), "host").unwrap();
    symlink("../host", volume.path("a")).unwrap();
    symlink("..", volume.path("dir")).unwrap();
    let files = [("a", "2"), ("dir/host", "2")];
    assert_eq!(volume.choose(&files, &[], &[]), [FileAction::Conflict; 2]);
    volume.choose(&files, &[], &[""]);
    assert!(volume.deliver(&files).is_err());
    for path in ["../host", "/host", ""] {
        assert!(volume.deliver(&[(path, "2")]).is_err(), "{path}");
    }
    assert_eq!([volume.read("a"), volume.read("../host")], ["2", "host"]);
}

#[test]
fn rollback_keeps_task_data_that_was_copied_into_the_project() {
    let (seed, copied) = ([("db", "seed")], [("db", "task"), ("upload", "task")]);
    let volume = Volume::with(&seed);
    for (name, text) in copied {
        fs::write(volume.path(name), text).unwrap();
    }
    volume.deliver(&copied).unwrap();
    volume.deliver(&seed).unwrap();
    assert!(volume.choose(&seed, &[], &[]).is_empty(), "the next deploy must keep it too");
    assert_eq!([volume.read("db"), volume.read("upload")], ["task"; 2]);

    volume.deliver(&copied).unwrap();
    let edited = [("db", "edit"), ("upload", "task")];
    assert_eq!(volume.choose(&edited, &[], &[]), [FileAction::Write]);
    for (files, text) in [(copied, "task"), (edited, "edit"), (copied, "task")] {
        volume.deliver(&files).unwrap();
        assert_eq!(volume.read("db"), text);
    }
}

#[test]
fn database_with_a_journal_counts_as_changed() {
    let (volume, new) = (Volume::with(&[("db", "1")]), [("db", "2")]);
    fs::write(volume.path("db-wal"), "commits").unwrap();
    assert_eq!(volume.choose(&new, &[], &[]), [FileAction::Conflict]);
    volume.choose(&new, &[], &["db"]);
    volume.deliver(&new).unwrap();
    assert_eq!([volume.read("db"), volume.read("db-wal")], ["2", ""]);
}

#[test]
fn files_share_one_hash_budget() {
    let volume = Volume::with(&[("a", "123")]);
    let (root, mut budget) = (SafeDir::from_path(&volume.path("")).unwrap(), 5);
    let is_skipped = [(); 2]
        .map(|()| disk::examine(&root, Path::new("a"), &mut budget).unwrap() == Found::Other);
    assert_eq!(is_skipped, [false, true]);
}

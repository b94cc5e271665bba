//! Tests of three-way delivery on a real directory.

use std::os::unix::fs::{MetadataExt, symlink};

use sha2::{Digest, Sha256};
use shoal_proto::v1::{FileChoices, VolumeFiles};

use super::*;

struct Volume(tempfile::TempDir);

fn request(files: &[(&str, &str)]) -> CompareVolumeFilesRequest {
    let files = files.iter().map(|&(path, text)| VolumeFile {
        path: path.into(),
        digest: hex::encode(Sha256::digest(text)),
        mode: 0o644,
        content: (text != "large").then(|| text.into()),
        ..VolumeFile::default()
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
        Merge::open(self.0.path(), &request(files))?.deliver(None, None)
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

#[test]
fn file_and_directory_replace_each_other() {
    let (as_file, as_dir) = ([("a", "1")], [("a/b/c", "2")]);
    let volume = Volume::with(&as_file);
    for (files, path, text) in [(as_dir, "a/b/c", "2"), (as_file, "a", "1"), (as_dir, "a/b/c", "2")]
    {
        assert!(!volume.choose(&files, &[], &[]).contains(&FileAction::Conflict), "{path}");
        volume.deliver(&files).unwrap();
        assert_eq!(volume.read(path), text);
    }

    fs::write(volume.path("a/own"), "task").unwrap();
    assert!(volume.choose(&as_file, &[], &[]).contains(&FileAction::Conflict));
}

#[test]
fn only_the_groups_of_changed_files_need_a_comparison() {
    let volume = Volume::with(&[("same", "1"), ("edited", "1"), ("deleted", "1")]);
    let mut new = request(&[("same", "1"), ("edited", "2")]);
    let files = requested_files(&new).iter();
    new.group_checksums =
        file_image::group_checksums(files.map(|file| (&*file.path, &*file.digest, false)));

    let changed = Merge::open(volume.0.path(), &new).unwrap().changed_groups();
    assert_eq!(BTreeSet::from_iter(changed), BTreeSet::from(["edited", "deleted"].map(group_of)));

    new.groups = Vec::from_iter((0..GROUPS).filter(|group| *group != group_of("deleted")));
    let actions = Merge::open(volume.0.path(), &new).unwrap().compare().unwrap();
    assert!(!actions.contains_key("deleted"), "{actions:?}");
}

#[test]
fn host_path_names_the_files_that_differ() {
    let volume = Volume::with(&[("same", "1"), ("edited", "1"), ("own", "1")]);
    let name = volume.path("").canonicalize().unwrap().display().to_string();
    let files = request(&[("same", "1"), ("edited", "2"), ("added", "2")]);
    let commit = CompareVolumeFilesRequest { name, ..files };
    let actions = host_path::compare(&volume.0.path().join("record"), &commit).unwrap();
    assert_eq!(Vec::from_iter(actions.into_keys()), ["added", "edited"]);
}

#[test]
fn host_path_names_deleted_files_until_they_are_gone_or_kept() {
    let volume = Volume::with(&[("same", "1"), ("old", "1"), ("pulled", "1"), ("own", "1")]);
    let name = volume.path("").canonicalize().unwrap().display().to_string();
    let record_file = volume.0.path().join("records/path");
    let commit =
        |files: &[(&str, &str)]| CompareVolumeFilesRequest { name: name.clone(), ..request(files) };
    let compare = |commit: &CompareVolumeFilesRequest| {
        Vec::from_iter(host_path::compare(&record_file, commit).unwrap())
    };

    let first = commit(&[("same", "1"), ("old", "1"), ("pulled", "1")]);
    host_path::record(&record_file, &first).unwrap();
    fs::remove_file(volume.path("pulled")).unwrap();
    let second = commit(&[("same", "1")]);
    assert_eq!(compare(&second), [("old".to_owned(), FileAction::Delete)]);
    assert_eq!(compare(&commit(&[])).len(), 2, "the commit deletes the whole directory");

    let groups = Vec::from_iter((0..GROUPS).filter(|group| *group != group_of("old")));
    let other_groups = CompareVolumeFilesRequest { groups, ..second.clone() };
    assert!(compare(&other_groups).is_empty());
    host_path::record(&record_file, &other_groups).unwrap();
    assert_eq!(compare(&second).len(), 1);

    host_path::record(&record_file, &second).unwrap();
    assert!(compare(&second).is_empty());
    assert_eq!(volume.read("old"), "1");
}

#[test]
fn stacks_that_share_a_host_path_have_their_own_records() {
    let volume = Volume::with(&[("same", "1"), ("old", "1")]);
    let name = volume.path("").canonicalize().unwrap().display().to_string();
    let commit = |stack: &str, files: &[(&str, &str)]| {
        let (name, stack) = (name.clone(), stack.to_owned());
        let commit = CompareVolumeFilesRequest { name, stack, ..request(files) };
        (host_path::record_path(volume.0.path(), &commit), commit)
    };
    let (both, one) = ([("same", "1"), ("old", "1")], [("same", "1")]);
    for (record_file, deployed) in [commit("a", &both), commit("b", &one), commit("c", &both)] {
        host_path::record(&record_file, &deployed).unwrap();
    }

    for (stack, deletions) in [("a", 1), ("b", 0), ("c", 1)] {
        let (record_file, next) = commit(stack, &one);
        assert_eq!(host_path::compare(&record_file, &next).unwrap().len(), deletions, "{stack}");
        host_path::record(&record_file, &next).unwrap();
    }
}

/// Writes an image with one layer in `dir`. Each regular file of `files` must have its contents.
fn image(dir: &Path, files: &[VolumeFile]) -> FileImage {
    let (changes, contents) = (dir.join("changes"), dir.join("contents"));
    fs::create_dir(&changes).unwrap();
    fs::create_dir(&contents).unwrap();
    fs::write(changes.join("0"), file_image::encode_changes(files)).unwrap();
    for file in files.iter().filter(|file| file.is_regular()) {
        fs::write(contents.join(&file.digest), file.content()).unwrap();
    }
    FileImage::open(&[dir.to_owned()]).unwrap()
}

fn link(path: &str, target: &str) -> VolumeFile {
    let digest = format!("link:{}", hex::encode(Sha256::digest(target)));
    VolumeFile { path: path.into(), digest, link: target.into(), ..VolumeFile::default() }
}

#[test]
fn image_delivers_files_of_every_type_to_volumes_and_copies() {
    let mut files = requested_files(&request(&[("bin/run", "\0\x7f"), ("empty", "")])).to_vec();
    files[0].mode = 0o755;
    files.push(link("run", "bin/run"));
    let layer = tempfile::tempdir().unwrap();
    let image = image(layer.path(), &files);

    let volume = Volume::with(&[("run", "a file")]);
    let request =
        CompareVolumeFilesRequest { files: Some(image.files()), has_image: true, ..request(&[]) };
    Merge::open(volume.0.path(), &request).unwrap().deliver(Some(&image), None).unwrap();
    let copy = volume.path("../copy");
    image.copy_to(&copy, (0, 0)).unwrap();

    for dir in [volume.path(""), FileImage::copy_path(&copy)] {
        assert_eq!(fs::read_link(dir.join("run")).unwrap(), Path::new("bin/run"));
        assert_eq!(fs::read(dir.join("run")).unwrap(), b"\0\x7f");
        assert_eq!(fs::metadata(dir.join("run")).unwrap().mode() & 0o777, 0o755);
        assert_eq!(fs::read(dir.join("empty")).unwrap(), b"");
    }
}

#[test]
fn copy_of_an_image_cannot_leave_its_directory() {
    let file = |path: &str| requested_files(&request(&[(path, "x")]))[0].clone();
    for files in [
        vec![link("", "/")],
        vec![link(".", "/")],
        vec![link("a", "../.."), file("a/escaped")],
        vec![file("../../escaped")],
    ] {
        let dir = tempfile::tempdir().unwrap();
        let copied = image(dir.path(), &files).copy_to(&dir.path().join("copy"), (0, 0));
        assert!(copied.is_err() && !dir.path().join("escaped").exists(), "{files:?}");
    }
}

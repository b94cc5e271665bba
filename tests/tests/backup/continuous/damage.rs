//! A log that is incomplete, changed, forged or insufficient never gives a successful restore.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use shoal_proto::v1::{AlertCondition, RestoreWindow, RestoreWindowState};
use shoal_tests::wal_lab::{Database, Repository, Second, WINDOW_TIMEOUT};
use shoal_tests::{Output, serial_guard, test_artifact, until, until_within};

use super::{
    Lab, NEWEST, NOTES, OLDEST, Setup, assert_clone_has, ctl, deploy_notes, note, processes,
};

/// The text of the note whose record gets damaged.
const VICTIM: &str = "victim-of-the-damage";
/// Saves the directory `data` under the path `/data`, as a node does. `$0` is restic.
const UPLOAD: &str = r#"
    mkdir -p tmp
    cp "$0" restic
    cp --parents $(ldd /bin/sh | grep -o '/[^ ]*') .
    if [ -d "$RESTIC_REPOSITORY" ]; then
        mkdir -p ".$RESTIC_REPOSITORY"
        mount --bind "$RESTIC_REPOSITORY" ".$RESTIC_REPOSITORY"
    fi
    exec chroot . /restic --no-cache backup --force /data "$@""#;

/// The part of the log that has the [`VICTIM`]. The test replaces it by snapshots that restic finds
/// intact, so only the checks of the log itself can notice a change.
struct Part<'a> {
    repository: Repository<'a>,
    /// The newest snapshot, as `restic snapshots --json` lists it.
    snapshot: Value,
    dir: tempfile::TempDir,
}

impl<'a> Part<'a> {
    /// Downloads the newest snapshot of the first part.
    fn download(repository: Repository<'a>) -> Self {
        let mut all = snapshots(&repository);
        let first = identity(&all[0]);
        all.retain(|snapshot| identity(snapshot) == first);
        let snapshot = all.pop().unwrap();

        let dir = tempfile::tempdir().unwrap();
        let (id, target) = (snapshot["id"].as_str().unwrap(), dir.path().to_str().unwrap());
        repository.restic(&["restore", id, "--target", target]);
        Self { repository, snapshot, dir }
    }

    /// Returns the file with the [`VICTIM`], and the offset of that text.
    fn find_victim(&self) -> (PathBuf, usize) {
        let find = |file: &Path| {
            let bytes = fs::read(file).unwrap();
            bytes.windows(VICTIM.len()).position(|window| window == VICTIM.as_bytes())
        };
        let mut files = fs::read_dir(self.dir.path().join("data")).unwrap().flatten();
        files.find_map(|file| Some((file.path(), find(&file.path())?))).unwrap()
    }

    /// Returns the IDs of all snapshots of the part, including the superseded ones.
    fn ids(&self) -> Vec<String> {
        let mut all = snapshots(&self.repository);
        all.retain(|other| identity(other) == identity(&self.snapshot));
        all.iter().map(|snapshot| snapshot["id"].as_str().unwrap().to_owned()).collect()
    }

    fn forget(&self, ids: &[String]) {
        let ids = ids.iter().map(String::as_str);
        self.repository.restic(&Vec::from_iter(["forget"].into_iter().chain(ids)));
    }

    /// Replaces the part's snapshots by one of the downloaded files, with the same tags.
    fn upload(&self) {
        let replaced = self.ids();
        self.upload_with(tags(&self.snapshot).map(str::to_owned));
        self.forget(&replaced);
    }

    /// Adds a snapshot of the downloaded files that claims to reach further than any other.
    fn upload_forgery(&self) {
        let extend = |tag: &str| match tag.starts_with("end=") {
            true => format!("end={}", u64::MAX),
            false => tag.to_owned(),
        };
        self.upload_with(tags(&self.snapshot).map(extend));
    }

    fn upload_with(&self, tags: impl Iterator<Item = String>) {
        let mut restic = self.repository.command("unshare");
        restic.args(["--mount", "sh", "-ec", UPLOAD]).arg(test_artifact("minio/bin/restic"));
        restic.current_dir(self.dir.path());
        restic.args(["--host", self.snapshot["hostname"].as_str().unwrap()]);
        let done = Output::of(restic.args(tags.map(|tag| format!("--tag={tag}"))));
        assert_eq!(done.code, 0, "{done:#?}");
    }
}

fn snapshots(repository: &Repository<'_>) -> Vec<Value> {
    serde_json::from_str(&repository.restic(&["snapshots", "--json"])).unwrap()
}

fn tags(snapshot: &Value) -> impl Iterator<Item = &str> {
    snapshot["tags"].as_array().unwrap().iter().map(|tag| tag.as_str().unwrap())
}

/// Returns the tags that the snapshots of one part share.
fn identity(snapshot: &Value) -> Vec<String> {
    let is_shared = |tag: &&str| tag.starts_with("chain=") || tag.starts_with("start=");
    tags(snapshot).filter(is_shared).map(str::to_owned).collect()
}

/// Asserts that a restore to `time` fails with `reason`, and leaves the stack as it was.
#[track_caller]
fn assert_restore_fails(database: Database<'_>, time: Second, reason: &str) {
    let before = (processes(database), database.query(NOTES));
    let failed = database.try_restore(time);
    eprintln!("{}", failed.stderr);
    assert!(failed.code == 1 && failed.stderr.contains(reason), "{reason:?}: {failed:#?}");
    assert_eq!((processes(database), database.query(NOTES)), before);
}

fn damage_log(setup: Setup) {
    let _turn = serial_guard();
    let Some(mut lab) = Lab::start(setup) else { return };
    let database = lab.database();
    deploy_notes(database, "");
    // Each note gets a segment, and so a file, of its own.
    for text in ["first", VICTIM, "last"] {
        database.query("select pg_switch_wal()");
        note(database, text);
    }
    let target = database.save_log();
    note(database, "unwanted");
    database.save_log();

    // A restart closes the part. Otherwise the next upload would replace the damaged snapshot.
    lab.cluster.managers[0].kill("-TERM");
    lab.cluster.managers[0].restart();
    let database = lab.database();
    let part = Part::download(lab.destination.log_repository(database.agent));
    let (file, offset) = part.find_victim();
    let original = fs::read(&file).unwrap();

    fs::remove_file(&file).unwrap();
    part.upload();
    assert_restore_fails(database, target, "damaged or incomplete");

    let mut changed = original.clone();
    changed[offset] ^= 1;
    fs::write(&file, changed).unwrap();
    part.upload();
    assert_restore_fails(database, target, "damaged or incomplete");

    fs::write(&file, original).unwrap();
    part.upload();
    // A restore that believed this snapshot would fail, because it lacks a file.
    fs::remove_file(&file).unwrap();
    part.upload_forgery();
    assert_clone_has(database, target, &format!("first {VICTIM} last"));

    part.forget(&part.ids());
    assert_restore_fails(database, target, "missing from its repository");

    refuse_minimal_level(database);
}

fn refuse_minimal_level(database: Database<'_>) {
    database.deploy("-c wal_level=minimal -c max_wal_senders=0");
    let time = note(database, "minimal");
    let is_refused = |window: &RestoreWindow| window.state() == RestoreWindowState::Unsupported;
    let window =
        until_within(WINDOW_TIMEOUT, "the level is refused", || database.window(), is_refused);
    assert!(window.detail.contains("wal_level"), "{window:?}");

    let alert = || database.alert(AlertCondition::BackupLogBehind);
    let alert = until("the level raises an alert", alert, Option::is_some);
    assert!(format!("{alert:?}").contains("wal_level"), "{alert:?}");

    assert_restore_fails(database, time, "wal_level");
    ctl(database.agent, 0, "stack backup app");
}

#[test]
#[ignore = "make acceptance"]
fn damaged_log_and_minimal_level_fail_and_change_nothing_with_13_in_a_directory() {
    damage_log(OLDEST);
}

#[test]
#[ignore = "make acceptance"]
fn damaged_log_and_minimal_level_fail_and_change_nothing_with_18_in_minio() {
    damage_log(NEWEST);
}

//! Follows recorded logs into the spool, and grafts the spool's files onto their base.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use super::follower::{Follower, Gap};
use super::spool::{Spool, Upload};
use crate::postgres::tests::{Recording, VERSIONS, files, flip_byte};
use crate::postgres::{ChunkDigest, DataDir, Graft, PostgresError};

fn follow(follower: &mut Follower, recording: &Recording, name: &str) {
    follower.follow(&DataDir::find(&recording.path(name)).unwrap(), SystemTime::now()).unwrap();
}

/// Returns a follower that has read the base.
fn follower_of(recording: &Recording) -> Follower {
    let mut follower = Follower::new(Spool::new(&recording.path("")), None);
    follow(&mut follower, recording, "base");
    follower
}

/// Spools the whole log as one part.
fn spool_all(recording: &Recording) -> Upload {
    let mut follower = follower_of(recording);
    follower.spool.begin_uploads();
    follow(&mut follower, recording, "final");
    assert_eq!(follower.gap, None);

    let mut uploads = follower.spool.begin_uploads();
    assert_eq!(uploads.len(), 1);
    uploads.remove(0)
}

fn digest(upload: &Upload) -> String {
    ChunkDigest::default().extend(&upload.dir, &upload.next_chunk).unwrap()
}

fn graft(
    recording: &Recording,
    upload: &Upload,
    time: Option<SystemTime>,
) -> Result<(), PostgresError> {
    let graft = Graft::open(&recording.path("base"))?;
    graft.add_chunks(&upload.dir, &digest(upload))?;
    let cut = graft.cut(upload.progress.cursor.end, time)?;

    let has_restart = recording.read("base").len() > 1;
    assert_eq!(cut.parameters.max_prepared_transactions, if has_restart { 3 } else { 0 });
    Ok(())
}

#[test]
fn spooled_log_continues_the_base_to_its_end() {
    for version in VERSIONS {
        let recording = Recording::of(version);
        graft(&recording, &spool_all(&recording), None).unwrap();
        assert_eq!(recording.read("base"), recording.dumped(), "version {version}");
    }
}

#[test]
fn log_is_cut_after_the_last_wanted_commit_but_never_inside_the_base() {
    let dumped = Recording::of(13).dumped();
    let commits =
        dumped.iter().enumerate().filter_map(|(index, (_, time))| Some((index, (*time)?)));

    // The base has one record.
    let mut previous = 0;
    for (index, time) in commits {
        for (time, last) in [(time - Duration::from_micros(1), previous), (time, index)] {
            let recording = Recording::of(13);
            graft(&recording, &spool_all(&recording), Some(time)).unwrap();
            assert_eq!(recording.read("base"), dumped[..=last], "until {time:?}");
        }
        previous = index;
    }
}

#[test]
fn missing_or_changed_log_fails_the_cut() {
    type Damage = fn(&PathBuf);
    let damages: [Damage; 3] = [
        |chunk| fs::remove_file(chunk).unwrap(),
        |chunk| flip_byte(chunk, 100),
        |chunk| fs::write(chunk, &fs::read(chunk).unwrap()[..100]).unwrap(),
    ];
    // The first chunk has only what the base has too.
    for index in 1..=3 {
        for damage in damages {
            let recording = Recording::of(18);
            let upload = spool_all(&recording);
            damage(&files(&upload.dir)[index]);
            let result =
                graft(&recording, &upload, Some(SystemTime::now() + Duration::from_secs(1 << 30)));
            assert!(matches!(result, Err(PostgresError::Damaged { .. })), "{index}: {result:?}");
        }
    }
}

#[test]
fn only_the_files_of_the_digest_are_grafted() {
    let recording = Recording::of(18);
    let mut follower = follower_of(&recording);
    let first = follower.spool.begin_uploads().remove(0);
    follow(&mut follower, &recording, "final");
    let second = follower.spool.begin_uploads().remove(0);

    let mut running = ChunkDigest::default();
    for upload in [&first, &second] {
        assert_eq!(running.extend(&upload.dir, &upload.next_chunk).unwrap(), digest(upload));
    }

    let graft = Graft::open(&recording.path("base")).unwrap();
    let (early, whole) = (digest(&first), digest(&second));
    flip_byte(&files(&second.dir)[2], 100);
    let changed = graft.add_chunks(&second.dir, &whole);
    assert!(matches!(changed, Err(PostgresError::Changed)), "{changed:?}");

    // A snapshot can have files that were spooled during its upload.
    let before = recording.read("base");
    graft.add_chunks(&first.dir, &early).unwrap();
    assert_eq!(recording.read("base"), before);
}

#[test]
fn idle_database_extends_the_time_without_an_upload() {
    let recording = Recording::of(18);
    let mut follower = follower_of(&recording);
    let first = follower.spool.begin_uploads().remove(0);
    follower.spool.mark_saved(&first);

    follow(&mut follower, &recording, "base");
    let progress = follower.progress.unwrap();
    assert!(progress.until > first.progress.until && progress.cursor == first.progress.cursor);
    assert!(follower.spool.begin_uploads().is_empty());
}

#[test]
fn new_chain_begins_where_the_log_does_not_continue() {
    let recording = Recording::of(18);
    let other = Recording::of(17);
    let mut follower = follower_of(&recording);
    fs::remove_file(&recording.segments("final")[1]).unwrap();

    for (recording, name, gap) in [
        (&recording, "final", Gap::Removed),
        // The user has put an older copy of the files in place.
        (&recording, "base", Gap::Removed),
        (&other, "final", Gap::Replaced),
    ] {
        let before = follower.progress.clone().unwrap();
        follow(&mut follower, recording, name);
        assert_eq!(follower.gap.take(), Some(gap));
        assert_ne!(follower.progress.as_ref().unwrap().chain, before.chain);

        follow(&mut follower, recording, name);
        assert_eq!(follower.gap, None);
    }
}

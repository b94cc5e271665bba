//! The window of a database that is idle, is moved, gets a new key or has its own archiving.

use shoal_proto::v1::AlertCondition;
use shoal_tests::wal_lab::{Image, Second, Storage, intervals};
use shoal_tests::{serial_guard, until};

use super::{Lab, NOTES, Setup, assert_clone_has, ctl, deploy_notes, note, processes};

#[test]
#[ignore = "make acceptance"]
fn idle_database_uploads_nothing_while_its_window_grows() {
    let _turn = serial_guard();
    let Some(lab) = Lab::start(Setup(Image::Official(13), Storage::Directory)) else { return };
    let database = lab.database();
    deploy_notes(database, "-c autovacuum=off");
    note(database, "last");
    database.query("checkpoint");
    // PostgreSQL logs its running transactions once more, within 15 seconds of the last write.
    Second(Second::now().0 + 20).await_start();

    let saved = database.save_log();
    let before = lab.destination.objects();
    let end = database.await_window_end(Second(saved.0 + 65));
    assert_eq!(lab.destination.objects(), before);
    assert_clone_has(database, end, "last");

    let before = processes(database);
    assert_eq!(database.query("show wal_keep_size"), "1GB");
    database.deploy_without_key("-c autovacuum=off");
    until("the setting is removed", || database.query("show wal_keep_size"), |size| size == "0");
    assert_eq!(processes(database), before);
}

#[test]
#[ignore = "make acceptance"]
fn agent_restart_volume_move_and_key_rotation_leave_no_gap() {
    let _turn = serial_guard();
    let setup = Setup(Image::Bitnami(18), Storage::Directory);
    let Some(mut lab) = Lab::start_prepared(setup, 1, |_| {}) else { return };
    let database = lab.database();
    ctl(database.agent, 0, "node update --availability pause m1");
    deploy_notes(database, "");
    ctl(database.agent, 0, "node update --availability active m1");
    let (start, _) = intervals(&database.window())[0];

    // No upload is forced, so each event finds commits that the destination lacks.
    let before_restart = note(database, "a");
    lab.cluster.workers[0].kill("-9");
    lab.cluster.workers[0].restart_worker();
    let database = lab.database();
    let before_move = note(database, "b");
    ctl(database.agent, 0, "volume move app_data --to m1");
    let before_rotation = note(database, "c");
    ctl(database.agent, 0, "backup policy set --rotate-key");
    let after_rotation = note(database, "d");
    database.await_window();
    let last = note(database, "e");
    note(database, "unwanted");

    let window = database.window();
    assert!(matches!(intervals(&window)[..], [(first, _)] if first == start), "{window:?}");
    assert_eq!(database.alert(AlertCondition::BackupLogGap), None);
    for (time, expected) in [
        (before_restart, "a"),
        (before_move, "a b"),
        (before_rotation, "a b c"),
        (after_rotation, "a b c d"),
        (last, "a b c d e"),
    ] {
        assert_clone_has(database, time, expected);
    }
    ctl(database.agent, 0, "backup check app_data");
}

#[test]
#[ignore = "make acceptance"]
fn own_archive_command_gets_every_segment_and_none_from_a_replay() {
    let _turn = serial_guard();
    let Some(lab) = Lab::start(Setup(Image::Official(13), Storage::Directory)) else { return };
    let database = lab.database();
    // The archive is a list in the data directory, where a replay could also write to it.
    database.deploy("");
    database.query("alter system set archive_command = 'echo %f $(hostname) >>archived'");
    deploy_notes(database, "-c archive_mode=on");
    let archive = || database.shell("app", "cat $PGDATA/archived || true");
    let finish_segment = |text| {
        note(database, text);
        let segment = database.query("select pg_walfile_name(pg_switch_wal())");
        until("the segment is archived", archive, |archive| archive.contains(&segment));
    };

    let original = database.shell("app", "hostname");
    finish_segment("a");
    finish_segment("b");
    let time = note(database, "c");
    finish_segment("unwanted");
    assert_eq!(database.query("select failed_count from pg_stat_archiver"), "0");

    ctl(database.agent, 0, &format!("volume restore app_data --force --at {time}"));
    assert_eq!(database.query(NOTES), "a b c");
    finish_segment("d");
    let (archive, restored) = (archive(), database.shell("app", "hostname"));
    let is_from_service = |line: &str| line.ends_with(&original) || line.ends_with(&restored);
    assert!(archive.lines().all(is_from_service), "{archive}");
}

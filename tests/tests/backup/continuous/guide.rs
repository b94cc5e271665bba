//! Runs the script of the guide's section "Restore without Shoal", with only restic and PostgreSQL.

use std::fs;
use std::os::unix::fs::chown;

use shoal_tests::wal_lab::{Image, Storage};
use shoal_tests::{Output, serial_guard, test_artifact};

use super::{Lab, NOTES, Setup, ctl, deploy_notes, note};

const GUIDE: &str = include_str!("../../../../docs/guides/restore-postgres-to-any-second.md");
/// The user and group `nobody`, which stand for the database's user.
const USER: u32 = 65534;

fn script() -> &'static str {
    let (_, section) = GUIDE.split_once("## Restore without Shoal").unwrap();
    let (_, rest) = section.split_once("```sh\n").unwrap();
    rest.split_once("```").unwrap().0
}

fn restore_without_shoal(image: Image, version: u32) {
    let _turn = serial_guard();
    let Some(lab) = Lab::start(Setup(image, Storage::Minio)) else { return };
    let database = lab.database();
    deploy_notes(database, "");
    let snapshots = ctl(database.agent, 0, "volume snapshots -q app_data").stdout;

    // The log has several segments, and a superseded snapshot.
    note(database, "a");
    database.save_log();
    database.query("select pg_switch_wal()");
    let time = note(database, "b").to_string().replace('T', " ").replace('Z', "+00");
    database.query("delete from notes");
    database.save_log();
    let repository = lab.destination.repository(database.agent);

    let home = tempfile::tempdir().unwrap();
    let empty = home.path().join("empty");
    fs::create_dir(&empty).unwrap();
    for dir in [home.path(), &empty] {
        chown(dir, Some(USER), Some(USER)).unwrap();
    }
    let programs = [format!("postgresql-{version}/bin"), "minio/bin".to_owned()];
    let [postgres, restic] = programs.map(|dir| test_artifact(&dir).display().to_string());
    let run = |script: &str| {
        let mut shell = repository.command("setpriv");
        shell.args([format!("--reuid={USER}"), format!("--regid={USER}")]);
        shell.args(["--clear-groups", "sh", "-ec", script]).current_dir(&empty);
        shell.env("PATH", format!("{postgres}:{restic}:/usr/bin:/bin"));
        shell.env("HOME", home.path()).env_remove("RESTIC_CACHE_DIR");
        shell.env("BASE", snapshots.lines().last().unwrap());
        let done = Output::of(shell.env("TIME", &time).env("DATA", image.data()));
        assert_eq!(done.code, 0, "{script}: {done:#?}");
        done.stdout
    };
    run(script());

    let control = run("pg_controldata restored/data/$DATA");
    assert!(control.contains(" shut down\n"), "{control}");
    let server = "postgres --single -D restored/data/$DATA -c config_file=/dev/null postgres";
    let notes = run(&format!("echo \"{NOTES}\" | {server}"));
    assert!(notes.contains("string_agg = \"a b\""), "{notes}");
}

#[test]
#[ignore = "make acceptance"]
fn script_restores_the_official_layout_of_18() {
    restore_without_shoal(Image::Official(18), 18);
}

#[test]
#[ignore = "make acceptance"]
fn script_restores_the_bitnami_layout_of_13() {
    restore_without_shoal(Image::Bitnami(13), 13);
}

//! Tests the replacement of host paths on a real filesystem.

use std::fs;

use super::*;

/// Creates a directory on tmpfs, where syncing does not wait for the writes of other tests.
fn scratch() -> tempfile::TempDir {
    tempfile::tempdir_in(fs::canonicalize("/dev/shm").unwrap()).unwrap()
}

fn write(dir: &Path, files: &[&str], text: &str) {
    for file in files.iter().map(|file| dir.join(file)) {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }
}

fn read<const N: usize>(dir: &Path, files: [&str; N]) -> [String; N] {
    files.map(|file| fs::read_to_string(dir.join(file)).unwrap_or_default())
}

fn stage(target: &Path, files: &[&str]) -> Swap {
    let swap = Swap::create(target, &format!("{RESTORE_DIR_PREFIX}1")).unwrap();
    write(&swap.work.join(NEW), &["extra"], "first attempt");
    swap.start_over().unwrap();
    write(&swap.work.join(NEW), files, "new");
    swap
}

/// Runs each step twice, as after a crash.
fn install(swap: &Swap, nested: &[PathBuf], stale: &Path) {
    (0..2).for_each(|_| swap.vacate(nested).unwrap());
    (0..2).for_each(|_| swap.fill(nested).unwrap());
    (0..2).for_each(|_| assert_eq!(swap.move_replaced(stale).unwrap(), None));
    (0..2).for_each(|_| swap.discard().unwrap());
    assert!(!swap.work.exists());
}

#[test]
fn replaces_a_directory_around_nested_paths() {
    let dir = scratch();
    let (app, stale) = (dir.path().join("app"), dir.path().join("stale"));
    write(&app, &["a", "extra", "var/b", "var/db/c"], "old");
    let swap = stage(&app, &["a", "var/b", "var/db/c", "lost/d"]);
    install(&swap, &["var/db".into(), "lost".into()], &stale);
    let files = ["a", "extra", "var/b", "var/db/c", "lost/d"];
    assert_eq!(read(&app, files), ["new", "", "new", "old", "new"]);
    assert_eq!(read(&stale, files), ["old", "old", "old", "", ""]);
}

#[test]
fn restores_files_and_missing_paths() {
    let scratch = scratch();
    let (dir, stale) = (scratch.path(), scratch.path().join("stale"));
    install(&stage(&dir.join("a/b/file"), &[SINGLE_FILE]), &[], &stale);
    install(&stage(&dir.join("c/d"), &["file", SINGLE_FILE]), &[], &stale);
    assert!(!stale.exists());
    write(dir, &["app.db"], "old");
    install(&stage(&dir.join("app.db"), &[SINGLE_FILE]), &[], &stale);
    assert_eq!(read(dir, ["a/b/file", "c/d/file", "app.db"]), ["new"; 3]);
    assert_eq!(read(&stale, [SINGLE_FILE]), ["old"]);
}

#[test]
fn abandoning_never_deletes_replaced_data() {
    let dir = scratch();
    write(dir.path(), &["app/a"], "old");
    let swap = stage(&dir.path().join("app"), &["a"]);
    swap.vacate(&[]).unwrap();
    swap.discard().unwrap();
    assert_eq!(read(&swap.work, ["replaced/a", "new/a"]), ["old", ""]);
}

#[test]
fn does_not_follow_a_symlink_that_was_swapped_in() {
    let scratch = scratch();
    let dir = scratch.path();
    write(dir, &["etc/a"], "host");
    let swap = stage(&dir.join("app"), &["a"]);
    let plant = || std::os::unix::fs::symlink(dir.join("etc"), dir.join("app")).unwrap();
    plant();
    swap.vacate(&[]).unwrap();
    plant();
    swap.fill(&[]).unwrap_err();
    assert_eq!(read(dir, ["etc/a"]), ["host"]);
}

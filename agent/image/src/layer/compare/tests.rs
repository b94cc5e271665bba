use std::fs;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};

use rustix::fs::{AtFlags, CWD, XattrFlags, lremovexattr, lsetxattr, mknodat, utimensat};

use super::*;
use crate::layer::attributes::times;
use crate::layer::extract::tests::Raw;

fn sample() -> Raw {
    Raw::default()
        .dir("etc/")
        .pax("SCHILY.xattr.user.note", b"1")
        .file("etc/noted", "x")
        .file("etc/a", "same")
        .file("etc/b", "same")
        .hard_link("etc/linked", "etc/b")
        .symlink("link", "etc")
        .entry(b'6', b"fifo", b"", b"")
        .file("implied/deep/file", "")
        .file("late/file", "")
        .dir("late/")
        .file("opaque/.wh..wh..opq", "")
        .file(".wh.gone", "")
}

/// Extracts an archive, applies `change` to the files, and compares them with the archive.
fn is_confirmed(archive: Raw, change: impl FnOnce(&Path) -> io::Result<()>) -> bool {
    let bytes = archive.0.clone();
    let dir = archive.unpacked();
    let root = dir.path().join("layer");
    set_mode(&root, 0o755).unwrap();
    change(&root).unwrap();
    has_files(&root, &mut Archive::new(&bytes[..]), &CancelToken::default())
}

fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

fn set_mtime(path: &Path, seconds: i64) -> io::Result<()> {
    Ok(utimensat(CWD, path, &times((seconds, 0)), AtFlags::SYMLINK_NOFOLLOW)?)
}

fn set_xattr(path: &Path, name: &str) -> io::Result<()> {
    Ok(lsetxattr(path, name, b"y", XattrFlags::empty())?)
}

/// Replaces a file, and gives it the mode and mtime of the sample's entries.
fn replace(path: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    fs::remove_file(path)?;
    create(path)?;
    if !path.is_symlink() {
        set_mode(path, 0o644)?;
    }
    set_mtime(path, 1_000_000_000)
}

#[test]
fn confirms_an_intact_layer() {
    if shoal_prereq::lacks_root() {
        return;
    }
    assert!(is_confirmed(sample(), |_| Ok(())));
    assert!(is_confirmed(sample().dir("./"), |_| Ok(())));
    let rewrite = |root: &Path| replace(&root.join("etc/a"), |path| fs::write(path, "same"));
    assert!(is_confirmed(sample(), rewrite));
}

#[test]
fn confirms_no_changed_layer() {
    type Change = fn(&Path) -> io::Result<()>;
    if shoal_prereq::lacks_root() {
        return;
    }
    let changes: [(&str, Change); 24] = [
        ("etc/a", |path| replace(path, |path| fs::write(path, "sane"))),
        ("etc/a", |path| replace(path, |path| fs::write(path, "same and more"))),
        ("etc/a", |path| replace(path, |path| fs::hard_link(path.with_file_name("b"), path))),
        ("etc/a", |path| fs::remove_file(path)),
        ("etc/a", |path| set_mode(path, 0o4644)),
        ("etc/a", |path| set_mtime(path, 1)),
        ("etc/a", |path| lchown(path, None, Some(1))),
        ("etc/a", |path| set_xattr(path, "user.extra")),
        ("etc/a", |path| set_xattr(path, METACOPY)),
        ("etc/noted", |path| set_xattr(path, "user.note")),
        ("etc/linked", |path| replace(path, |path| fs::write(path, "same"))),
        ("etc/extra", |path| fs::write(path, "")),
        ("etc/empty", |path| fs::create_dir(path).and_then(|()| set_mode(path, 0o755))),
        ("etc", |path| set_mode(path, 0o777)),
        ("etc", |path| set_xattr(path, OPAQUE)),
        ("etc", |path| set_xattr(path, REDIRECT)),
        ("link", |path| replace(path, |path| symlink("bin", path))),
        ("fifo", |path| replace(path, |path| fs::write(path, ""))),
        ("implied", |path| set_mode(path, 0o777)),
        ("implied/deep", |path| set_xattr(path, "user.extra")),
        ("opaque", |path| Ok(lremovexattr(path, OPAQUE)?)),
        ("gone", |path| replace(path, |path| fs::write(path, ""))),
        ("hidden", |path| Ok(mknodat(CWD, path, FileType::CharacterDevice, Mode::empty(), 0)?)),
        ("", |path| lchown(path, Some(1), None)),
    ];
    for (row, (path, change)) in changes.into_iter().enumerate() {
        assert!(!is_confirmed(sample(), |root| change(&root.join(path))), "row {row}: {path}");
    }
}

#[test]
fn leaves_entries_that_affect_each_other_to_the_extractor() {
    if shoal_prereq::lacks_root() {
        return;
    }
    for (name, archive) in [
        ("repeated path", sample().file("etc/a", "same")),
        ("path through a symlink", sample().file("link/c", "")),
        ("whiteout of a directory", sample().file(".wh.etc", "")),
        ("aufs directory", sample().file(".wh..wh.plnk/1", "")),
    ] {
        assert!(!is_confirmed(archive, |_| Ok(())), "{name}");
    }
}

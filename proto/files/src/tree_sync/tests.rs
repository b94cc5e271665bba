use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;

use proptest::prelude::*;
use rustix::fs::{CWD, FileType, Mode, XattrFlags};
use tempfile::TempDir;

use super::wire::{Attributes, Encoder, Tag};
use super::*;
use crate::XattrPolicy::VolumeData;
use crate::{Packer, SafeDir, Walk, XattrReader};

/// A pass that treats every ctime as old enough.
const SETTLED: Pass = Pass { cutoff: i64::MAX };

/// Creates a directory on tmpfs, where syncing is free and stamps are hashes.
fn memory_dir() -> TempDir {
    tempfile::tempdir_in("/dev/shm").unwrap()
}

fn open(dir: &TempDir) -> SafeDir {
    SafeDir::from_path(dir.path()).unwrap()
}

/// Runs one pass, checks that the copy is exact and returns the stream.
fn sync_pass(source: &TempDir, copy: &TempDir, index: &mut Vec<u8>, pass: Pass) -> Vec<u8> {
    let mut stream = Vec::new();
    send(&open(source), pass, &mut &std::mem::take(index)[..], &mut stream).unwrap();
    receive(&open(copy), &mut &stream[..], index).unwrap();
    assert_eq!(describe(copy), describe(source));
    stream
}

fn describe(dir: &TempDir) -> Vec<String> {
    let root = open(dir);
    let mut walk = Walk::new(&root);
    let paths = std::iter::from_fn(|| walk.next().unwrap()).map(|entry| entry.path);
    let mut first_links = BTreeMap::new();
    let describe = |path: PathBuf| {
        let full = dir.path().join(&path);
        let meta = fs::symlink_metadata(&full).unwrap();
        let first = first_links.entry(meta.ino()).or_insert(path.clone());
        let read = |output: &mut dyn io::Write| output.write_all(&fs::read(&full)?);
        let data = meta.is_file().then(|| stamp::hash(&mut io::sink(), read).unwrap());
        let xattrs = (meta.is_file() || meta.is_dir()).then(|| {
            XattrReader::with_policy(VolumeData).read(File::open(&full).unwrap()).unwrap()
        });
        let attributes = (meta.mode(), meta.uid(), meta.gid(), meta.modified().unwrap(), xattrs);
        format!("{path:?} {first:?} {attributes:?} {data:?} {:?}", fs::read_link(&full).ok())
    };
    paths.chain([PathBuf::new()]).map(describe).collect()
}

#[test]
fn preserves_every_file_type_and_attribute() {
    let (source, copy, mut index) = (memory_dir(), memory_dir(), Vec::new());
    let path = |name: &str| source.path().join(name);
    fs::create_dir(path("dir")).unwrap();
    fs::write(path("dir/file"), "one").unwrap();
    fs::hard_link(path("dir/file"), path("link")).unwrap();
    symlink("/etc", path("symlink")).unwrap();
    UnixListener::bind(path("socket")).unwrap();
    rustix::fs::mknodat(CWD, path("fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    let sparse = File::create(path("sparse")).unwrap();
    sparse.set_len(4 << 20).unwrap();
    sparse.write_all_at(b"middle", 1 << 20).unwrap();
    // These calls need root or support from the filesystem.
    for name in ["dir", "dir/file", "symlink", "fifo"] {
        let _ = lchown(path(name), Some(70), Some(71));
    }
    let acl = b"\x02\0\0\0\x01\0\x07\0\xff\xff\xff\xff\x02\0\x07\0\x46\0\0\0\
        \x04\0\x05\0\xff\xff\xff\xff\x10\0\x07\0\xff\xff\xff\xff\x20\0\0\0\xff\xff\xff\xff";
    for name in ["system.posix_acl_default", "trusted.overlay.opaque", "user.a=b"] {
        let _ = rustix::fs::setxattr(path("dir"), name, acl, XattrFlags::empty());
    }
    fs::set_permissions(path("dir/file"), Permissions::from_mode(0o4750)).unwrap();
    sync_pass(&source, &copy, &mut index, SETTLED);
    assert!(fs::metadata(copy.path().join("sparse")).unwrap().blocks() * 512 < 4 << 20);

    // The rewritten file must not inherit the directory's default ACL.
    fs::write(path("dir/file"), "two").unwrap();
    let _ = rustix::fs::removexattr(path("dir"), "trusted.overlay.opaque");
    sync_pass(&source, &copy, &mut index, Pass::FINAL);
}

#[test]
fn resends_only_changed_files_even_if_size_and_mtime_are_equal() {
    for source in [tempfile::tempdir().unwrap(), memory_dir()] {
        let (copy, mut index) = (memory_dir(), Vec::new());
        fs::write(source.path().join("large"), vec![1; 1 << 20]).unwrap();
        let small = File::create(source.path().join("small")).unwrap();
        small.write_all_at(b"old", 0).unwrap();
        let before = small.metadata().unwrap();
        sync_pass(&source, &copy, &mut index, SETTLED);
        small.write_all_at(b"new", 0).unwrap();
        let ctime = |meta: &fs::Metadata| (meta.ctime(), meta.ctime_nsec());
        loop {
            small.set_modified(before.modified().unwrap()).unwrap();
            if ctime(&small.metadata().unwrap()) != ctime(&before) {
                break;
            }
        }
        assert!(sync_pass(&source, &copy, &mut index, Pass::FINAL).len() < 1000);
    }
}

#[test]
fn local_sync_follows_every_change_and_leaves_equal_files_alone() {
    let (source, copy) = (memory_dir(), memory_dir());
    let mut sync = LocalSync::new(open(&copy)).unwrap();
    let mut update = || {
        let survey = sync.survey(&open(&source), &|| Ok(())).unwrap();
        sync.complete(&open(&source), &|| Ok(())).unwrap();
        assert_eq!(describe(&copy), describe(&source));
        survey.needed_bytes
    };
    let path = |name: &str| source.path().join(name);
    let identity = || {
        let meta = fs::metadata(copy.path().join("equal")).unwrap();
        (meta.ino(), meta.ctime(), meta.ctime_nsec())
    };
    for name in ["equal", "large", "first", "replaced"] {
        fs::write(path(name), vec![1; 300_000]).unwrap();
    }
    fs::hard_link(path("first"), path("second")).unwrap();
    assert!(update() >= 1_200_000);
    let before = identity();

    let large = File::options().write(true).open(path("large")).unwrap();
    let modified = large.metadata().unwrap().modified().unwrap();
    large.write_all_at(b"same size and mtime", 200_000).unwrap();
    large.set_modified(modified).unwrap();
    assert_eq!(update(), 0);

    // Data becomes a hole, a link becomes a separate file, and a file becomes a directory.
    large.set_len(10).unwrap();
    large.write_all_at(b"end", 4 << 20).unwrap();
    fs::remove_file(path("second")).unwrap();
    fs::write(path("second"), "separate").unwrap();
    fs::remove_file(path("replaced")).unwrap();
    fs::create_dir(path("replaced")).unwrap();
    symlink("/etc", path("replaced/link")).unwrap();
    update();
    assert!(fs::metadata(copy.path().join("large")).unwrap().blocks() * 512 < 1 << 20);
    large.set_len(5).unwrap();
    fs::remove_dir_all(path("replaced")).unwrap();
    update();
    assert_eq!(identity(), before);
}

#[test]
fn local_sync_refuses_to_copy_itself() {
    let source = memory_dir();
    let copy = tempfile::tempdir_in(source.path()).unwrap();
    LocalSync::new(open(&copy)).unwrap().survey(&open(&source), &|| Ok(())).unwrap_err();
}

#[test]
fn recent_ctime_is_not_a_stamp() {
    let dir = memory_dir();
    let pass = Pass::online(&open(&dir)).unwrap();
    let mut stat = rustix::fs::fstat(open(&dir).create_tmpfile().unwrap()).unwrap();
    assert!(pass.stamp(&stat).is_empty());
    stat.st_ctime -= 3600;
    assert!(!pass.stamp(&stat).is_empty());
}

#[test]
fn malicious_sender_cannot_reach_outside() {
    let outside = memory_dir();
    let secret = outside.path().join("secret");
    fs::write(&secret, "secret").unwrap();
    let before = describe(&outside);
    let attributes = Attributes::new(&open(&outside).stat().unwrap(), BTreeMap::new());
    let climbing = Path::new("..").join(outside.path().file_name().unwrap()).join("secret");
    for path in [&*secret, &climbing, Path::new("out/secret"), Path::new("out"), Path::new("out/")]
    {
        for tag in [Tag::Dir, Tag::DirEnd, Tag::File, Tag::HardLink, Tag::Removed] {
            let mut stream = Vec::new();
            let mut output = Encoder(&mut stream);
            output.record(Tag::Symlink, Path::new("out")).unwrap();
            output.attributes(&attributes).unwrap();
            output.path(outside.path()).unwrap();
            if tag == Tag::HardLink {
                output.record(tag, Path::new("stolen")).unwrap();
                output.path(path).unwrap();
            } else {
                output.record(tag, path).unwrap();
                output.attributes(&Attributes { mode: 0o777, ..attributes.clone() }).unwrap();
                output.0.write_all(&[0; 24]).unwrap();
            }
            let copy = memory_dir();
            receive(&open(&copy), &mut &stream[..], &mut io::sink()).unwrap_err();
            assert_eq!(describe(&outside), before, "{tag:?} {path:?}");
            assert_eq!(fs::metadata(&secret).unwrap().nlink(), 1);
        }
    }
}

#[test]
fn rejects_truncated_streams_and_survives_corrupt_input() {
    let (source, mut index) = (memory_dir(), Vec::new());
    fs::create_dir(source.path().join("dir")).unwrap();
    fs::write(source.path().join("dir/file"), "data").unwrap();
    let stream = sync_pass(&source, &memory_dir(), &mut index, SETTLED);
    let corrupt =
        |bytes: &[u8], at: usize| [&bytes[..at], &[!bytes[at]], &bytes[at + 1..]].concat();
    for at in 0..stream.len() {
        receive(&open(&memory_dir()), &mut &stream[..at], &mut io::sink()).unwrap_err();
        let _ = receive(&open(&memory_dir()), &mut &corrupt(&stream, at)[..], &mut io::sink());
    }
    for at in 0..index.len() {
        let _ = send(&open(&source), SETTLED, &mut &corrupt(&index, at)[..], &mut io::sink());
    }
}

#[test]
fn extracts_only_complete_and_confined_archives() {
    let (source, outside) = (memory_dir(), memory_dir());
    symlink(outside.path(), source.path().join("1")).unwrap();
    fs::write(source.path().join("2"), "data").unwrap();
    let pack = |file: &str| {
        let (root, mut packer) = (open(&source), Packer::new(Vec::new()));
        let mut walk = Walk::new(&root);
        for name in ["out", file] {
            packer.add_entry(Path::new(name), &walk.next().unwrap().unwrap()).unwrap();
        }
        packer.finish().unwrap()
    };
    let (archive, copy) = (pack("./new/dir/file"), memory_dir());
    extract(&open(&copy), &mut &archive[..]).unwrap();
    assert_eq!(fs::read(copy.path().join("new/dir/file")).unwrap(), b"data");
    for length in (0..archive.len()).step_by(512) {
        extract(&open(&memory_dir()), &mut &archive[..length]).unwrap_err();
    }
    for name in ["out/file", "out/dir/file", "../file"] {
        extract(&open(&memory_dir()), &mut &pack(name)[..]).unwrap_err();
    }
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
}

/// When run as root, also covers `security.*` and `trusted.*`.
#[test]
fn export_and_import_keep_the_xattrs_that_a_move_keeps() {
    let (source, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let file = File::create(source.path().join("file")).unwrap();
    let mut kept = vec!["user.a", "user.overlay.opaque"];
    if rustix::process::geteuid().is_root() {
        kept.extend(["security.NTACL", "trusted.overlay.opaque"]);
    }
    // A reader would take `user.a=b` for another value of `user.a`.
    for name in kept.iter().chain(&["user.a=b"]) {
        rustix::fs::fsetxattr(&file, *name, b"value", XattrFlags::empty()).unwrap();
    }
    let (root, mut packer) = (open(&source), Packer::with_policy(Vec::new(), VolumeData));
    let entry = Walk::new(&root).next().unwrap().unwrap();
    packer.add_entry(&entry.path, &entry).unwrap();
    assert_eq!(packer.omitted_xattrs(), 1);
    extract(&open(&copy), &mut &packer.finish().unwrap()[..]).unwrap();
    let imported = File::open(copy.path().join("file")).unwrap();
    let expected = kept.iter().map(|name| (name.as_bytes().to_vec(), b"value".to_vec())).collect();
    assert_eq!(XattrReader::with_policy(VolumeData).read(imported).unwrap(), expected);
}

#[test]
fn only_harmless_devices_keep_their_numbers() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let (dir, kind) = (memory_dir(), FileType::CharacterDevice);
    fs::create_dir(dir.path().join("dev")).unwrap();
    for (name, minor, expected_major) in [("dev/null", 3, 1), ("dev/mem", 1, 0)] {
        let (path, number) = (dir.path().join(name), rustix::fs::makedev(1, minor));
        rustix::fs::mknodat(CWD, &path, kind, Mode::RUSR, number).unwrap();
        neutralize_devices(&open(&dir)).unwrap();
        assert_eq!(rustix::fs::major(fs::metadata(path).unwrap().rdev()), expected_major);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn copy_is_exact_after_any_changes(
        changes in prop::collection::vec((0..9, "(a|a-|b)(/[ab]){0,2}", "(a|a-|b)(/[ab])?"), 0..60),
    ) {
        let (source, copy, mut index) = (memory_dir(), memory_dir(), Vec::new());
        for (number, (change, path, other)) in changes.into_iter().enumerate() {
            let (path, other) = (source.path().join(path), source.path().join(other));
            let _ = match change {
                0 => fs::create_dir_all(path),
                1 | 2 => fs::write(path, number.to_string()),
                3 => fs::rename(path, other),
                4 => fs::hard_link(path, other),
                5 => symlink("b", path),
                6 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
                _ => {
                    sync_pass(&source, &copy, &mut index, SETTLED);
                    Ok(())
                }
            };
        }
        sync_pass(&source, &copy, &mut index, Pass::FINAL);
    }
}

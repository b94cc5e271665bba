use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};

use shoal_fuzz::archives;
use tar::EntryType;

use rustix::fs::{makedev, mknodat};

use super::*;

fn archive(entries: &[(&str, EntryType, u32, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (path, kind, mode, text) in entries {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(*kind);
        header.set_mode(*mode);
        header.set_size(0);
        // Write the raw name, because the builder rejects some paths.
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        let data = match kind {
            EntryType::Link | EntryType::Symlink => {
                header.set_link_name_literal(text).unwrap();
                &b""[..]
            }
            _ => text.as_bytes(),
        };
        header.set_size(data.len() as u64);
        header.set_cksum();
        builder.append(&header, data).unwrap();
    }
    builder.into_inner().unwrap()
}

fn unpack(path: &str, target: &Path, archive: &[u8]) -> anyhow::Result<Dropped> {
    Extractor::new(path, target, false, false, &UntrustedDirs::default())?.unpack(archive)
}

#[test]
fn preserves_directory_times() {
    let target = tempfile::tempdir().unwrap();
    let dir = |path| (path, EntryType::Directory, 0o755, "");
    let file = ("app/a/file", EntryType::Regular, 0o644, "text");
    let entries = [dir("app"), dir("app/a"), file, dir("app/b")];
    unpack("/app", target.path(), &archive(&entries)).unwrap();
    for path in ["app", "app/a", "app/b"] {
        assert_eq!(fs::metadata(target.path().join(path)).unwrap().mtime(), 0, "{path}");
    }
}

#[test]
fn extracts_only_requested_path() {
    const FILE: EntryType = EntryType::Regular;
    let home = tempfile::tempdir().unwrap();
    let target = home.path().join("target");
    fs::create_dir(&target).unwrap();
    fs::write(target.join(".profile"), "own").unwrap();
    fs::write(home.path().join("outside"), "own").unwrap();
    let first = ("app", EntryType::Directory, 0o755, "");
    for (path, entry) in [
        ("/app", (".profile", FILE, 0o644, "evil")),
        ("/app", ("app/../.profile", FILE, 0o644, "evil")),
        ("/app", ("../outside", FILE, 0o644, "evil")),
        ("/app", ("/outside", FILE, 0o644, "evil")),
        ("/app", ("app/link", EntryType::Link, 0o644, ".profile")),
        ("/app/.", ("../outside", FILE, 0o644, "evil")),
        ("/app/.", ("link", EntryType::Link, 0o644, ".profile")),
    ] {
        let refused = unpack(path, &target, &archive(&[first, entry]));
        let refused = refused.expect_err(entry.0).to_string();
        assert!(refused.contains("the archive has"), "{refused}");
    }
    let out = home.path().display().to_string();
    let by_link = [first, ("app/out", EntryType::Symlink, 0o777, &out)];
    let through = [&by_link[..], &[("app/out/outside", FILE, 0o644, "evil")]].concat();
    assert!(unpack("/app", &target, &archive(&through)).is_err());
    // A file replaces the symlink instead of following it.
    let instead = [&by_link[..], &[("app/out", FILE, 0o644, "new")]].concat();
    unpack("/app", &target, &archive(&instead)).unwrap();
    assert_eq!(fs::read_to_string(target.join("app/out")).unwrap(), "new");
    for own in [target.join(".profile"), home.path().join("outside")] {
        assert_eq!(fs::read_to_string(own).unwrap(), "own");
    }
}

#[test]
fn symlink_swap_cannot_escape_destination() {
    let home = tempfile::tempdir().unwrap();
    let outside = home.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::create_dir(home.path().join("target")).unwrap();
    let (app, link) = (home.path().join("target/app"), home.path().join("link"));
    fs::create_dir(&app).unwrap();
    std::os::unix::fs::symlink(&outside, &link).unwrap();
    let names: Vec<String> = (0..300).map(|number| format!("app/{number}")).collect();
    let files = names.iter().map(|name| (name.as_str(), EntryType::Regular, 0o644, "x"));
    let archive = archive(&files.collect::<Vec<_>>());
    let is_over = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            use rustix::fs::{CWD, RenameFlags, renameat_with};
            while !is_over.load(std::sync::atomic::Ordering::Relaxed) {
                renameat_with(CWD, &app, CWD, &link, RenameFlags::EXCHANGE).unwrap();
            }
        });
        for _ in 0..50 {
            // Extraction fails when it hits the symlink.
            let _ = unpack("/app", &home.path().join("target"), &archive);
        }
        is_over.store(true, std::sync::atomic::Ordering::Relaxed);
    });
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
}

#[test]
fn replaces_files_atomically() {
    let home = tempfile::tempdir().unwrap();
    let (own, link) = (home.path().join("own"), home.path().join("link"));
    fs::write(&own, "old").unwrap();
    std::os::unix::fs::symlink("own", &link).unwrap();
    let whole = archive(&[("app", EntryType::Regular, 0o644, "a new one")]);
    unpack("/app", &own, &whole[..516]).unwrap_err();
    assert_eq!(fs::read_to_string(&own).unwrap(), "old");
    unpack("/app", &link, &whole).unwrap();
    assert_eq!(fs::read_to_string(&own).unwrap(), "a new one");
    assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 2);
    unpack("/app", Path::new("/dev/null"), &whole).unwrap();
    let dir = archive(&[("app", EntryType::Directory, 0o755, "")]);
    assert!(unpack("/app", Path::new("/dev/null"), &dir).is_err());
    assert!(!fs::metadata("/dev/null").unwrap().is_file());
}

#[test]
fn archive_mode_preserves_owners() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut builder = tar::Builder::new(Vec::new());
    let kinds = [EntryType::Directory, EntryType::Fifo, EntryType::Regular, EntryType::Symlink];
    for (kind, path) in kinds.into_iter().zip(["app", "app/pipe", "app/file", "app/link"]) {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(0o644);
        header.set_size(0);
        header.set_uid(7);
        header.set_gid(8);
        header.set_link_name("file").unwrap();
        builder.append_data(&mut header, path, io::empty()).unwrap();
    }
    let archive = builder.into_inner().unwrap();
    Extractor::new("/app", home.path(), true, true, &UntrustedDirs::default())
        .unwrap()
        .unpack(&archive[..])
        .unwrap();
    for path in ["app", "app/pipe", "app/file", "app/link"] {
        let found = fs::symlink_metadata(home.path().join(path)).unwrap();
        let owner = (found.uid(), found.gid());
        assert_eq!(owner, (7, 8), "{path}");
    }
}

#[test]
fn existing_directory_keeps_its_mode() {
    let home = tempfile::tempdir().unwrap();
    let mode = |name| fs::metadata(home.path().join(name)).unwrap().permissions().mode() & 0o777;
    fs::DirBuilder::new().mode(0o700).create(home.path().join("app")).unwrap();
    let entries = ["app", "app/new"].map(|name| (name, EntryType::Directory, 0o777, ""));
    unpack("/app", home.path(), &archive(&entries)).unwrap();
    assert_eq!(["app", "app/new"].map(mode), [0o700, 0o777]);
    for target in ["app", "made"] {
        let root = archive(&[(".", EntryType::Directory, 0o777, "")]);
        unpack("/", &home.path().join(target), &root).unwrap();
    }
    assert_eq!(["app", "made"].map(mode), [0o700, 0o777]);
}

#[test]
fn named_target_never_becomes_a_device() {
    let home = tempfile::tempdir().unwrap();
    let target = home.path().join("backup");
    for kind in [EntryType::Block, EntryType::Char] {
        let archive = archive(&[("app", kind, 0o644, "x")]);
        let refused = Extractor::new("/app", &target, false, true, &UntrustedDirs::default())
            .unwrap()
            .unpack(&archive[..]);
        assert!(refused.unwrap_err().to_string().contains("in the container"));
        assert!(target.symlink_metadata().is_err());
    }
}

#[test]
fn refuses_to_write_to_device_outside_dev() {
    let home = tempfile::tempdir().unwrap();
    let (device, kind) = (home.path().join("disk"), FileType::CharacterDevice);
    if mknodat(rustix::fs::CWD, &device, kind, Mode::RWXU, makedev(1, 3)).is_ok() {
        let file = archive(&[("app", EntryType::Regular, 0o644, "x")]);
        let refused = unpack("/app", &device, &file).unwrap_err();
        assert!(refused.to_string().contains("outside /dev"), "{refused}");
    }
}

#[test]
fn newline_in_xattr_cannot_inject_path() {
    let home = tempfile::tempdir().unwrap();
    let mut builder = tar::Builder::new(Vec::new());
    builder.append_pax_extensions([("SCHILY.xattr.user.a", &b"\n12 path=etc\nx"[..])]).unwrap();
    let mut header = tar::Header::new_gnu();
    header.set_size(0);
    builder.append_data(&mut header, "own", io::empty()).unwrap();
    unpack("/.", home.path(), &builder.into_inner().unwrap()).unwrap();
    assert!(home.path().join("own").exists() && !home.path().join("etc").exists());
}

#[test]
fn drops_devices_and_setid_bits() {
    let home = tempfile::tempdir().unwrap();
    let entries = [
        ("app", EntryType::Directory, 0o7755, ""),
        ("app/su", EntryType::Regular, 0o6755, "#!"),
        ("app/disk", EntryType::Block, 0o666, ""),
        ("app/same", EntryType::Link, 0o666, "app/disk"),
        ("app/pipe", EntryType::Fifo, 0o4644, ""),
    ];
    let left_out = unpack("/app", home.path(), &archive(&entries)).unwrap();
    let devices = [home.path().join("app/disk")].into();
    assert_eq!(left_out, Dropped { devices, setid_files: 1 });
    let mode = |name| fs::metadata(home.path().join(name)).unwrap().permissions().mode();
    assert_eq!(
        ["app", "app/su", "app/pipe"].map(mode).map(|mode| mode & 0o7777),
        [0o755, 0o755, 0o644]
    );
    assert!(!home.path().join("app/disk").exists() && !home.path().join("app/same").exists());
}

#[test]
fn fuzz_copies_out_of_containers() {
    if shoal_prereq::lacks_root() {
        return;
    }
    shoal_fuzz::fuzz(&archives::target(shoal_fuzz::test!()), |bytes| {
        let copy = |(asked, keep_all)| {
            let done = archives::assert_no_escape(|to| {
                Extractor::new(asked, to, true, keep_all, &UntrustedDirs::default())?.unpack(bytes)
            });
            done.map(drop).map_err(|error| error.root_cause().to_string())
        };
        format!("{:?}", [("/.", true), ("/a", false)].map(copy))
    });
}

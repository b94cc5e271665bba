use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use proptest::prelude::*;
use tempfile::TempDir;

use super::*;
use crate::layer::pack_trusted;

/// An archive builder that accepts the unsafe names that `tar::Builder` rejects.
#[derive(Default)]
pub(in crate::layer) struct Raw(pub(in crate::layer) Vec<u8>);

impl Raw {
    pub(in crate::layer) fn entry(
        mut self,
        kind: u8,
        path: &[u8],
        link: &[u8],
        data: &[u8],
    ) -> Self {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::new(kind));
        header.set_mode(if kind == b'5' { 0o755 } else { 0o644 });
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1_000_000_000);
        header.set_size(data.len() as u64);
        header.as_old_mut().name[..path.len()].copy_from_slice(path);
        header.as_old_mut().linkname[..link.len()].copy_from_slice(link);
        self.raw(header, data)
    }

    fn raw(&mut self, mut header: tar::Header, data: &[u8]) -> Self {
        header.set_cksum();
        self.0.extend_from_slice(header.as_bytes());
        self.0.extend_from_slice(data);
        self.0.resize(self.0.len().next_multiple_of(512), 0);
        Self(std::mem::take(&mut self.0))
    }

    pub(in crate::layer) fn dir(self, path: &str) -> Self {
        self.entry(b'5', path.as_bytes(), b"", b"")
    }

    pub(in crate::layer) fn file(self, path: &str, data: &str) -> Self {
        self.entry(b'0', path.as_bytes(), b"", data.as_bytes())
    }

    pub(in crate::layer) fn symlink(self, path: &str, target: &str) -> Self {
        self.entry(b'2', path.as_bytes(), target.as_bytes(), b"")
    }

    pub(in crate::layer) fn hard_link(self, path: &str, target: &str) -> Self {
        self.entry(b'1', path.as_bytes(), target.as_bytes(), b"")
    }

    /// Adds a pax header for the next entry.
    pub(in crate::layer) fn pax(self, key: &str, value: &[u8]) -> Self {
        let body = [key.as_bytes(), b"=", value, b"\n"].concat();
        let digits = (1..).find(|n| (body.len() + 1 + n).to_string().len() == *n).unwrap();
        let length = (body.len() + 1 + digits).to_string();
        self.entry(b'x', b"pax", b"", &[length.as_bytes(), b" ", &body].concat())
    }

    /// Extracts into a `layer` subdirectory and asserts that nothing outside it changed.
    fn unpack(self) -> (TempDir, Result<u64, ExtractError>) {
        let dir = tempfile::tempdir().unwrap();
        let layer = dir.path().join("layer");
        fs::create_dir(&layer).unwrap();
        fs::write(dir.path().join("victim"), "untouched").unwrap();
        let result = extract(&mut Archive::new(&self.0[..]), &layer);
        let around: Vec<_> =
            fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(around.len(), 2, "a file was created outside the layer: {around:?}");
        let victim = fs::metadata(dir.path().join("victim")).unwrap();
        assert_eq!((victim.len(), victim.nlink()), (9, 1), "the file outside was touched");
        (dir, result)
    }

    pub(in crate::layer) fn unpacked(self) -> TempDir {
        let (dir, result) = self.unpack();
        result.unwrap();
        dir
    }
}

fn read(dir: &TempDir, path: &str) -> String {
    fs::read_to_string(dir.path().join("layer").join(path)).unwrap()
}

fn stat(dir: &TempDir, path: &str) -> fs::Metadata {
    fs::symlink_metadata(dir.path().join("layer").join(path)).unwrap()
}

fn xattr(dir: &TempDir, path: &str, name: &str) -> Option<Vec<u8>> {
    let mut value = vec![0; 256];
    let path = dir.path().join("layer").join(path);
    let length = rustix::fs::lgetxattr(path, name, &mut value[..]).ok()?;
    value.truncate(length);
    Some(value)
}

fn is_whiteout(dir: &TempDir, path: &str) -> bool {
    let stat = stat(dir, path);
    stat.file_type().is_char_device() && stat.rdev() == 0
}

#[test]
fn extracts_all_file_types_with_metadata() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let mut header = tar::Header::new_gnu();
    header.set_path("bin/su").unwrap();
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o4755);
    header.set_uid(7);
    header.set_gid(8);
    header.set_mtime(1_234_567_890);
    header.set_size(2);
    let mut device = tar::Header::new_gnu();
    device.set_path("dev/null").unwrap();
    device.set_entry_type(tar::EntryType::Char);
    device.set_mode(0o666);
    device.set_uid(0);
    device.set_gid(5);
    device.set_mtime(1);
    device.set_size(0);
    device.set_device_major(1).unwrap();
    device.set_device_minor(3).unwrap();
    let dir = Raw::default()
        .dir("./")
        .dir("bin/")
        .raw(header, b"su")
        .hard_link("bin/sudo", "/bin/su")
        .symlink("sbin", "/bin")
        .raw(device, b"")
        .entry(b'6', b"run/pipe", b"", b"")
        .file("bin/sh", "shell")
        .unpacked();
    let su = stat(&dir, "bin/su");
    assert_eq!((su.mode() & 0o7777, su.uid(), su.gid()), (0o4755, 7, 8));
    assert_eq!((su.mtime(), su.ino()), (1_234_567_890, stat(&dir, "bin/sudo").ino()));
    let null = stat(&dir, "dev/null");
    assert!(null.file_type().is_char_device());
    assert_eq!((null.rdev(), null.gid(), null.mode() & 0o777), (0x103, 5, 0o666));
    assert!(stat(&dir, "run/pipe").file_type().is_fifo());
    assert_eq!(fs::read_link(dir.path().join("layer/sbin")).unwrap().as_os_str(), "/bin");
    assert_eq!(read(&dir, "bin/sh"), "shell");
    // Directory times are set last, because creating files changes them.
    assert_eq!((stat(&dir, "bin").mtime(), stat(&dir, "").mtime()), (1_000_000_000, 1_000_000_000));
}

#[test]
fn host_devices_are_neutralized_and_restored_when_packed() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let mut disk = tar::Header::new_gnu();
    disk.set_path("disk").unwrap();
    disk.set_entry_type(tar::EntryType::Block);
    disk.set_mode(0o666);
    disk.set_uid(0);
    disk.set_gid(0);
    disk.set_mtime(1);
    disk.set_size(0);
    disk.set_device_major(8).unwrap();
    disk.set_device_minor(1).unwrap();
    let dir = Raw::default().dir("./").raw(disk, b"").unpacked();
    let found = stat(&dir, "disk");
    assert!(found.file_type().is_block_device());
    assert_eq!(found.rdev(), rustix::fs::makedev(0, 8 * 512 + 1));
    let packed = pack_trusted(&dir.path().join("layer"), Vec::new(), |_| ()).unwrap();
    let mut packed = tar::Archive::new(&packed[..]);
    let last = packed.entries().unwrap().last().unwrap().unwrap();
    let (major, minor) = (last.header().device_major(), last.header().device_minor());
    assert_eq!((major.unwrap(), minor.unwrap()), (Some(8), Some(1)));
}

#[test]
fn capabilities_survive_and_overlay_attributes_do_not() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let capability = [1, 0, 0, 2, 0, 0x20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let dir = Raw::default()
        .pax("SCHILY.xattr.security.capability", &capability)
        .file("ping", "x")
        .pax("SCHILY.xattr.trusted.overlay.redirect", b"/etc")
        .dir("a")
        .pax("SCHILY.xattr.user.note", b"line\nline")
        .file("a/b", "x")
        .unpacked();
    assert_eq!(xattr(&dir, "ping", "security.capability").unwrap(), capability);
    assert_eq!(xattr(&dir, "a", "trusted.overlay.redirect"), None);
    assert_eq!(xattr(&dir, "a/b", "user.note").unwrap(), b"line\nline");
}

#[test]
fn extracted_files_do_not_inherit_default_acl() {
    if shoal_prereq::lacks_root() {
        return;
    }
    // Version 2, followed by tag, permissions and ID for the owner, user 1234, the group, the mask
    // and others.
    let mut acl = 2_u32.to_le_bytes().to_vec();
    for (tag, id) in [(1_u16, u32::MAX), (2, 1234), (4, u32::MAX), (16, u32::MAX), (32, u32::MAX)] {
        acl.extend([&tag.to_le_bytes()[..], &7_u16.to_le_bytes(), &id.to_le_bytes()].concat());
    }
    let archive = Raw::default().pax("SCHILY.xattr.system.posix_acl_default", &acl).dir("s");
    let dir = archive.file("s/key", "x").dir("s/d").entry(b'6', b"s/pipe", b"", b"").unpacked();
    assert_eq!(xattr(&dir, "s", "system.posix_acl_default"), Some(acl));
    assert_eq!(xattr(&dir, "s/d", "system.posix_acl_default"), None);
    for path in ["s/key", "s/d", "s/pipe"] {
        assert_eq!(xattr(&dir, path, "system.posix_acl_access"), None, "{path}");
    }
}

#[test]
fn converts_whiteouts_to_overlayfs_format() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let dir = Raw::default()
        .file("etc/.wh.passwd", "")
        .file("var/.wh..wh..opq", "")
        .file("var/new", "x")
        .file(".wh..wh.plnk/1.2", "")
        // Whiteouts before and after an entry with the same name.
        .file(".wh.dir", "")
        .file("dir/inside", "x")
        .dir("late")
        .file(".wh.late", "")
        .file("own", "x")
        .file(".wh.own", "")
        .unpacked();
    assert!(is_whiteout(&dir, "etc/passwd"));
    assert_eq!(xattr(&dir, "var", "trusted.overlay.opaque").unwrap(), b"y");
    assert_eq!(read(&dir, "var/new"), "x");
    for directory in ["dir", "late"] {
        assert!(stat(&dir, directory).is_dir());
        assert_eq!(xattr(&dir, directory, "trusted.overlay.opaque").unwrap(), b"y");
    }
    assert_eq!(read(&dir, "own"), "x");
    assert!(!dir.path().join("layer/etc/.wh.passwd").exists());
}

#[test]
fn aufs_directories_only_provide_hard_link_targets() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let dir = Raw::default()
        .dir(".wh..wh.plnk")
        .file(".wh..wh.plnk/1.2", "linked")
        .file("bin/.wh..wh.orph/a/b", "")
        .hard_link("bin/tool", ".wh..wh.plnk/1.2")
        .unpacked();
    assert_eq!(read(&dir, "bin/tool"), "linked");
    for path in ["layer", "layer/bin"] {
        assert_eq!(fs::read_dir(dir.path().join(path)).unwrap().count(), 1, "{path}");
    }
}

#[test]
fn links_cannot_escape_layer() {
    if shoal_prereq::lacks_root() {
        return;
    }
    // Without confinement, each of these would overwrite or link the file next to the layer.
    let through_absolute = Raw::default().symlink("a", "/").file("a/victim", "x").unpacked();
    assert_eq!(read(&through_absolute, "victim"), "x");
    let through_dots = Raw::default().symlink("a", "../../..").file("a/victim", "x").unpacked();
    assert_eq!(read(&through_dots, "victim"), "x");
    let onto = Raw::default().symlink("a", "../victim").file("a", "x").unpacked();
    assert_eq!(read(&onto, "a"), "x");
    let twice = Raw::default().symlink("a", "b").symlink("b", "..").dir("a/b").unpacked();
    assert!(stat(&twice, "b").is_dir());
    let absolute = Raw::default().file("/victim", "x").unpacked();
    assert_eq!(read(&absolute, "victim"), "x");
    for bad in [
        Raw::default().file("../victim", "x"),
        Raw::default().file("a/../../victim", "x"),
        Raw::default().dir(".."),
        Raw::default().file("./", "x").file(".", "x"),
        Raw::default().file("a/.wh...", "").file("a/.wh..", ""),
        Raw::default().hard_link("a", "../victim"),
        Raw::default().symlink("b", "..").hard_link("a", "b/victim"),
        Raw::default().hard_link("a", "/victim"),
        Raw::default()
            .symlink("a", "/proc/self/root")
            .file("a/victim", "x")
            .hard_link("b", "missing"),
    ] {
        let (_dir, result) = bad.unpack();
        assert!(result.is_err());
    }
}

#[test]
fn limits_symlink_resolution_time() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let mut archive = Raw::default().dir("d").dir("l39");
    for link in 0..39 {
        // No `..` here: a rename anywhere on the host would then move the lookup to userspace,
        // which fails earlier at its component limit.
        let target = format!("{}l{}", "./".repeat(2000), link + 1);
        archive = archive.pax("linkpath", target.as_bytes()).symlink(&format!("l{link}"), "d");
    }
    let error = (0..30_000).fold(archive, |archive, _| archive.symlink("l0/x", "d")).unpack().1;
    let error = error.unwrap_err().to_string();
    assert!(error.contains("take too long"), "{error}");
}

#[test]
fn hard_link_to_symlink_does_not_follow_it() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let dir =
        Raw::default().symlink("a", "../victim").hard_link("b", "a").file("b", "x").unpacked();
    assert!(stat(&dir, "a").is_symlink());
    assert_eq!(read(&dir, "b"), "x");
}

#[test]
fn a_later_entry_replaces_an_earlier_one() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let dir = Raw::default()
        .file("a", "old")
        .file("a", "new")
        .dir("d")
        .file("d/inside", "x")
        .file("d", "now a file")
        .file("e", "x")
        .dir("e")
        .file("e/inside", "y")
        .dir("real")
        .symlink("l", "real")
        .file("l/through", "x")
        .dir("l")
        .file("l/own", "y")
        .hard_link("a", "./a")
        .unpacked();
    assert_eq!(read(&dir, "a"), "new");
    assert_eq!(read(&dir, "d"), "now a file");
    assert_eq!(read(&dir, "e/inside"), "y");
    assert_eq!(read(&dir, "real/through"), "x");
    assert_eq!(read(&dir, "l/own"), "y");
    assert!(!dir.path().join("layer/real/own").exists());
}

#[test]
fn reads_gnu_pax_and_v7_headers() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let long = format!("{}/{}", "d".repeat(150), "f".repeat(200));
    let mut builder = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(1);
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    builder.append_data(&mut header, &long, &b"x"[..]).unwrap();
    let dir = Raw(builder.into_inner().unwrap()).unpacked();
    assert_eq!(read(&dir, &long), "x");
    let dir = Raw::default()
        .pax("path", "p/\u{fc}".repeat(60).as_bytes())
        .pax("mtime", b"12.5")
        .file("short", "y")
        .entry(b'\0', b"old/", b"", b"")
        .entry(b'g', b"global", b"", b"19 comment=anything"[..18].as_ref())
        .unpack();
    assert!(dir.1.is_err(), "a malformed global header must be rejected");
    assert_eq!(read(&dir.0, &"p/\u{fc}".repeat(60)), "y");
    assert_eq!(stat(&dir.0, &"p/\u{fc}".repeat(60)).mtime_nsec(), 500_000_000);
    assert!(stat(&dir.0, "old").is_dir());
}

#[test]
fn holes_stay_holes() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let mut old = tar::Header::new_gnu();
    old.set_path("old").unwrap();
    old.set_entry_type(tar::EntryType::GNUSparse);
    old.set_mode(0o600);
    old.set_uid(0);
    old.set_gid(0);
    old.set_size(6);
    let gnu = old.as_gnu_mut().unwrap();
    gnu.set_real_size(10 << 20);
    gnu.sparse[0].set_offset(0);
    gnu.sparse[0].set_length(2);
    gnu.sparse[1].set_offset(5 << 20);
    gnu.sparse[1].set_length(4);
    let mut map = b"2\n4096\n3\n1048576\n2\n".to_vec();
    map.resize(512, 0);
    map.extend_from_slice(b"abcde");
    let dir = Raw::default()
        .raw(old, b"ABCDEF")
        .pax("GNU.sparse.major", b"1")
        .pax("GNU.sparse.name", b"new")
        .pax("GNU.sparse.realsize", b"2097152")
        .entry(b'0', b"GNUSparseFile.0/new", b"", &map)
        .unpacked();
    let old = fs::read(dir.path().join("layer/old")).unwrap();
    assert_eq!((&old[..3], &old[5 << 20..(5 << 20) + 5]), (&b"AB\0"[..], &b"CDEF\0"[..]));
    assert_eq!(old.len(), 10 << 20);
    assert!(stat(&dir, "old").blocks() * 512 < 1 << 20, "holes take space");
    let new = fs::read(dir.path().join("layer/new")).unwrap();
    assert_eq!((&new[4096..4099], &new[1 << 20..(1 << 20) + 2]), (&b"abc"[..], &b"de"[..]));
    assert_eq!(new.len(), 2 << 20);
}

#[test]
fn preserves_length_of_files_with_zero_pages() {
    if shoal_prereq::lacks_root() {
        return;
    }
    for data in [
        vec![0; 3 * PAGE],
        [&[b'x'; PAGE][..], &[0; PAGE]].concat(),
        [&[0; PAGE][..], b"x"].concat(),
        Vec::new(),
    ] {
        let dir = Raw::default().entry(b'0', b"a", b"", &data).unpacked();
        assert_eq!(fs::read(dir.path().join("layer/a")).unwrap(), data);
    }
}

#[test]
fn damaged_archives_are_refused() {
    let whole = Raw::default().file("a", "content").0;
    let mut checksum = whole.clone();
    checksum[150] ^= 1;
    let mut huge = tar::Header::new_gnu();
    huge.set_entry_type(tar::EntryType::GNULongName);
    huge.set_size(1 << 40);
    for (bytes, word) in [
        (whole[..300].to_vec(), "ends in the middle"),
        (whole[..515].to_vec(), "ends in the middle"),
        (checksum, "checksum"),
        (b"not a tar archive at all".repeat(100), "checksum"),
        (Raw::default().raw(huge, b"").0, "exceeds the 1 MiB limit"),
        (Raw::default().entry(b'Z', b"a", b"", b"").0, "type 'Z'"),
        (Raw::default().pax("path", b"a\0b").file("x", "").0, "outside"),
        (Raw::default().pax("path", b"x").0, "ends in the middle"),
    ] {
        let (_dir, result) = Raw(bytes).unpack();
        let error = result.unwrap_err().to_string();
        assert!(error.contains(word), "{word}: {error}");
    }
}

#[test]
fn accepts_missing_end_marker_and_trailing_data() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let mut bytes = Raw::default().file("a", "x").0;
    assert_eq!(read(&Raw(bytes.clone()).unpacked(), "a"), "x");
    bytes.extend_from_slice(&[0; 1024]);
    bytes.extend_from_slice(b"what follows the end is not looked at");
    assert_eq!(read(&Raw(bytes).unpacked(), "a"), "x");
    Raw::default().unpacked();
}

fn name() -> impl Strategy<Value = String> {
    let part =
        prop_oneof!["[ab]", Just("..".to_owned()), Just(".".to_owned()), Just(".wh.a".to_owned())];
    (any::<bool>(), proptest::collection::vec(part, 1..5)).prop_map(|(absolute, parts)| {
        format!("{}{}", if absolute { "/" } else { "" }, parts.join("/"))
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// `Raw::unpack` checks the layer's surroundings whether or not extraction succeeds.
    #[test]
    fn no_archive_reaches_outside(
        entries in proptest::collection::vec((0..6u8, name(), name()), 1..12)
    ) {
        let archive = entries.iter().fold(Raw::default(), |raw, (kind, path, link)| match kind {
            0 => raw.file(path, "x"),
            1 => raw.dir(path),
            2 => raw.symlink(path, &link.replace(['a', 'b'], "..")),
            3 => raw.symlink(path, link),
            4 => raw.hard_link(path, &link.replace('b', "victim")),
            _ => raw.hard_link(path, link),
        });
        let _ = archive.unpack();
    }

    #[test]
    fn corrupt_input_does_not_panic(
        at in 0..1536usize, value in any::<u8>(), fix in any::<bool>()
    ) {
        let mut bytes = Raw::default().pax("path", b"a/b").file("x", "content").0;
        bytes[at] = value;
        if fix {
            let mut header = tar::Header::new_gnu();
            let start = at / 512 * 512;
            header.as_mut_bytes().copy_from_slice(&bytes[start..start + 512]);
            header.set_cksum();
            bytes[start..start + 512].copy_from_slice(header.as_bytes());
        }
        let _ = Raw(bytes).unpack();
    }
}

#[test]
fn accepts_nameless_entry_and_missing_final_padding() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let cut = |length: usize| {
        let mut archive = Raw::default().file("", "").file("a", "xy");
        archive.0.truncate(2 * 512 + length);
        archive
    };
    assert_eq!(read(&cut(2).unpacked(), "a"), "xy");
    assert!(cut(1).unpack().1.is_err(), "missing file data must be an error");
}

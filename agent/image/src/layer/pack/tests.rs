use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt, lchown, symlink};

use proptest::prelude::*;
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags, lgetxattr, llistxattr,
    lsetxattr, mknodat, utimensat,
};
use shoal_files::device;

use super::super::extract::extract;
use super::*;
use shoal_files::archive::Archive;

fn pack(root: &Path, excluded: &[&str], output: Vec<u8>) -> Result<Vec<u8>, PackError> {
    pack_untrusted(root, excluded, output, |_| ())
}

/// The kind of a generated entry in an overlayfs layer.
#[derive(Debug, Clone)]
enum EntryKind {
    File(Vec<u8>),
    /// A sparse file with data in the listed pages.
    Sparse(Vec<u8>),
    Directory {
        opaque: bool,
    },
    Symlink(String),
    /// A hard link to the most recently created file.
    HardLink,
    Node(FileType, u64),
    Whiteout,
}

#[derive(Debug, Clone)]
struct EntrySpec {
    path: Vec<String>,
    entry_type: EntryKind,
    mode: u32,
    owner: u32,
    mtime: i64,
    attribute: Option<(String, Vec<u8>)>,
}

fn entry_kind() -> impl Strategy<Value = EntryKind> {
    prop_oneof![
        proptest::collection::vec(any::<u8>(), 0..2000).prop_map(EntryKind::File),
        proptest::collection::vec(0..60u8, 0..12).prop_map(EntryKind::Sparse),
        any::<bool>().prop_map(|opaque| EntryKind::Directory { opaque }),
        "[a-c/.]{1,130}".prop_map(EntryKind::Symlink),
        Just(EntryKind::HardLink),
        Just(EntryKind::Node(FileType::Fifo, 0)),
        (any::<bool>(), 1..300u32, 0..9u32).prop_map(|(is_block, major, minor)| {
            let kind = if is_block { FileType::BlockDevice } else { FileType::CharacterDevice };
            EntryKind::Node(kind, device::inert(kind, rustix::fs::makedev(major, minor)))
        }),
        Just(EntryKind::Whiteout),
    ]
}

fn entry_spec() -> impl Strategy<Value = EntrySpec> {
    let name = prop_oneof![4 => "[ab.é]{1,2}", 1 => "[a-c]{90,110}"];
    let name = name.prop_filter("invalid file name", |name| !matches!(name.as_str(), "." | ".."));
    let attribute = ("user\\.[a-c]{1,3}", proptest::collection::vec(any::<u8>(), 1..40));
    (
        proptest::collection::vec(name, 1..4),
        entry_kind(),
        0..0o10000u32,
        prop_oneof![0..100_000u32, Just(4_000_000_000)],
        -1_000_000..3_000_000_000i64,
        proptest::option::of(attribute),
    )
        .prop_map(|(path, entry_type, mode, owner, mtime, attribute)| EntrySpec {
            path,
            entry_type,
            mode,
            owner,
            mtime,
            attribute,
        })
}

/// Creates the entries, skipping paths that already exist or pass through a file.
fn populate(root: &Path, all: &[EntrySpec]) {
    let mut last_file = None;
    let mut times = Vec::new();
    for spec in all {
        let path = root.join(spec.path.iter().collect::<PathBuf>());
        let parent = path.parent().unwrap();
        if fs::create_dir_all(parent).is_err() || path.symlink_metadata().is_ok() {
            continue;
        }
        let node = |kind, device| mknodat(CWD, &path, kind, Mode::empty(), device).unwrap();
        match &spec.entry_type {
            EntryKind::File(data) => fs::write(&path, data).unwrap(),
            EntryKind::Sparse(pages) => {
                let file = File::create(&path).unwrap();
                file.set_len(60 * 4096 + 7).unwrap();
                for page in pages {
                    file.write_all_at(&[*page + 1; 4096], u64::from(*page) * 4096).unwrap();
                }
            }
            EntryKind::Directory { opaque } => {
                fs::create_dir(&path).unwrap();
                if *opaque {
                    lsetxattr(&path, OPAQUE, b"y", XattrFlags::empty()).unwrap();
                }
            }
            EntryKind::Symlink(target) => symlink(target, &path).unwrap(),
            EntryKind::HardLink => {
                if let Some(first) = &last_file {
                    fs::hard_link(first, &path).unwrap();
                }
                continue;
            }
            EntryKind::Node(kind, device) => node(*kind, *device),
            EntryKind::Whiteout => {
                node(FileType::CharacterDevice, 0);
                continue;
            }
        }
        lchown(&path, Some(spec.owner), Some(spec.owner / 2)).unwrap();
        if !matches!(spec.entry_type, EntryKind::Symlink(_)) {
            fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(spec.mode))
                .unwrap();
        }
        if matches!(
            spec.entry_type,
            EntryKind::File(_) | EntryKind::Sparse(_) | EntryKind::Directory { .. }
        ) && let Some((name, value)) = &spec.attribute
        {
            lsetxattr(&path, name.as_str(), value, XattrFlags::empty()).unwrap();
        }
        if matches!(spec.entry_type, EntryKind::File(_) | EntryKind::Sparse(_)) {
            last_file = Some(path.clone());
        }
        times.push((path, spec.mtime));
    }
    for (path, mtime) in times {
        let time = Timespec { tv_sec: mtime, tv_nsec: 0 };
        let times = Timestamps { last_access: time, last_modification: time };
        utimensat(CWD, &path, &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
    }
}

/// Describes a tree's contents and metadata without using the packing code.
fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut seen = BTreeMap::new();
    let mut inodes: BTreeMap<u64, PathBuf> = BTreeMap::new();
    let mut open = vec![root.to_owned()];
    while let Some(path) = open.pop() {
        let name = path.strip_prefix(root).unwrap().to_owned();
        let metadata = path.symlink_metadata().unwrap();
        let kind = metadata.file_type();
        let content = if kind.is_dir() {
            open.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            String::new()
        } else if kind.is_symlink() {
            format!("{:?}", fs::read_link(&path).unwrap())
        } else if kind.is_file() {
            format!("{} {:?}", metadata.blocks() * 512 < metadata.size(), fs::read(&path).unwrap())
        } else {
            metadata.rdev().to_string()
        };
        let mut names = vec![0; 1000];
        let length = llistxattr(&path, &mut names[..]).unwrap();
        let mut attributes = BTreeMap::new();
        for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
            let mut value = [0; 100];
            let length = lgetxattr(&path, name, &mut value[..]).unwrap();
            attributes.insert(name.to_vec(), value[..length].to_vec());
        }
        let is_whiteout = metadata.rdev() == 0 && metadata.mode() & 0o170_000 == 0o020_000;
        let description = match is_whiteout {
            true => "whiteout".to_owned(),
            false => format!(
                "{:o} {}:{} {} {attributes:?} {content}",
                metadata.mode(),
                metadata.uid(),
                metadata.gid(),
                metadata.mtime()
            ),
        };
        seen.insert(name.clone(), description);
        if metadata.nlink() > 1 && !kind.is_dir() {
            inodes
                .entry(metadata.ino())
                .and_modify(|first| *first = name.clone().min(first.clone()))
                .or_insert(name);
        }
    }
    let links: Vec<_> = inodes.into_values().collect();
    seen.insert(
        "links".into(),
        format!("{:?}", links.iter().collect::<std::collections::BTreeSet<_>>()),
    );
    seen
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn pack_and_extract_round_trip(all in proptest::collection::vec(entry_spec(), 0..25)) {
        if shoal_prereq::lacks_root() {
            return Ok(());
        }
        let dir = tempfile::tempdir().unwrap();
        let (first, second) = (dir.path().join("first"), dir.path().join("second"));
        fs::create_dir(&first).unwrap();
        fs::create_dir(&second).unwrap();
        populate(&first, &all);
        let packed = pack(&first, &[], Vec::new()).unwrap();
        extract(&mut Archive::new(&packed[..]), &second).unwrap();
        prop_assert_eq!(describe(&second), describe(&first));
        prop_assert!(pack(&second, &[], Vec::new()).unwrap() == packed, "repacking produced different bytes");
    }
}

#[test]
fn omits_excluded_paths_and_rejects_unrepresentable_entries() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    fs::create_dir(root.join("etc")).unwrap();
    fs::write(root.join("etc/hosts"), "").unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    assert!(text(pack(root, &[], Vec::new()).unwrap()).contains("etc/hosts"));
    assert!(!text(pack(root, &["etc/hosts"], Vec::new()).unwrap()).contains("hosts"));
    lsetxattr(root.join("etc"), REDIRECT, b"/old", XattrFlags::empty()).unwrap();
    let refused = pack(root, &[], Vec::new()).unwrap_err();
    assert!(matches!(refused, PackError::Redirected { path } if path == "etc"));
    fs::write(root.join(".wh.a"), "").unwrap();
    let refused = pack(root, &[], Vec::new()).unwrap_err();
    assert!(matches!(refused, PackError::Name { path } if path == ".wh.a"));
}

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

fn pack(root: &Path, left_out: &[&str], output: Vec<u8>) -> Result<Vec<u8>, PackError> {
    pack_as(root, left_out, output, |_| ())
}

/// The kind of a generated entry in an overlayfs layer.
#[derive(Debug, Clone)]
enum Thing {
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
struct Made {
    path: Vec<String>,
    thing: Thing,
    mode: u32,
    owner: u32,
    mtime: i64,
    attribute: Option<(String, Vec<u8>)>,
}

fn thing() -> impl Strategy<Value = Thing> {
    prop_oneof![
        proptest::collection::vec(any::<u8>(), 0..2000).prop_map(Thing::File),
        proptest::collection::vec(0..60u8, 0..12).prop_map(Thing::Sparse),
        any::<bool>().prop_map(|opaque| Thing::Directory { opaque }),
        "[a-c/.]{1,130}".prop_map(Thing::Symlink),
        Just(Thing::HardLink),
        Just(Thing::Node(FileType::Fifo, 0)),
        (any::<bool>(), 1..300u32, 0..9u32).prop_map(|(is_block, major, minor)| {
            let kind = if is_block { FileType::BlockDevice } else { FileType::CharacterDevice };
            Thing::Node(kind, device::inert(kind, rustix::fs::makedev(major, minor)))
        }),
        Just(Thing::Whiteout),
    ]
}

fn made() -> impl Strategy<Value = Made> {
    let name = prop_oneof![4 => "[ab.é]{1,2}", 1 => "[a-c]{90,110}"];
    let name = name.prop_filter("invalid file name", |name| !matches!(name.as_str(), "." | ".."));
    let attribute = ("user\\.[a-c]{1,3}", proptest::collection::vec(any::<u8>(), 1..40));
    (
        proptest::collection::vec(name, 1..4),
        thing(),
        0..0o10000u32,
        prop_oneof![0..100_000u32, Just(4_000_000_000)],
        -1_000_000..3_000_000_000i64,
        proptest::option::of(attribute),
    )
        .prop_map(|(path, thing, mode, owner, mtime, attribute)| Made {
            path,
            thing,
            mode,
            owner,
            mtime,
            attribute,
        })
}

/// Creates the entries, skipping paths that already exist or pass through a file.
fn make(root: &Path, all: &[Made]) {
    let mut last_file = None;
    let mut times = Vec::new();
    for made in all {
        let path = root.join(made.path.iter().collect::<PathBuf>());
        let parent = path.parent().unwrap();
        if fs::create_dir_all(parent).is_err() || path.symlink_metadata().is_ok() {
            continue;
        }
        let node = |kind, device| mknodat(CWD, &path, kind, Mode::empty(), device).unwrap();
        match &made.thing {
            Thing::File(data) => fs::write(&path, data).unwrap(),
            Thing::Sparse(pages) => {
                let file = File::create(&path).unwrap();
                file.set_len(60 * 4096 + 7).unwrap();
                for page in pages {
                    file.write_all_at(&[*page + 1; 4096], u64::from(*page) * 4096).unwrap();
                }
            }
            Thing::Directory { opaque } => {
                fs::create_dir(&path).unwrap();
                if *opaque {
                    lsetxattr(&path, OPAQUE, b"y", XattrFlags::empty()).unwrap();
                }
            }
            Thing::Symlink(target) => symlink(target, &path).unwrap(),
            Thing::HardLink => {
                if let Some(first) = &last_file {
                    fs::hard_link(first, &path).unwrap();
                }
                continue;
            }
            Thing::Node(kind, device) => node(*kind, *device),
            Thing::Whiteout => {
                node(FileType::CharacterDevice, 0);
                continue;
            }
        }
        lchown(&path, Some(made.owner), Some(made.owner / 2)).unwrap();
        if !matches!(made.thing, Thing::Symlink(_)) {
            fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(made.mode))
                .unwrap();
        }
        if matches!(made.thing, Thing::File(_) | Thing::Sparse(_) | Thing::Directory { .. })
            && let Some((name, value)) = &made.attribute
        {
            lsetxattr(&path, name.as_str(), value, XattrFlags::empty()).unwrap();
        }
        if matches!(made.thing, Thing::File(_) | Thing::Sparse(_)) {
            last_file = Some(path.clone());
        }
        times.push((path, made.mtime));
    }
    for (path, mtime) in times {
        let time = Timespec { tv_sec: mtime, tv_nsec: 0 };
        let times = Timestamps { last_access: time, last_modification: time };
        utimensat(CWD, &path, &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
    }
}

/// Describes a tree's contents and metadata without using the packing code.
fn look(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut seen = BTreeMap::new();
    let mut inodes: BTreeMap<u64, PathBuf> = BTreeMap::new();
    let mut open = vec![root.to_owned()];
    while let Some(path) = open.pop() {
        let name = path.strip_prefix(root).unwrap().to_owned();
        let found = path.symlink_metadata().unwrap();
        let kind = found.file_type();
        let content = if kind.is_dir() {
            open.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            String::new()
        } else if kind.is_symlink() {
            format!("{:?}", fs::read_link(&path).unwrap())
        } else if kind.is_file() {
            format!("{} {:?}", found.blocks() * 512 < found.size(), fs::read(&path).unwrap())
        } else {
            found.rdev().to_string()
        };
        let mut names = vec![0; 1000];
        let length = llistxattr(&path, &mut names[..]).unwrap();
        let mut attributes = BTreeMap::new();
        for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
            let mut value = [0; 100];
            let length = lgetxattr(&path, name, &mut value[..]).unwrap();
            attributes.insert(name.to_vec(), value[..length].to_vec());
        }
        let is_whiteout = found.rdev() == 0 && found.mode() & 0o170_000 == 0o020_000;
        let told = match is_whiteout {
            true => "whiteout".to_owned(),
            false => format!(
                "{:o} {}:{} {} {attributes:?} {content}",
                found.mode(),
                found.uid(),
                found.gid(),
                found.mtime()
            ),
        };
        seen.insert(name.clone(), told);
        if found.nlink() > 1 && !kind.is_dir() {
            inodes
                .entry(found.ino())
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

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn pack_and_extract_round_trip(all in proptest::collection::vec(made(), 0..25)) {
        if !is_root() {
            return Ok(());
        }
        let folder = tempfile::tempdir().unwrap();
        let (first, second) = (folder.path().join("first"), folder.path().join("second"));
        fs::create_dir(&first).unwrap();
        fs::create_dir(&second).unwrap();
        make(&first, &all);
        let packed = pack(&first, &[], Vec::new()).unwrap();
        extract(&mut Archive::new(&packed[..]), &second).unwrap();
        prop_assert_eq!(look(&second), look(&first));
        prop_assert!(pack(&second, &[], Vec::new()).unwrap() == packed, "repacking produced different bytes");
    }
}

#[test]
fn omits_excluded_paths_and_rejects_unrepresentable_entries() {
    if !is_root() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path();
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

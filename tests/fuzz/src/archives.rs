//! Generates malicious tar archives for fuzzing layer extraction and container copies.

#![allow(clippy::unwrap_used, clippy::missing_panics_doc)]

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use crate::{Random, Target, Test};

/// Memory limit in bytes for an archive reader. An entry may have 1 MB of headers or sparse map,
/// which can grow sixteenfold when parsed.
pub const MEMORY_LIMIT: usize = 24 << 20;

const WORDS: &[&[u8]] = &[
    b"../",
    b"/",
    b"victim",
    b".wh.",
    b".wh..wh..opq",
    b"\x80\0\0\0\0\0\0\0\0\0\0\0",
    b"\xff\xff\xff\xff\xff\xff\xff\xff",
    b"77777777777",
    b"00000000000",
    b"18446744073709551615",
    b"9223372036854775807",
    b"\n",
    b"=",
    b"\0",
    b"xgLKS01234567V",
    b"19 GNU.sparse.size=",
];

const NAMES: &[&str] =
    &["a", "a/b", "a/b/c", "b", "/victim", "../victim", "a/../..", ".", "a/.wh.b", ".wh..wh..opq"];

const RECORDS: &[(&str, &[u8])] = &[
    ("path", b"a/long"),
    ("path", b"../victim"),
    ("linkpath", b"../victim"),
    ("size", b"512"),
    ("size", b"9223372036854775807"),
    ("uid", b"4294967296"),
    ("mtime", b"-1.5"),
    ("mtime", b"9223372036854775807"),
    ("SCHILY.xattr.user.a", b"\0\n="),
    ("SCHILY.xattr.trusted.overlay.redirect", b"/victim"),
    ("GNU.sparse.major", b"1"),
    ("GNU.sparse.name", b"a/sparse"),
    ("GNU.sparse.realsize", b"4096"),
    ("GNU.sparse.size", b"9223372036854775807"),
    ("GNU.sparse.map", b"0,1,4,2"),
    ("GNU.sparse.offset", b"0"),
    ("GNU.sparse.numbytes", b"3"),
];

/// Generates a sequence of random tar entries, which need not form a valid archive.
pub fn archive(random: &mut Random) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..=random.below(8) {
        let kind = *random.pick(b"00000012234556LKxxxgSV");
        let data = match kind {
            b'x' | b'g' => (0..=random.below(4)).flat_map(|_| record(random)).collect(),
            b'L' | b'K' => random.pick(NAMES).as_bytes().to_vec(),
            b'0' => random.pick(&[&b""[..], b"data", b"1\n0\n4\n", &[b'x'; 700]]).to_vec(),
            _ => Vec::new(),
        };
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::new(kind));
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1);
        header.set_size(data.len() as u64);
        let (name, link) = (random.pick(NAMES).as_bytes(), random.pick(NAMES).as_bytes());
        header.as_old_mut().name[..name.len()].copy_from_slice(name);
        header.as_old_mut().linkname[..link.len()].copy_from_slice(link);
        bytes.extend_from_slice(header.as_bytes());
        bytes.extend_from_slice(&data);
        bytes.resize(bytes.len().next_multiple_of(512), 0);
    }
    bytes
}

fn record(random: &mut Random) -> Vec<u8> {
    let (key, value) = random.pick(RECORDS);
    let body = [b" ", key.as_bytes(), b"=", value, b"\n"].concat();
    let digits = (1..).find(|n| (body.len() + n).to_string().len() == *n).unwrap();
    [(body.len() + digits).to_string().as_bytes(), &body].concat()
}

/// Fixes the checksum of every block that looks like a tar header.
fn fix_checksums(bytes: &mut [u8]) {
    for block in bytes.as_chunks_mut::<512>().0 {
        if block[257..262] == *b"ustar" {
            let mut header = tar::Header::new_old();
            header.as_mut_bytes().copy_from_slice(block);
            header.set_cksum();
            block.copy_from_slice(header.as_bytes());
        }
    }
}

/// Runs `unpack` on a temporary directory and asserts that nothing next to it was created, modified
/// or hard-linked.
pub fn assert_no_escape<T>(unpack: impl FnOnce(&Path) -> T) -> T {
    // Use tmpfs so that disk latency does not count against the time limit.
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let (layer, victim) = (dir.path().join("layer"), dir.path().join("victim"));
    fs::create_dir(&layer).unwrap();
    fs::write(&victim, "untouched").unwrap();
    let result = unpack(&layer);
    assert_eq!(
        fs::read_dir(dir.path()).unwrap().count(),
        2,
        "a file was created outside the destination"
    );
    assert_eq!(fs::read(&victim).unwrap(), b"untouched");
    assert_eq!(
        fs::metadata(&victim).unwrap().nlink(),
        1,
        "a file outside the destination was hard-linked"
    );
    // The tree may be too deep for the `TempDir` destructor to remove.
    if !is_shallow(&layer, 50) {
        assert!(Command::new("rm").arg("-rf").arg(&layer).status().unwrap().success());
    }
    result
}

fn is_shallow(dir: &Path, levels: usize) -> bool {
    let is_fine = |entry: fs::DirEntry| {
        !entry.file_type().unwrap().is_dir() || is_shallow(&entry.path(), levels - 1)
    };
    levels > 0 && fs::read_dir(dir).is_ok_and(|entries| entries.flatten().all(is_fine))
}

/// Returns the fuzz target for a reader of uncompressed tar archives.
#[must_use]
pub fn target(test: Test) -> Target {
    Target {
        test,
        corpus: Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus/archives"),
        memory: MEMORY_LIMIT,
        words: WORDS,
        block: 512,
        generate: archive,
        fixup: fix_checksums,
    }
}

//! Fuzz and resource exhaustion tests for layer extraction (see `shoal_fuzz`).

use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;

use bytes::Bytes;
use shoal_fuzz::archives::{MEMORY_LIMIT, archive, assert_no_escape, target};
use shoal_fuzz::{Target, fuzz};

use super::extract::extract;
use super::{Expected, Feed, LayerError, unpack};
use shoal_files::archive::Archive;

#[test]
fn fuzz_layers() {
    if shoal_prereq::lacks_root() {
        return;
    }
    fuzz(&target(shoal_fuzz::test!()), |bytes| {
        let result = assert_no_escape(|layer| extract(&mut Archive::new(bytes), layer));
        format!("{result:?}")
    });
}

#[test]
fn fuzz_packed_layers() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let target = Target {
        // The decoder allocates its 128 MiB window twice to keep it contiguous, plus block buffers.
        memory: 300 << 20,
        block: 1,
        corpus: Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus/packed"),
        generate: |random| match random.below(2) {
            0 => zstd::encode_all(&archive(random)[..], 1).unwrap(),
            _ => archive(random),
        },
        ..target(shoal_fuzz::test!())
    };
    fuzz(&target, |bytes| {
        let (feed, source) = tokio::sync::mpsc::channel(2);
        feed.try_send(Feed::Data(Bytes::copy_from_slice(bytes))).unwrap();
        feed.try_send(Feed::End).unwrap();
        let blob = File::create("/dev/null").unwrap();
        let result = assert_no_escape(|layer| unpack(source, blob, layer, Expected::default()));
        match result {
            Ok(layer) => layer.compression.to_string(),
            Err(LayerError::Decode { source, .. }) => source.to_string(),
            Err(error) => format!("{error:?}"),
        }
    });
}

/// A reader that repeats its bytes forever.
struct Endless(std::io::Cursor<Vec<u8>>);

impl Read for Endless {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.0.position() == self.0.get_ref().len() as u64 {
            self.0.set_position(0);
        }
        self.0.read(buffer)
    }
}

fn entry(kind: u8, path: &str, data: &[u8]) -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::new(kind));
    header.set_mode(0o755);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(1_000_000_000);
    header.set_size(data.len() as u64);
    header.set_path(path).unwrap();
    header.set_cksum();
    let mut bytes = [header.as_bytes(), data].concat();
    bytes.resize(bytes.len().next_multiple_of(512), 0);
    bytes
}

fn attribute(name: &str, value: &[u8]) -> Vec<u8> {
    let body = [b" SCHILY.xattr.user.", name.as_bytes(), b"=", value, b"\n"].concat();
    let digits = (1..).find(|n| (body.len() + n).to_string().len() == *n).unwrap();
    [(body.len() + digits).to_string().as_bytes(), &body].concat()
}

/// Checks that 1.6 MB of headers are not amplified to gigabytes of memory.
#[test]
#[allow(clippy::print_stdout)]
fn no_archive_makes_its_reader_hold_much_or_work_long() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let unpack = |what: &str, archive: &mut dyn Read| {
        println!("{what}");
        let mut archive = Archive::new(BufReader::new(archive));
        shoal_fuzz::with_limits(MEMORY_LIMIT, || {
            assert_no_escape(|layer| extract(&mut archive, layer))
        })
    };
    let passed = shoal_fuzz::run_isolated(shoal_fuzz::test!(), || {
        for kind in [b'x', b'g', b'L', b'K'] {
            let header = entry(kind, "x", &attribute("a", &[b'a'; 60_000]));
            let error = unpack("endless headers", &mut Endless(std::io::Cursor::new(header)));
            assert!(error.unwrap_err().to_string().contains("exceeds the 1 MiB limit"));
        }
        // Fill a header with xattrs. Extraction may fail if the filesystem cannot store them.
        let many: Vec<u8> =
            (0..38_000).flat_map(|number| attribute(&format!("{number:x}"), b"")).collect();
        let file = [entry(b'x', "x", &many), entry(b'0', "a", b"")];
        let _ = unpack("attributes", &mut file.concat().as_slice());
        // Sparse maps of 1 MB, each spanning 2,000 blocks.
        let count = 250_000;
        let mut map = [format!("{count}\n").into_bytes(), b"0\n0\n".repeat(count)].concat();
        map.resize(map.len().next_multiple_of(512), 0);
        let major = b"22 GNU.sparse.major=1\n25 GNU.sparse.realsize=1\n";
        let sparse = [entry(b'x', "x", major), entry(b'0', "a", &map)].concat();
        unpack("sparse maps", &mut sparse.repeat(5).as_slice()).unwrap();
        // 10,000 directories whose deferred timestamps would take 40 MB of paths.
        let deep = vec!["d".repeat(250); 15].join("/");
        let path = |number: usize| {
            let record = format!(" path={deep}/{number:05}\n");
            let header = format!("{}{record}", record.len() + 4);
            [entry(b'x', "x", header.as_bytes()), entry(b'5', "a", b"")].concat()
        };
        let all: Vec<u8> = (0..10_000).flat_map(path).collect();
        unpack("directories", &mut all.as_slice()).unwrap();
        // Repeated paths with 2,000 components each.
        let levels = "a/".repeat(2000);
        let record = |number: usize| format!("4015 path={number:03}/{levels}\n").into_bytes();
        assert_eq!(record(0).len(), 4015);
        let all: Vec<u8> = (0..20)
            .flat_map(|number| [entry(b'x', "x", &record(number)), entry(b'5', "a", b"")])
            .flatten()
            .collect();
        unpack("levels", &mut all.as_slice()).unwrap();
    });
    assert!(passed, "see above");
}

/// The decoder would need a 2 GiB window.
#[test]
fn rejects_oversized_zstd_window() {
    // Magic, a frame with a window of 2^31 and an empty last block (RFC 8878, 3.1.1).
    let frame = [0x28, 0xb5, 0x2f, 0xfd, 0x00, 21 << 3, 0x01, 0x00, 0x00];
    let mut reader = super::Compression::Zstd.reader(&frame[..]).unwrap();
    let error = reader.read_to_end(&mut Vec::new()).unwrap_err().to_string();
    assert!(error.contains("memory"), "{error}");
}

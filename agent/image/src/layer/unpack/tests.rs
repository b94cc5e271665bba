use std::fs;
use std::io::Write;

use bytes::Bytes;
use tempfile::TempDir;

use super::*;

fn archive(data: &[u8]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(data.len() as u64);
    header.set_mode(0o644);
    builder.append_data(&mut header, "file", data).unwrap();
    builder.into_inner().unwrap()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Generates incompressible bytes.
fn noise(length: usize) -> Vec<u8> {
    let mut state = 1u32;
    let mut next = || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 24) as u8
    };
    (0..length).map(|_| next()).collect()
}

/// Unpacks `bytes` in chunks. Returns the result and the directory that contains `fs` and `blob`.
fn run(
    bytes: &[u8],
    piece: usize,
    end: bool,
    expected: Expected,
) -> (Result<Unpacked, LayerError>, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("fs");
    fs::create_dir(&root).unwrap();
    let blob = File::create(dir.path().join("blob")).unwrap();
    let (feed, source) = mpsc::channel(2);
    // Tiny chunks are slow, and matter only for the headers and trailers at both ends.
    let edge = (piece * 2000).min(bytes.len());
    let (head, rest) = bytes.split_at(edge);
    let (middle, tail) = rest.split_at(rest.len().saturating_sub(edge));
    let pieces = head.chunks(piece).chain(middle.chunks(piece * 333)).chain(tail.chunks(piece));
    let pieces: Vec<Bytes> = pieces.map(Bytes::copy_from_slice).collect();
    let sender = std::thread::spawn(move || {
        for piece in pieces {
            if feed.blocking_send(Feed::Data(piece)).is_err() {
                return;
            }
        }
        if end {
            let _ = feed.blocking_send(Feed::End);
        }
    });
    let result = unpack(source, blob, &root, expected);
    sender.join().unwrap();
    (result, dir)
}

fn expected(blob: &[u8], tar: &[u8]) -> Expected {
    Expected {
        blob: Some((Digest::of(blob), blob.len() as u64)),
        diff_id: Some(Digest::of(tar)),
        ..Expected::default()
    }
}

#[test]
fn every_compression_gives_the_same_layer_and_keeps_its_own_blob() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let data = noise(3 << 20);
    let tar = archive(&data);
    let skippable =
        [&[0x50, 0x2a, 0x4d, 0x18, 2, 0, 0, 0, 1, 2][..], &zstd::encode_all(&tar[..], 1).unwrap()]
            .concat();
    let (first, second) = tar.split_at(1000);
    let members = [gzip(first), gzip(second)].concat();
    for (blob, compression, piece) in [
        (tar.clone(), Compression::None, 70_000),
        (gzip(&tar), Compression::Gzip, 1 << 20),
        (members, Compression::Gzip, 3),
        (zstd::encode_all(&tar[..], 1).unwrap(), Compression::Zstd, 5000),
        (skippable, Compression::Zstd, 9999),
    ] {
        let (result, dir) = run(&blob, piece, true, expected(&blob, &tar));
        let unpacked = result.unwrap();
        assert_eq!((unpacked.compression, unpacked.content), (compression, data.len() as u64));
        assert_eq!((&unpacked.blob, unpacked.diff_id), (&Digest::of(&blob), Digest::of(&tar)));
        assert_eq!(fs::read(dir.path().join("fs/file")).unwrap(), data);
        assert_eq!(fs::read(dir.path().join("blob")).unwrap(), blob);
    }
}

#[test]
fn corruption_is_reported_as_digest_mismatch() {
    let tar = archive(&noise(1 << 20));
    let blob = gzip(&tar);
    for at in [0, 1, 20, blob.len() / 2, blob.len() - 1] {
        let mut damaged = blob.clone();
        damaged[at] ^= 0xff;
        let (result, _dir) = run(&damaged, 4096, true, expected(&blob, &tar));
        assert!(matches!(result, Err(LayerError::Digest { .. })), "byte {at}: {result:?}");
    }
}

#[test]
fn diff_id_of_an_uncompressed_layer_is_checked() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let tar = archive(b"x");
    let sha512 = |bytes: &[u8]| {
        let mut hasher = Hasher::new(crate::oci::digest::Algorithm::Sha512);
        hasher.update(bytes);
        hasher.finish()
    };
    for (diff_id, is_valid) in
        [(sha512(&tar), true), (sha512(b"other"), false), (Digest::of(b"other"), false)]
    {
        let expected = Expected { diff_id: Some(diff_id.clone()), ..expected(&tar, &tar) };
        let (result, _dir) = run(&tar, 600, true, expected);
        assert_eq!(result.is_ok(), is_valid, "{diff_id}: {result:?}");
    }
}

#[test]
fn lengths_are_checked() {
    let tar = archive(b"x");
    let longer = [&tar[..], b"more"].concat();
    let (result, _dir) = run(&longer, 600, true, expected(&tar, &tar));
    assert!(matches!(result, Err(LayerError::TooLong { .. })), "{result:?}");
    let (result, _dir) = run(&tar[..700], 600, true, expected(&tar, &tar));
    assert!(matches!(result, Err(LayerError::TooShort { got: 700, .. })), "{result:?}");
}

#[test]
fn rejects_diff_id_mismatch() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let tar = archive(b"x");
    let wrong = Expected { diff_id: Some(Digest::of(b"other")), ..expected(&tar, &tar) };
    let (result, _dir) = run(&tar, 600, true, wrong);
    assert!(matches!(result, Err(LayerError::DiffId { .. })), "{result:?}");
}

#[test]
fn rejects_stream_without_end_marker() {
    let tar = archive(&noise(1 << 20));
    for bytes in [&tar[..], &tar[..9000], &[]] {
        let (result, _dir) = run(bytes, 4096, false, expected(&tar, &tar));
        assert!(matches!(result, Err(LayerError::Stopped)), "{result:?}");
    }
}

#[test]
fn invalid_data_with_valid_digest_reports_cause() {
    let tar = archive(&noise(1 << 20));
    let cut = &gzip(&tar)[..5000];
    let xz = [0xfd, b'7', b'z', b'X', b'Z', 0, 1, 2, 3];
    for (blob, word) in [
        (&xz[..], "xz"),
        (b"BZh91AY", "bzip2"),
        (cut, "gzip data is damaged"),
        (b"rubbish that is no archive".repeat(30).as_slice(), "checksum"),
    ] {
        let blob = blob.to_vec();
        let expected = Expected { diff_id: None, ..expected(&blob, &tar) };
        let error = run(&blob, 4096, true, expected).0.unwrap_err().to_string();
        assert!(error.contains(word), "{word}: {error}");
    }
}

#[test]
fn computes_digests_when_none_are_expected() {
    if shoal_prereq::lacks_root() {
        return;
    }
    let tar = archive(b"x");
    let blob = gzip(&tar);
    let unpacked = run(&blob, 100, true, Expected::default()).0.unwrap();
    assert_eq!((unpacked.blob, unpacked.blob_size), (Digest::of(&blob), blob.len() as u64));
    assert_eq!(unpacked.diff_id, Digest::of(&tar));
}

#[test]
fn cancellation_stops_fully_received_layer() {
    let expected = Expected::default();
    drop(expected.stop.drop_guard());
    let (result, dir) = run(&archive(b"data"), 1 << 20, true, expected);
    assert!(matches!(result, Err(LayerError::Stopped)), "{result:?}");
    assert!(!dir.path().join("fs/file").exists());
}

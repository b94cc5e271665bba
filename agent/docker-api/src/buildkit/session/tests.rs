//! Transfers with scripted and hostile clients.

use std::path::{Component, Path};

use futures_util::{FutureExt as _, StreamExt as _, stream};
use prost::Message as _;
use shoal_files::Packer;
use shoal_files::archive::Archive;
use shoal_fuzz::{Random, Target};
use shoal_proto::v1::build_request::Request as Part;
use tokio::sync::{mpsc, oneshot};
use tonic::{Code, Status};

use super::Sessions;
use super::connection::{Call, metadata};
use super::context::{self, BuildInputs};
use super::dockerfile::{exclude_patterns, resolve};
use super::export::send_directory;
use super::messages::{Packet, Stat};

const DIRECTORY: u32 = 1 << 31;
const SYMLINK: u32 = 1 << 27;

fn entry(path: &str, mode: u32, link: &str) -> Stat {
    Stat { path: path.into(), mode, link: link.into(), ..Stat::default() }
}

fn file(path: &str, size: u64) -> Stat {
    Stat { size, ..entry(path, 0o644, "") }
}

/// Returns the packets of a client that lists `files` and then sends `chunks`.
fn script(files: Vec<Stat>, chunks: &[(u32, &str)]) -> Vec<Packet> {
    let listing = files.into_iter().map(Some).chain([None]).map(Packet::listing);
    let chunks = chunks.iter().map(|(id, data)| Packet::chunk(*id, data.as_bytes()));
    listing.chain(chunks).chain([Packet::new(Packet::FINISH, 0)]).collect()
}

/// Syncs from a client that sends `packets`. Returns the paths and contents in the archive.
fn sync(
    packets: impl IntoIterator<Item = Packet, IntoIter: Send + 'static>,
    cached: u8,
) -> Result<Vec<String>, Status> {
    let responses = stream::iter(packets).map(Ok).boxed();
    let call = Call { requests: mpsc::channel(1).0, responses };
    let (inputs, mut parts) = mpsc::channel(1 << 20);
    let (sender, bits) = oneshot::channel();
    sender.send(vec![cached]).unwrap();
    let result =
        context::sync(call, String::new(), BuildInputs(inputs), bits).now_or_never().unwrap();
    let (mut bytes, mut has_ended) = (Vec::<u8>::new(), false);
    while let Ok(part) = parts.try_recv() {
        if let Some(Part::Archive(chunk)) = part.request {
            has_ended |= chunk.data.is_empty();
            bytes.extend_from_slice(&chunk.data);
        }
    }
    assert_eq!(has_ended, result.is_ok(), "only a complete transfer may end the archive");
    result?;
    let (mut archive, mut found) = (Archive::new(bytes.as_slice()), Vec::new());
    while let Some(entry) = archive.next().map_err(std::io::Error::from)? {
        assert!(entry.name().components().all(|part| matches!(part, Component::Normal(_))));
        let mut contents = entry.link.clone();
        archive.copy(&entry, &mut contents).unwrap();
        found.push(format!("{}={}", entry.name().display(), String::from_utf8_lossy(&contents)));
    }
    Ok(found)
}

fn assert_fails(result: Result<Vec<String>, Status>, reason: &str) {
    let status = result.unwrap_err();
    assert!(status.message().contains(reason), "{status} should contain {reason:?}");
}

#[test]
fn interleaved_files_are_reassembled_and_cached_files_are_skipped() {
    let dir = entry("a", DIRECTORY, "");
    let files = vec![dir, file("a/b", 2), file("a.c", 2), file("cached", 2), entry("d", 0, "a/b")];
    let chunks = [(1, "1"), (2, "grown"), (2, ""), (1, "2"), (1, "")];
    assert_eq!(
        sync(script(files, &chunks), 0b1000).unwrap(),
        ["a/=", "a.c=grown", "a/b=12", "d=a/b"]
    );
}

#[test]
fn no_entry_leaves_the_context() {
    for path in ["", ".", "..", "../a", "/etc/passwd", "a/../../b", "a//b", "a\0"] {
        assert_fails(sync(script(vec![file(path, 0)], &[]), 0), "not a path inside");
    }
    for (second, reason) in [
        (file("a/passwd", 0), "not in a listed directory"),
        (entry("a", DIRECTORY, ""), "listed twice"),
        (entry("b", 0, "a/passwd"), "hard link"),
        (entry("b", 0, "../secret"), "hard link"),
        (entry("b", 0, "a"), "hard link"),
    ] {
        assert_fails(sync(script(vec![entry("a", SYMLINK, "/etc"), second], &[]), 0), reason);
    }
}

#[test]
fn incomplete_files_fail_the_transfer() {
    for size in [5, u64::MAX] {
        let send = |chunks: &[(u32, &str)]| script(vec![file("a", size)], chunks);
        assert_fails(sync(send(&[(0, "")]), 0), "unreadable");
        assert_fails(sync(send(&[(7, "x")]), 0), "unexpected packet");
        assert_fails(sync(send(&[(0, "x")]).into_iter().take(3), 0), "ended the transfer early");
    }
    assert_fails(sync(script(vec![file("a", 1 << 20)], &[(0, "x"), (0, "")]), 0), "changed");
}

#[test]
fn endless_listings_and_files_are_refused() {
    let target = "x".repeat(4000);
    let links = (0_u32..).map(move |number| Some(entry(&format!("{number:09}"), SYMLINK, &target)));
    assert_fails(sync(links.map(Packet::listing), 0), "too many files");
    let listing = script(vec![file("a", 1)], &[]).into_iter().take(2);
    let chunks = std::iter::repeat(Packet::chunk(0, &[0; 8192]));
    assert_fails(sync(listing.chain(chunks), 0), "changed");
}

#[test]
fn dockerfile_links_resolve_within_the_listing() {
    let files = [
        entry("Dockerfile", SYMLINK, "via/hard"),
        entry("dir", DIRECTORY, ""),
        file("dir/file", 1),
        entry("dir/hard", 0, "dir/file"),
        entry("loop", SYMLINK, "loop"),
        entry("via", SYMLINK, "../dir"),
    ];
    let found = ["Dockerfile", "dir", "loop", "missing", ""].map(|name| resolve(&files, name));
    assert_eq!(found, [Some(2), None, None, None, None]);
}

#[test]
fn ignore_file_becomes_relative_patterns() {
    let text = "\u{feff}# note\r\n/a/\r\n\n ! ./a//b \n**/*.o\n../c\n/\n";
    assert_eq!(exclude_patterns(text), ["a", "!a/b", "**/*.o"]);
}

#[tokio::test]
async fn interrupted_export_does_not_end_the_listing() {
    let mut packer = Packer::new(Vec::<u8>::new());
    let dir = entry("a", DIRECTORY | (1 << 20) | 0o777, "");
    packer.add_header(&dir.to_entry(0)).unwrap();
    let (sender, chunks) = mpsc::channel(1);
    sender.send(bytes::Bytes::from(packer.output_mut().clone())).await.unwrap();
    drop(sender);
    let (requests, mut sent) = mpsc::channel(8);
    send_directory(Call { requests, responses: stream::empty().boxed() }, chunks)
        .await
        .unwrap_err();
    assert_eq!(sent.recv().await, Some(Packet::listing(Some(dir))));
    assert_eq!(sent.recv().await, None);
}

#[tokio::test]
async fn session_is_exclusive_and_ends_with_its_connection() {
    let sessions = Sessions::default();
    let headers = metadata("x-docker-expose-session-uuid", "one").unwrap();
    for _ in 0..2 {
        let (client, io) = tokio::io::duplex(4096);
        let (served, ()) = tokio::join!(sessions.serve(&headers, io), async {
            let session = sessions.get("one").await.unwrap();
            let (_other, io) = tokio::io::duplex(4096);
            assert_eq!(sessions.serve(&headers, io).await.unwrap_err().code(), Code::AlreadyExists);
            drop(client);
            session.closed().await;
        });
        served.unwrap();
    }
}

fn generate(random: &mut Random) -> Vec<u8> {
    const PATHS: [&str; 7] = ["", "a", "a/b", "a/b/c", "b", "c", "c/.."];
    let (mut files, mut chunks) = (Vec::new(), Vec::new());
    for path in PATHS {
        if random.below(3) == 0 {
            let mode = *random.pick(&[0, 0, DIRECTORY, DIRECTORY, SYMLINK, 1 << 26, u32::MAX]);
            let link = PATHS[random.below(PATHS.len()) * random.below(2)];
            let size = *random.pick(&[0, 1, 1, u64::MAX]);
            if mode == 0 && size > 0 {
                chunks.extend([(files.len() as u32, "x"), (files.len() as u32, "")]);
            }
            files.push(Stat { size, ..entry(path, mode, link) });
        }
    }
    script(files, &chunks).iter().flat_map(Packet::encode_length_delimited_to_vec).collect()
}

/// An input is a sequence of length-delimited packets from the client.
#[test]
fn fuzz_file_sync() {
    let target = Target {
        test: shoal_fuzz::test!(),
        corpus: Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus/file_sync"),
        memory: 128 << 20,
        words: &[b"/", b"..", b"\0", b"\xff"],
        block: 1,
        generate,
        fixup: |_| {},
    };
    shoal_fuzz::fuzz(&target, |mut input| {
        let packets = std::iter::from_fn(|| Packet::decode_length_delimited(&mut input).ok());
        match sync(packets.take(1000).collect::<Vec<_>>(), 0) {
            Ok(files) => "file ".repeat(files.len()),
            Err(status) => status.message().to_owned(),
        }
    });
}

//! Fuzzes the handlers against a native API that accepts every call (see `shoal_fuzz`).
//!
//! Each line of an input is a request: `METHOD TARGET [BODY]`.

use std::path::Path;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use http_body_util::BodyExt as _;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use shoal_fuzz::{Random, Target};
use shoal_rpc::client::Transport;

use crate::DockerApi;

const CORPUS: &str = concat!(include_str!("../corpus/engine"), include_str!("../corpus/swarm"));
const ESCAPED: &AsciiSet = &CONTROLS.add(b'"');
/// How long a streaming response is read.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(50);
const WORDS: &[&[u8]] = &[
    b"",
    b"0",
    b"-1",
    b"65536",
    b"1-65535",
    b"4294967296",
    b"9223372036854775807",
    b"-9223372036854775808",
    b"18446744073709551615",
    b"1e308",
    b"null",
    b"[]",
    b"{}",
    b":",
    b"/",
    b"=",
    b"%ff",
    "\u{e9}".as_bytes(),
];

/// Replaces one word or number in a valid request, which usually keeps its JSON well-formed.
fn generate(random: &mut Random) -> Vec<u8> {
    let lines: Vec<&str> = CORPUS.lines().collect();
    let same_token = |a: &u8, b: &u8| a.is_ascii_alphanumeric() == b.is_ascii_alphanumeric();
    let mut tokens: Vec<&[u8]> = random.pick(&lines).as_bytes().chunk_by(same_token).collect();
    let index = random.below(tokens.len()) & !1;
    tokens[index] = random.pick::<&[u8]>(WORDS);
    tokens.concat()
}

/// Returns a transport that responds to every call with one empty message.
fn accept_all() -> Transport {
    Transport::from_fn(|_| async {
        let mut trailers = http::HeaderMap::new();
        trailers.insert("grpc-status", 0.into());
        let body = Body::from(vec![0u8; 5]).with_trailers(std::future::ready(Some(Ok(trailers))));
        Ok(http::Response::new(tonic::body::Body::new(body)))
    })
}

async fn send(api: DockerApi, line: &[u8]) -> Option<String> {
    let mut parts = line.splitn(3, |byte| *byte == b' ');
    let request = http::Request::builder()
        .method(parts.next()?)
        .uri(percent_encode(parts.next()?, ESCAPED).to_string())
        .body(Body::from(parts.next().unwrap_or_default().to_vec()))
        .ok()?;
    let response = async { to_bytes(api.handle(request).await.into_body(), 1 << 20).await };
    let body = tokio::time::timeout(RESPONSE_TIMEOUT, response).await.ok()?.ok()?;
    // The fuzzer ignores quoted text when it compares results.
    Some(String::from_utf8_lossy(&body).chars().filter(|c| *c != '"').take(24).collect())
}

#[test]
fn fuzz_docker_api() {
    let target = Target {
        test: shoal_fuzz::test!(),
        corpus: Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus"),
        memory: 128 << 20,
        words: WORDS,
        block: 1,
        generate,
        fixup: |_| {},
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let api = DockerApi::new(accept_all());
    shoal_fuzz::fuzz(&target, |input| {
        let lines = input.split(|byte| *byte == b'\n').take(32);
        lines.filter_map(|line| runtime.block_on(send(api.clone(), line))).collect()
    });
}

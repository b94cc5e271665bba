use std::io::{self, Read};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Frame;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::proxy::budget::Budget;

type Item = io::Result<Frame<Bytes>>;

struct Source(mpsc::UnboundedReceiver<Item>);

impl Body for Source {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Item>> {
        self.0.poll_recv(context)
    }
}

fn open(encoding: Encoding) -> (mpsc::UnboundedSender<Item>, Compressed<Source>) {
    let account = Budget::new(100).open([192, 0, 2, 1].into(), false, CancellationToken::new());
    let (sender, receiver) = mpsc::unbounded_channel();
    (sender, Compressed::new(Source(receiver), Encoder::new(encoding, None, account).unwrap()))
}

/// Returns all that can be decoded, and whether the stream is complete.
fn decode(encoding: Encoding, data: &[u8]) -> (Vec<u8>, bool) {
    let mut reader: Box<dyn Read + '_> = match encoding {
        Encoding::Gzip => Box::new(flate2::read::GzDecoder::new(data)),
        Encoding::Zstd => Box::new(zstd::Decoder::new(data).unwrap()),
    };
    let (mut plain, mut buffer) = (Vec::new(), vec![0; 1 << 20]);
    loop {
        match reader.read(&mut buffer) {
            Ok(length @ 1..) => plain.extend_from_slice(&buffer[..length]),
            end => return (plain, end.is_ok()),
        }
    }
}

fn parse(text: &str) -> HeaderMap {
    let pairs = text.lines().filter_map(|line| line.split_once(": "));
    pairs
        .map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap()))
        .collect()
}

fn negotiate(headers: &str) -> (Negotiation, HeaderMap) {
    let (mut head, ()) = http::Request::new(()).into_parts();
    head.headers = parse(headers);
    (Negotiation::start(&mut head), head.headers)
}

#[test]
fn follows_the_preferences_of_the_client() {
    for (accepted, expected) in [
        ("gzip, deflate, br, zstd", "zstd"),
        ("zstd;q=0.5, GZIP ; Q=0.6", "gzip"),
        ("br\naccept-encoding: gzip", "gzip"),
        ("*", "gzip"),
        ("gzip;q=0, *", ""),
        ("gzip;q=0.5, identity", ""),
        ("gzip;q=NaN, br", ""),
        ("gzip\ncache-control: no-transform", ""),
        ("", ""),
    ] {
        let (negotiation, _) = negotiate(&format!("accept-encoding: {accepted}"));
        assert_eq!(negotiation.encoding.map_or("", Encoding::name), expected, "{accepted}");
    }
}

#[test]
fn compresses_only_whole_text_responses() {
    for (status, rest, expected) in [
        (200, "Text/HTML; charset=utf-8", true),
        (404, "application/problem+json\ncontent-length: 1024", true),
        (200, "text/html\ncontent-length: 1023", false),
        (204, "text/html", false),
        (206, "text/html", false),
        (200, "text/html\ncontent-encoding: br", false),
        (200, "text/html\ncache-control: public, no-transform", false),
        (200, "text/event-stream", false),
        (200, "application/grpc+json", false),
        (200, "image/png", false),
    ] {
        for accepted in ["gzip", "identity"] {
            let (negotiation, _) = negotiate(&format!("accept-encoding: {accepted}"));
            let mut headers = parse(&format!("content-type: {rest}"));
            let selected = negotiation.select(StatusCode::from_u16(status).unwrap(), &mut headers);
            assert_eq!(selected.is_some(), expected && accepted == "gzip", "{rest}");
            assert_eq!(headers.contains_key("vary"), expected, "{rest}");
        }
    }
}

#[test]
fn preconditions_hold_but_a_range_does_not_continue_a_compressed_body() {
    let tag = "\"1-shoal-gzip\"";
    let (negotiation, sent) = negotiate(&format!(
        "accept-encoding: gzip\nif-none-match: \"0\", {tag}\nif-match: {tag}\nif-range: {tag}"
    ));
    assert_eq!(sent["if-none-match"], "\"0\", \"1\"");
    assert_eq!(sent["if-match"], "\"1\"");
    assert_eq!(sent["if-range"], tag);
    let mut headers = parse("etag: \"1\"");
    assert_eq!(negotiation.select(StatusCode::NOT_MODIFIED, &mut headers), None);
    assert_eq!(headers, parse(&format!("etag: {tag}\nvary: Accept-Encoding")));
}

#[tokio::test]
async fn every_chunk_arrives_before_the_next_and_trailers_follow() {
    for encoding in Encoding::ALL {
        let (sender, mut body) = open(encoding);
        let (mut sent, mut received) = (Vec::new(), Vec::new());
        for words in [1, 2, 2048, 4095, 8192, 20_000, 1] {
            let noise = |index: usize| shoal_proto::stable_hash((sent.len() + index).to_le_bytes());
            let chunk: Vec<u8> = (0..words).map(noise).flat_map(u64::to_le_bytes).collect();
            sent.extend_from_slice(&chunk);
            sender.send(Ok(Frame::data(chunk.into()))).unwrap();
            while decode(encoding, &received).0 != sent {
                let frame = tokio::time::timeout(std::time::Duration::from_secs(30), body.frame());
                let frame = frame.await.expect("the encoder holds data back").unwrap().unwrap();
                received.extend_from_slice(frame.data_ref().unwrap());
            }
        }
        sender.send(Ok(Frame::trailers(parse("status: 0")))).unwrap();
        let rest = body.collect().await.unwrap();
        assert_eq!(rest.trailers(), Some(&parse("status: 0")));
        received.extend_from_slice(&rest.to_bytes());
        assert!(decode(encoding, &received) == (sent, true));
    }
}

#[tokio::test]
async fn large_body_shares_the_thread_and_its_failure_is_passed_on() {
    let (sender, mut body) = open(Encoding::Gzip);
    sender.send(Ok(Frame::data(vec![0; 1 << 20].into()))).unwrap();
    sender.send(Err(io::ErrorKind::UnexpectedEof.into())).unwrap();
    for _ in 0..1000 {
        assert!(
            Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop())).is_pending()
        );
    }
    assert!(body.collect().await.is_err());
}

#[test]
fn charge_covers_the_zstd_encoder() {
    use zstd::zstd_safe::{CCtx, InBuffer, OutBuffer};
    let (mut context, mut output) = (CCtx::create(), Vec::<u8>::with_capacity(100));
    for parameter in stream::ZSTD_PARAMETERS {
        context.set_parameter(parameter).unwrap();
    }
    context
        .compress_stream(&mut OutBuffer::around(&mut output), &mut InBuffer::around(b"a"))
        .unwrap();
    assert!(context.sizeof() < stream::ENCODER_BYTES, "{}", context.sizeof());
}

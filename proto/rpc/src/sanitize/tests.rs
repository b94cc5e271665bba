//! Hostile responses, as the generated clients read them.

use std::path::Path;

use futures_util::{FutureExt as _, stream};
use http::{HeaderName, HeaderValue};
use http_body_util::StreamBody;
use prost::Message as _;
use shoal_fuzz::{Random, Target};
use shoal_proto::StatusExt as _;
use shoal_proto::panic_scope::Panicked;
use shoal_proto::v1::images_client::ImagesClient;
use shoal_proto::v1::volumes_client::VolumesClient;
use shoal_proto::v1::{ErrorReason, ListVolumesRequest, PullImageProgress, PullImageRequest};
use tonic::Code;

use super::*;
use crate::client::Transport;
use crate::framing::prefixed;

const DETAILS: &str = "grpc-status-details-bin";

/// A peer that gives the same response to every call.
#[derive(Clone, Default)]
struct Peer {
    headers: HeaderMap,
    body: Bytes,
    trailers: HeaderMap,
}

impl Peer {
    /// Returns a peer that sends one empty message between the fields, given as `NAME: VALUE` lines.
    fn new(headers: &str, trailers: &str) -> Self {
        let (headers, trailers) = (fields(headers.as_bytes()), fields(trailers.as_bytes()));
        Self { headers, body: prefixed(&[]), trailers }
    }

    fn transport(self, filter: fn(Response<Body>) -> Response<Body>) -> Transport {
        Transport::from_fn(move |_| {
            let frames = [Frame::data(self.body.clone()), Frame::trailers(self.trailers.clone())];
            let frames = stream::iter(frames.map(Ok::<_, Status>));
            let mut response = Response::new(Body::new(StreamBody::new(frames)));
            *response.headers_mut() = self.headers.clone();
            std::future::ready(Ok(filter(response)))
        })
    }

    /// Returns the statuses of a unary call and of a streaming call.
    fn statuses(self) -> [Status; 2] {
        let transport = self.transport(sanitize_response);
        let mut volumes = VolumesClient::new(transport.clone());
        let unary = volumes.list_volumes(ListVolumesRequest::default()).map(Result::err);
        let streaming = async {
            let pulled = ImagesClient::new(transport).pull_image(PullImageRequest::default()).await;
            let mut messages = pulled?.into_inner();
            while messages.message().await?.is_some() {}
            Ok::<_, Status>(())
        };

        [unary.now_or_never().unwrap(), streaming.now_or_never().unwrap().err()]
            .map(|error| error.unwrap_or_else(|| Status::ok("")))
    }
}

/// Parses `NAME: VALUE` lines. Skips those that HTTP/2 cannot carry.
fn fields(lines: &[u8]) -> HeaderMap {
    let field = |line: &[u8]| {
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':')?);
        let value = HeaderValue::from_bytes(value[1..].trim_ascii()).ok()?;
        Some((HeaderName::from_bytes(name).ok()?, value))
    };
    lines.split(|byte| *byte == b'\n').filter_map(field).collect()
}

fn numbered_fields(prefix: &str, count: usize) -> String {
    (0..count).map(|number| format!("{prefix}{number}:\n")).collect()
}

/// If this test fails after an upgrade of tonic, one of the checks may have become unnecessary.
#[test]
fn tonic_panics_on_unchecked_responses() {
    // Each half fits into a header map, but tonic merges them.
    let half = |prefix| numbered_fields(prefix, 13_000);

    for peer in [
        Peer::new(&format!("grpc-status: 13\n{DETAILS}: !"), ""),
        Peer::new(&half("a"), &(half("b") + "grpc-status: 0")),
    ] {
        let mut volumes = VolumesClient::new(peer.transport(std::convert::identity));
        let listed = volumes.list_volumes(ListVolumesRequest::default()).now_or_never().unwrap();
        assert_eq!(listed.unwrap_err().message(), Panicked.to_string());
    }
}

#[test]
fn malformed_headers_and_trailers_fail_the_call() {
    let bad = format!("{DETAILS}: !");
    let many = |prefix| numbered_fields(prefix, MAX_FIELDS + 1);

    for (headers, trailers, fault) in [
        (format!("grpc-status: 13\n{bad}"), String::new(), "not Base64"),
        (String::new(), format!("grpc-status: 13\n{bad}"), "not Base64"),
        (String::new(), format!("grpc-status: 0\n{bad}"), "not Base64"),
        (bad.clone(), "grpc-status: 5".to_owned(), "not Base64"),
        (format!("grpc-status: 5\n{DETAILS}: QQ\n{bad}"), String::new(), "not Base64"),
        (format!("grpc-status: 5\n{DETAILS}: QR"), String::new(), "not Base64"),
        (many("a"), many("b") + "grpc-status: 0", "more than 256"),
        (String::new(), many("b") + "grpc-status: 0", "more than 256"),
    ] {
        for status in Peer::new(&headers, &trailers).statuses() {
            assert_eq!(status.code(), Code::Internal, "{headers:.80} / {trailers:.80}");
            assert!(status.message().contains(fault), "{headers:.80} / {trailers:.80}: {status}");
        }
    }
}

#[test]
fn well_formed_responses_are_unchanged() {
    for status in Peer::new("", "grpc-status: 0").statuses() {
        assert_eq!(status.code(), Code::Ok);
    }

    for encoded in ["QQ", "QQ=="] {
        let error = format!("grpc-status: 5\ngrpc-message: gone\n{DETAILS}: {encoded}");
        for status in
            [Peer::new(&error, ""), Peer::new("", &error)].into_iter().flat_map(Peer::statuses)
        {
            assert_eq!((status.code(), status.message()), (Code::NotFound, "gone"));
            assert_eq!(status.details(), b"A");
        }
    }
}

/// Separates the parts of a fuzzer's input: headers, trailers, body, and unencoded details.
const SEPARATOR: u8 = b'|';

fn generate(random: &mut Random) -> Vec<u8> {
    let error =
        Status::not_found("gone").with_object(ErrorReason::NotFound, "volume", "a").with_field("b");
    let status = format!("grpc-status: {}\ngrpc-message: a%20b", random.below(18)).into_bytes();
    let mut parts = [Vec::new(), Vec::new(), Vec::new(), error.details().to_vec()];

    parts[random.below(2)] = status;
    parts[2] = prefixed(&PullImageProgress::default().encode_to_vec()).repeat(random.below(3));
    parts.join(&SEPARATOR)
}

#[test]
fn fuzz_responses() {
    let target = Target {
        test: shoal_fuzz::test!(),
        corpus: Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus/responses"),
        memory: 64 << 20,
        words: &[
            b"\ngrpc-status: ",
            b"\ngrpc-message: %ff",
            b"\ngrpc-status-details-bin: ",
            b"\ngrpc-encoding: gzip",
            b"\nx-bin: ",
            b"=",
            b"|",
        ],
        block: 1,
        generate,
        fixup: |_| {},
    };

    shoal_fuzz::fuzz(&target, |input| {
        let mut parts = input.splitn(4, |byte| *byte == SEPARATOR);
        let [headers, trailers, body, details] = [(); 4].map(|()| parts.next().unwrap_or_default());
        let body = Bytes::copy_from_slice(body);
        let mut peer = Peer { headers: fields(headers), body, trailers: fields(trailers) };

        // Mutations of Base64 would rarely reach the messages inside it.
        if !details.is_empty() {
            let details = HeaderValue::try_from(BASE64.encode(details)).unwrap();
            peer.headers.append(DETAILS, details.clone());
            peer.trailers.append(DETAILS, details);
        }

        let outcomes = peer.statuses().map(|status| {
            let outcome = format!("{:?} {:?} {:?}", status.code(), status.reason(), status.field());
            // A manager annotates a node's error and forwards it to a client, which parses it again.
            for forwarded in [status.clone().with_detail("node", "w1"), status] {
                assert!(Status::from_header_map(forwarded.into_http::<()>().headers()).is_some());
            }
            outcome
        });
        outcomes.join(", ")
    });
}

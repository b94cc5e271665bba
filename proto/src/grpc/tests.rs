//! Connects generated clients directly to generated servers.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use tonic::codegen::{Service as _, http, tokio_stream};
use tonic::{Code, Request, Response, Status, Streaming};

use crate::v1::blobs_client::BlobsClient;
use crate::v1::blobs_server::{Blobs, BlobsServer};
use crate::v1::volume_transfer_client::VolumeTransferClient;
use crate::v1::volume_transfer_server::{VolumeTransfer, VolumeTransferServer};
use crate::v1::{ReadBlobRequest, ReadBlobResponse, VolumeChunk};

/// Responds with what it receives.
struct Echo;

#[tonic::async_trait]
impl Blobs for Echo {
    async fn read_blob(
        &self,
        request: Request<ReadBlobRequest>,
    ) -> Result<Response<ReadBlobResponse>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        if request.digest.is_empty() {
            return Err(Status::not_found("no digest"));
        }
        let response = ReadBlobResponse { data: request.digest.into(), ..Default::default() };
        Ok(Response::from_parts(metadata, response, extensions))
    }
}

#[tonic::async_trait]
impl VolumeTransfer for Echo {
    type ReadVolumeStream = Streaming<VolumeChunk>;

    async fn read_volume(
        &self,
        request: Request<Streaming<VolumeChunk>>,
    ) -> Result<Response<Streaming<VolumeChunk>>, Status> {
        Ok(Response::new(request.into_inner()))
    }
}

/// Returns the output of a future that never waits.
fn finish<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("the future is waiting"),
    }
}

fn blob(digest: &str) -> Request<ReadBlobRequest> {
    Request::new(ReadBlobRequest { digest: digest.to_owned(), ..Default::default() })
}

#[test]
fn unary_call_carries_messages_metadata_extensions_and_errors() {
    let mut client = BlobsClient::new(BlobsServer::new(Echo));
    let mut request = blob("abc");
    request.metadata_mut().insert("key", "value".parse().unwrap());
    request.extensions_mut().insert(7_u8);
    let response = finish(client.read_blob(request)).unwrap();
    assert_eq!(response.get_ref().data, "abc");
    assert_eq!(response.metadata().get("key").unwrap(), "value");
    assert_eq!(response.extensions().get(), Some(&7_u8));
    assert_eq!(finish(client.read_blob(blob(""))).unwrap_err().code(), Code::NotFound);
}

#[test]
fn size_limits_apply_on_both_sides() {
    let server = || BlobsServer::new(Echo);
    for mut client in [
        BlobsClient::new(server().max_decoding_message_size(8)),
        BlobsClient::new(server().max_encoding_message_size(8)),
        BlobsClient::new(server()).max_decoding_message_size(8),
    ] {
        finish(client.read_blob(blob("abc"))).unwrap();
        let error = finish(client.read_blob(blob("a longer digest"))).unwrap_err();
        assert_eq!(error.code(), Code::OutOfRange);
    }
}

/// The limits on lists cover only the first message of a request.
#[test]
fn surplus_request_messages_are_not_decoded() {
    let (valid, malformed) = ("\0\0\0\0\x03\x0a\x01a", "\0\0\0\0\x01\x0a");
    let error_code = |messages: &[&str]| {
        let request = http::Request::post("/shoal.v1.Blobs/ReadBlob").body(messages.concat());
        let response = finish(BlobsServer::new(Echo).call(request.unwrap())).unwrap();
        Status::from_header_map(response.headers()).map(|status| status.code())
    };

    assert_eq!(error_code(&[malformed]), Some(Code::Internal));
    assert_eq!(error_code(&[valid, malformed]), None);
}

#[test]
fn streams_keep_their_order_and_their_empty_messages() {
    let chunks = ["a", "", "b"].map(|data| VolumeChunk { data: data.into(), ..Default::default() });
    let mut client = VolumeTransferClient::new(VolumeTransferServer::new(Echo));
    let sent = tokio_stream::iter(chunks.clone());
    let mut received = finish(client.read_volume(sent)).unwrap().into_inner();
    for chunk in chunks {
        assert_eq!(finish(received.message()).unwrap(), Some(chunk));
    }
    assert_eq!(finish(received.message()).unwrap(), None);
}

//! The gRPC server of one connection.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use http::HeaderMap;
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use shoal_proto::panic_scope::catch_future;
use shoal_rpc::containment::{Report, contain_body};
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::codec::Codec as _;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use super::messages::status::StatusRequest;
use super::solve::{MAX_SOLVES, Solves};
use super::{BuildKit, GRPC, USE_BUILDKIT, gateway, unsupported, worker};

/// The metadata that names the solve of a gateway call.
const BUILD_ID: &str = "buildkit-controlapi-buildid";
/// A solve has up to three open calls and a session. With fewer streams, solves would deadlock.
const MAX_STREAMS: u32 = 4 * MAX_SOLVES as u32;

type Request = http::Request<Incoming>;
/// The encoded messages of a response.
type Reply = BoxStream<'static, Result<Vec<u8>, Status>>;

/// Serves calls until the client disconnects, which cancels them.
pub(super) async fn serve(
    buildkit: BuildKit,
    io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> hyper::Result<()> {
    let solves = Arc::new(Solves::new(buildkit));
    let service = service_fn(move |request: Request| {
        let solves = Arc::clone(&solves);
        async move {
            let reply = catch_future(call(&solves, request)).await;
            Ok::<_, Infallible>(respond(reply.unwrap_or_else(|panicked| Err(panicked.into()))))
        }
        .boxed()
    });
    let connection = http2::Builder::new(TokioExecutor::new())
        .max_concurrent_streams(MAX_STREAMS)
        .serve_connection(TokioIo::new(io), service);
    connection.await
}

async fn call(solves: &Solves, request: Request) -> Result<Reply, Status> {
    let path = request.uri().path().to_owned();
    match path.rsplit_once('/') {
        Some(("/moby.buildkit.v1.Control", method)) => call_control(solves, method, request).await,
        Some(("/moby.buildkit.v1.frontend.LLBBridge", method)) => {
            call_gateway(solves, method, request).await
        }
        _ => Err(unknown(&path)),
    }
}

async fn call_control(solves: &Solves, method: &str, request: Request) -> Result<Reply, Status> {
    let buildkit = &solves.buildkit;
    Ok(match method {
        "Solve" => {
            let solved = solves.solve(read(request).await?).await;
            // Clients print any other code in front of the message.
            unary(solved.map_err(|status| Status::unknown(status.message()))?)
        }
        "Status" => {
            let StatusRequest { id } = read(request).await?;
            streaming(solves.get(&id)?.status()?.map(Ok))
        }
        "Session" => {
            streaming(buildkit.sessions.tunnel(tonic::Request::from_http(request.map(decode))))
        }
        "ListWorkers" => unary(worker::list()),
        "Info" => unary(worker::info()),
        "DiskUsage" => unary(worker::disk_usage(buildkit.client(), read(request).await?).await?),
        "Prune" => {
            let removed = worker::prune(buildkit.client(), read(request).await?).await?;
            streaming(stream::iter(removed).map(Ok))
        }
        _ => return Err(unknown(method)),
    })
}

async fn call_gateway(solves: &Solves, method: &str, request: Request) -> Result<Reply, Status> {
    let id = request.headers().get(BUILD_ID).and_then(|id| id.to_str().ok());
    let solve = solves.get(id.unwrap_or_default())?;
    Ok(match method {
        "Ping" => unary(gateway::ping()),
        "Solve" => unary(gateway::solve(solves, &solve, read(request).await?).await?),
        // Bake evaluates the targets that depend on each other. The solve of a dependent target
        // has already built its inputs, and all other errors are reported after `Return`.
        "Evaluate" => unary(()),
        "StatFile" => unary(gateway::stat_file(solves, read(request).await?).await?),
        "ReadFile" => unary(gateway::read_file(solves, read(request).await?).await?),
        "Return" => {
            solve.set_returned(read(request).await?);
            unary(())
        }
        _ => return Err(unknown(method)),
    })
}

fn unknown(method: &str) -> Status {
    unsupported(&format!("BuildKit's call {method}"), USE_BUILDKIT)
}

fn decode<T: Message + Default + 'static>(body: Incoming) -> Streaming<T> {
    Streaming::new_request(ProstCodec::<(), T>::default().decoder(), body, None, None)
}

async fn read<T: Message + Default + 'static>(request: Request) -> Result<T, Status> {
    let message = decode::<T>(request.into_body()).message().await?;
    message.ok_or_else(|| Status::invalid_argument("the request has no message"))
}

fn unary(message: impl Message) -> Reply {
    stream::iter([Ok(message.encode_to_vec())]).boxed()
}

fn streaming<T: Message + 'static>(
    messages: impl Stream<Item = Result<T, Status>> + Send + 'static,
) -> Reply {
    messages.map(|message| message.map(|message| message.encode_to_vec())).boxed()
}

/// Sends length-prefixed messages, followed by the status in the trailers.
fn respond(reply: Result<Reply, Status>) -> Response {
    let mut messages = reply.unwrap_or_else(|status| stream::iter([Err(status)]).boxed());
    let frames = async_stream::stream! {
        let status = loop {
            let message = match messages.next().await {
                Some(Ok(message)) => message,
                // The details and metadata of a native error mean nothing to Docker clients.
                Some(Err(status)) => break Status::new(status.code(), status.message()),
                None => break Status::ok(""),
            };
            // A message starts with a compression flag, which is 0, and its length.
            let length = (message.len() as u32).to_be_bytes();
            yield Ok(Frame::data(Bytes::from([&[0u8][..], &length[..], &message[..]].concat())));
        };
        let mut trailers = HeaderMap::new();
        yield status.add_header(&mut trailers).map(|()| Frame::trailers(trailers));
    };

    let body = contain_body(tonic::body::Body::new(StreamBody::new(frames)), Report::GrpcStatus);
    ([(http::header::CONTENT_TYPE, GRPC)], Body::new(body)).into_response()
}

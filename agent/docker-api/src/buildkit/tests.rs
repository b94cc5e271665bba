//! Sends buildx's calls over HTTP/2, and checks the native builds that result.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use http_body_util::BodyExt as _;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use shoal_lock::Mutex;
use shoal_proto::v1::build_context::Source;
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::build_request::Request as Part;
use shoal_proto::v1::{BuildDone, BuildProgress, BuildRequest, BuildSpec};
use shoal_rpc::client::{Client, Transport};
use tonic::{Code, Status};

use super::frontend::Attrs;
use super::messages::control::{Backend, SolveRequest, SolveResponse};
use super::messages::gateway::{self, ReturnRequest};
use super::messages::status::{StatusRequest, StatusResponse};
use super::{BuildKit, grpc, llb};
use crate::DockerApi;

fn frame(message: &impl Message) -> Body {
    let mut frame = vec![0u8];
    frame.extend((message.encoded_len() as u32).to_be_bytes());
    frame.extend(message.encode_to_vec());
    frame.into()
}

fn first_message<T: Message + Default>(body: &[u8]) -> T {
    let length = u32::from_be_bytes(body[1..5].try_into().unwrap()) as usize;
    T::decode(&body[5..5 + length]).unwrap()
}

fn attrs(text: &str) -> Attrs {
    let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// Returns a builder that records its builds.
fn builder(specs: Arc<Mutex<Vec<BuildSpec>>>) -> Transport {
    Transport::from_fn(move |request| {
        let specs = Arc::clone(&specs);
        async move {
            let body = to_bytes(Body::new(request.into_body()), usize::MAX).await.unwrap();
            if let Some(Part::Spec(spec)) = first_message::<BuildRequest>(&body).request {
                specs.lock().push(spec);
            }
            let done = BuildDone { id: "sha256:1d".to_owned(), ..BuildDone::default() };
            let mut trailers = http::HeaderMap::new();
            trailers.insert("grpc-status", 0.into());
            let body = frame(&BuildProgress { progress: Some(Progress::Done(done)) });
            let body = body.with_trailers(std::future::ready(Some(Ok(trailers))));
            Ok(http::Response::new(tonic::body::Body::new(body)))
        }
    })
}

struct Buildx {
    sender: SendRequest<Body>,
    specs: Arc<Mutex<Vec<BuildSpec>>>,
}

impl Buildx {
    async fn connect() -> Self {
        let specs = Arc::default();
        let (client, server) = tokio::io::duplex(1 << 16);
        tokio::spawn(grpc::serve(BuildKit::new(Client::new(builder(Arc::clone(&specs)))), server));
        let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(client));
        let (sender, connection) = handshake.await.unwrap();
        tokio::spawn(connection);
        Self { sender, specs }
    }

    async fn call<T: Message + Default>(
        &self,
        method: &str,
        id: &str,
        message: impl Message,
    ) -> Result<T, Status> {
        let request = http::Request::post(format!("http://localhost/moby.buildkit.v1.{method}"));
        let request = request.header("buildkit-controlapi-buildid", id).body(frame(&message));
        let response = self.sender.clone().send_request(request.unwrap()).await.unwrap();
        let body = response.into_body().collect().await.unwrap();
        let status = Status::from_header_map(body.trailers().unwrap()).unwrap();
        if status.code() == Code::Ok { Ok(first_message(&body.to_bytes())) } else { Err(status) }
    }

    async fn solve(&self, request: SolveRequest) -> Result<SolveResponse, Status> {
        self.call("Control/Solve", "", request).await
    }

    async fn status(&self, id: &str) -> StatusResponse {
        self.call("Control/Status", "", StatusRequest { id: id.to_owned() }).await.unwrap()
    }

    async fn gateway<T: Message + Default>(&self, method: &str, id: &str, body: impl Message) -> T {
        self.call(&format!("frontend.LLBBridge/{method}"), id, body).await.unwrap()
    }
}

fn request(id: &str, frontend: &str, options: &str, output: &str) -> SolveRequest {
    SolveRequest {
        id: id.to_owned(),
        frontend: frontend.to_owned(),
        frontend_attrs: attrs(&format!("context=git://lan/app {options}")),
        exporters: vec![Backend { kind: "moby".to_owned(), attrs: attrs(output) }],
        ..SolveRequest::default()
    }
}

#[tokio::test]
async fn dependent_targets_are_built_once_and_in_order() {
    let buildx = Buildx::connect().await;
    let define = async {
        let mut target = gateway::SolveRequest {
            frontend: "dockerfile.v0".to_owned(),
            options: attrs("context=git://lan/app"),
            ..Default::default()
        };
        let base: gateway::SolveResponse = buildx.gateway("Solve", "base", target.clone()).await;
        let definition = base.result.clone().unwrap().reference.unwrap().definition.unwrap();
        target.inputs.insert("0-base".to_owned(), definition);
        target.options.extend(attrs("context:base=input:0-base"));
        let app: gateway::SolveResponse = buildx.gateway("Solve", "app", target).await;
        for (id, result) in [("app", app.result), ("base", base.result)] {
            buildx.gateway::<()>("Return", id, ReturnRequest { result, error: None }).await;
        }
    };
    let (early_status, (), app, base) = tokio::join!(
        buildx.status("app"),
        define,
        buildx.solve(request("app", "", "", "name=app")),
        buildx.solve(request("base", "", "", "name=base")),
    );
    for status in [early_status, buildx.status("base").await] {
        assert!(status.vertexes[0].name.contains("Dockerfile"));
    }
    assert_eq!(app.unwrap().metadata["image.name"], "docker.io/library/app:latest");
    assert_eq!(base.unwrap().metadata["containerimage.digest"], "sha256:1d");
    let specs = buildx.specs.lock().clone();
    assert_eq!(specs.iter().map(|spec| spec.tags.concat()).collect::<Vec<_>>(), ["base", "app"]);
    let base = Some(Source::Image("sha256:1d".to_owned()));
    assert_eq!(specs[1].additional_contexts["base"].source, base);
}

#[tokio::test]
async fn frontend_options_reach_the_builder() {
    let buildx = Buildx::connect().await;
    let options = "source=docker/dockerfile:1 no-cache=a,b add-hosts=up=192.0.0.8 label:a:b=c \
                   build-arg:SOURCE_DATE_EPOCH=7 platform=linux/amd64,linux/arm64";
    buildx.solve(request("a", "gateway.v0", options, "")).await.unwrap();
    let spec = buildx.specs.lock().remove(0);
    assert_eq!(spec.no_cache_filter, ["a", "b"]);
    assert_eq!(spec.extra_hosts, ["up=host-gateway"]);
    assert_eq!(spec.labels, attrs("a:b=c"));
    assert_eq!((spec.source_date_epoch, spec.platforms.len()), (Some(7), 2));
}

#[tokio::test]
async fn unsupported_requests_build_nothing() {
    let buildx = Buildx::connect().await;
    let definition = Some(llb::for_reference("a/0"));
    for (request, phrase) in [
        (SolveRequest { definition, ..request("a", "", "", "") }, "use a Dockerfile"),
        (request("a", "dockerfile.v0", "", ""), "already exists"),
        (request("b", "gateway.v0", "source=buildpacks", ""), "buildx create"),
        (request("c", "dockerfile.v0", "attest:sbom=", ""), "attestations"),
        (request("d", "dockerfile.v0", "context:a=local:a", ""), "needs a session"),
        (request("e", "dockerfile.v0", "", "tar=false"), "extract it"),
        (request("f", "dockerfile.v0", "", "push=true"), "--tag"),
    ] {
        let error = buildx.solve(request).await.unwrap_err();
        assert!(error.message().contains(phrase), "{error}");
    }
    assert!(buildx.specs.lock().is_empty());
}

#[tokio::test]
async fn viewer_socket_refuses_builds() {
    for path in ["/grpc", "/session", "/build?version=2", "/build/cancel?id=a"] {
        let request = http::Request::post(path).header("upgrade", "h2c").body(Body::empty());
        let response = DockerApi::new(builder(Arc::default())).handle(request.unwrap()).await;
        assert_eq!(response.status(), 403, "{path}");
    }
}

//! `POST /build?version=2`, which libraries and Docker CLIs before version 23 use instead of gRPC.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::HeaderMap;
use prost::Message as _;
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_lock::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::BuildKit;
use super::frontend::{Attrs, ClientDir, Options};
use super::job::{IMAGE_ID, Job};
use super::messages::control::{Backend, SolveRequest};
use super::messages::status::StatusResponse;
use super::progress::Reporter;
use super::session::ClientContext;
use crate::Api;
use crate::build::options;
use crate::error::{ApiError, Result};
use crate::request::{Query, upload};
use crate::response::progress;

/// How long a build and the separate request with its context wait for each other.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// The running builds of a socket, by the ID that the client chose.
#[derive(Clone, Default)]
pub(super) struct BuildIds(Arc<Mutex<BTreeMap<String, Weak<Build>>>>);

#[derive(Default)]
struct Build {
    context: Mutex<Option<Body>>,
    has_context: Notify,
    started: Notify,
    ended: CancellationToken,
}

impl BuildIds {
    fn get_or_create(&self, id: &str) -> Arc<Build> {
        let mut builds = self.0.lock();
        builds.retain(|_, build| build.strong_count() > 0);
        let build = builds.get(id).and_then(Weak::upgrade).unwrap_or_default();
        if !id.is_empty() {
            builds.insert(id.to_owned(), Arc::downgrade(&build));
        }
        build
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Output {
    r#type: String,
    attrs: Attrs,
}

pub(super) async fn cancel(buildkit: BuildKit, query: Query) -> Result<()> {
    let id = query.string("id");
    let build = buildkit.build_ids.0.lock().get(&id).and_then(Weak::upgrade);
    build.ok_or_else(|| ApiError::not_found("build", &id))?.ended.cancel();
    Ok(())
}

/// Serves `POST /build` with the protocol that the request selects.
pub(super) async fn build(
    api: State<Api>,
    buildkit: Result<BuildKit>,
    query: Query,
    headers: HeaderMap,
    body: Body,
) -> Result<Response> {
    if query.get("version") != Some("2") {
        return crate::build::build(api, query, headers, body).await;
    }

    let buildkit = buildkit?;
    let id = query.string("buildid");
    if let Some(id) = id.strip_prefix("upload-request:") {
        return offer_context(&buildkit.build_ids.get_or_create(id), body).await;
    }

    let build = buildkit.build_ids.get_or_create(&id);
    let end_on_drop = build.ended.clone().drop_guard();
    build.started.notify_one();
    // Docker CLI 20.10 hangs if a build ends before the CLI has started to serve its session.
    if let Some(session) = buildkit.session(&query.string("session")).await? {
        session.ping().await;
    }

    let body = match query.get("remote") {
        Some("upload-request") => {
            let _ = tokio::time::timeout(UPLOAD_TIMEOUT, build.has_context.notified()).await;
            let context = build.context.lock().take();
            context.ok_or_else(|| ApiError::bad_request("the client sent no build context"))?
        }
        _ => body,
    };
    let (chunks, truncated) = upload(body);
    let body = ClientContext::Body(Arc::new(Mutex::new(Some(chunks))));
    let request = solve_request(&query)?;
    let options = inputs(&query, &headers, body)?;

    let reporter = Reporter::new(&id);
    let job = Job::new(&buildkit, &request, options, &reporter).await?;
    let work = async move {
        // The build ends when this future finishes or is dropped.
        let _end_on_drop = end_on_drop;
        tokio::select! {
            metadata = job.export() => metadata.map_err(ApiError::from),
            error = truncated => Err(error),
            () = build.ended.cancelled() => Err(ApiError::conflict("the build was canceled")),
        }
    };
    respond(work.boxed(), &reporter, query.flag("q"))
}

/// Passes a request body to a build, and keeps the request open until the build ends.
async fn offer_context(build: &Build, body: Body) -> Result<Response> {
    *build.context.lock() = Some(body);
    build.has_context.notify_one();
    let started = tokio::time::timeout(UPLOAD_TIMEOUT, build.started.notified()).await;
    started.map_err(|_| ApiError::bad_request("no build requested this context"))?;
    build.ended.cancelled().await;
    Ok(().into_response())
}

fn solve_request(query: &Query) -> Result<SolveRequest> {
    let mut outputs: Vec<Output> = options::json(query, "outputs")?;
    if outputs.is_empty() {
        outputs.push(Output { r#type: "moby".to_owned(), attrs: Attrs::new() });
    }
    let exporters = outputs.into_iter().map(|Output { r#type: kind, mut attrs }| {
        attrs.entry("name".to_owned()).or_insert_with(|| query.all("t").join(","));
        Backend { kind, attrs }
    });
    let session = query.string("session");
    Ok(SolveRequest { session, exporters: exporters.collect(), ..SolveRequest::default() })
}

/// Returns the build's options. The main context, which has the empty name, is the request body, a
/// directory of the client's session, or a URL.
fn inputs(query: &Query, headers: &HeaderMap, body: ClientContext) -> Result<Options> {
    let url = query.get("remote").filter(|remote| *remote != "upload-request");
    let mut classic = query.clone();
    classic.remove(&["version", "outputs"]);
    if url.is_none() {
        classic.remove(&["remote"]);
    }
    let mut inputs = Options { spec: options::spec(&classic, headers)?, ..Options::default() };
    match url {
        None => drop(inputs.archives.insert(String::new(), body)),
        Some("client-session") => {
            inputs.spec.context = None;
            inputs.dirs.insert(String::new(), ClientDir::new("context", &Attrs::new()));
            inputs.dockerfile = Some(ClientDir::new("dockerfile", &Attrs::new()));
        }
        // The spec already has the URL.
        Some(_) => {}
    }
    Ok(inputs)
}

fn respond(
    mut work: BoxFuture<'static, Result<Attrs>>,
    reporter: &Reporter,
    is_quiet: bool,
) -> Result<Response> {
    let mut updates = reporter.subscribe()?;
    Ok(progress(async_stream::try_stream! {
        let result = loop {
            let update = tokio::select! {
                Some(update) = updates.recv() => update,
                result = &mut work => break result,
            };
            yield trace(&update);
        };
        while let Ok(update) = updates.try_recv() {
            yield trace(&update);
        }
        let metadata = result?;
        if let Some(id) = metadata.get(IMAGE_ID) {
            yield json!({ "id": "moby.image.id", "aux": { "ID": id } });
            if is_quiet {
                yield json!({ "stream": format!("{id}\n") });
            }
        }
    }))
}

fn trace(update: &StatusResponse) -> Value {
    json!({ "id": "moby.buildkit.trace", "aux": STANDARD.encode(update.encode_to_vec()) })
}

//! The classic build protocol, served by Shoal's builder.
//!
//! The context is passed on unread. The builder decompresses and extracts it as untrusted input.

pub(crate) mod options;
mod output;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use axum::routing::post;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _};
use http::HeaderMap;
use serde_json::{Value, json};
use shoal_docker::api_json::null_if_empty;
use shoal_proto::v1::build_request::Request as Part;
use shoal_proto::v1::{BuildRequest, BuildSpec, ContextArchive, PruneBuildCacheRequest};

use self::output::BuildOutput;
use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::{Query, filter_values, until_filter, upload};
use crate::response::{Json, progress, started};

/// Docker's types of cache records, with the native kind of each.
pub(crate) const CACHE_TYPES: [(&str, &str); 3] =
    [("regular", "step"), ("exec.cachemount", "mount"), ("source.local", "source")];

pub(crate) fn routes() -> Router<Api> {
    Router::new().route("/build/prune", post(prune))
}

pub(crate) async fn build(
    State(mut api): State<Api>,
    query: Query,
    headers: HeaderMap,
    body: Body,
) -> Result<Response> {
    let (chunks, truncated) = upload(body);
    let requests = requests(options::spec(&query, &headers)?, chunks);
    // The builder reports nothing until it has the whole context and a valid Dockerfile.
    let mut updates = tokio::select! {
        updates = async { started(api.client.builds.build(requests).await).await } => updates?,
        error = truncated => return Err(error),
    };
    let mut output = BuildOutput::new(query.flag("q"));
    Ok(progress(async_stream::try_stream! {
        while let Some(update) = updates.next().await {
            for message in output.messages(update?) {
                yield message;
            }
        }
    }))
}

/// Returns the messages of a build whose main context is the archive in `chunks`, if any.
pub(crate) fn requests(
    spec: BuildSpec,
    chunks: BoxStream<'static, Vec<u8>>,
) -> impl Stream<Item = BuildRequest> + Send + 'static {
    let archive = |data: Vec<u8>| {
        let chunk = ContextArchive { context: String::new(), data: data.into() };
        BuildRequest { request: Some(Part::Archive(chunk)) }
    };
    async_stream::stream! {
        yield BuildRequest { request: Some(Part::Spec(spec)) };
        for await data in chunks {
            // An empty chunk ends the archive.
            if !data.is_empty() {
                yield archive(data);
            }
        }
        yield archive(Vec::new());
    }
}

async fn prune(State(mut api): State<Api>, query: Query) -> Result<Json<Value>> {
    if query.flag("min-free-space") {
        return Err(ApiError::unsupported("min-free-space", "use --keep-storage"));
    }
    let mut keep_bytes: u64 = 0;
    for name in ["keep-storage", "reserved-space", "max-used-space"] {
        keep_bytes = keep_bytes.max(query.parse(name)?.unwrap_or(0));
    }

    let mut filters = query.filters(&["until", "unused-for", "type"])?;
    let kind = cache_kind(&filter_values(&filters, "type"))?;
    filters.retain(|filter| filter.key != "type");
    // `unused-for` is the former name of `until`.
    filters.iter_mut().for_each(|filter| filter.key = "until");
    let until = until_filter(&filters)?;

    let request = PruneBuildCacheRequest { all: query.flag("all"), until, keep_bytes, kind };
    let pruned = api.client.builds.prune_build_cache(request).await?.into_inner();
    let removed = null_if_empty(pruned.removed);
    Ok(Json(json!({ "CachesDeleted": removed, "SpaceReclaimed": pruned.freed_bytes })))
}

/// Returns the native kind that the values of a `type` filter select, which is empty for all.
pub(crate) fn cache_kind(types: &[String]) -> Result<String> {
    if types.is_empty() {
        return Ok(String::new());
    }
    let found =
        CACHE_TYPES.iter().find(|(name, _)| types.iter().all(|wanted| wanted.as_str() == *name));
    let message = "the type filter takes one of regular, exec.cachemount and source.local";
    found.map(|(_, kind)| (*kind).to_owned()).ok_or_else(|| ApiError::bad_request(message))
}

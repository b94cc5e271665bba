//! Pulls, pushes and registry lookups.

use axum::extract::{Path, State};
use axum::response::Response;
use futures_util::StreamExt as _;
use http::{HeaderMap, StatusCode};
use serde_json::{Value, json};
use shoal_proto::spec::image_name;
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::pull_image_progress::Progress as Pull;
use shoal_proto::v1::push_image_progress::Progress as Push;
use shoal_proto::v1::{
    InspectImageRequest, InspectRemoteImageRequest, LayerProgress, ListImagesRequest,
    PullImageRequest, PushImageRequest,
};
use tonic::{Code, Status};

use super::auth::is_registry_denial;
use super::{
    page_not_found, parse_platform, refuse_platform, registry_auth, short_digest, with_tag,
};
use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Query;
use crate::response::{Json, progress, started};

/// Returns the digest or else the tag in an image name.
fn version(name: &str) -> Option<&str> {
    let last = name.rsplit('/').next()?;
    last.split_once('@').or(last.split_once(':')).map(|(_, version)| version)
}

pub(super) async fn pull(mut api: Api, query: &Query, headers: &HeaderMap) -> Result<Response> {
    let name = with_tag(&query.string("fromImage"), query);
    let Some(version) = version(&name) else {
        return Err(ApiError::unsupported("pulling all tags of a repository", "specify a tag"));
    };

    let repository = image_name::repository(&name);
    let path = image_name::split_registry(&repository).1;
    let header = json!({ "status": format!("Pulling from {path}"), "id": version });
    let request = PullImageRequest {
        reference: name.clone(),
        platform: parse_platform(query)?,
        registry_auth: registry_auth(headers, &name)?,
        reader: None,
    };

    let old = api.client.images.inspect_image(InspectImageRequest { image: name.clone() }).await;
    let old_id = old.ok().and_then(|old| old.into_inner().image).map(|image| image.id);

    let updates = started(api.client.images.pull_image(request).await).await;
    let mut updates = updates.map_err(|status| pull_error(status, &name))?;
    Ok(progress(async_stream::try_stream! {
        yield header;
        let mut digest = String::new();
        while let Some(update) = updates.next().await {
            match update?.progress {
                Some(Pull::ResolvedDigest(resolved)) => digest = resolved,
                Some(Pull::Layer(layer)) => yield layer_message(&layer, pull_state(&layer.state)),
                Some(Pull::Done(image)) => {
                    let is_same = Some(image.id) == old_id;
                    let result = if is_same { "Image is up to date" } else { "Downloaded newer image" };
                    yield json!({ "status": format!("Digest: {digest}") });
                    yield json!({ "status": format!("Status: {result} for {name}") });
                }
                None => {}
            }
        }
    }))
}

/// Adds the phrases by which clients recognize an image that cannot be pulled.
fn pull_error(status: Status, name: &str) -> ApiError {
    let phrase = if status.code() == Code::NotFound {
        format!("manifest for {name} not found: manifest unknown")
    } else if is_registry_denial(&status) {
        let name = image_name::repository(name);
        format!(
            "pull access denied for {name}, repository does not exist or may require 'docker login'"
        )
    } else {
        return status.into();
    };
    ApiError::new(StatusCode::NOT_FOUND, format!("{phrase}: {}", status.message()))
}

fn pull_state(state: &str) -> &'static str {
    match state {
        "downloading" => "Downloading",
        "exists" => "Already exists",
        "done" => "Pull complete",
        _ => "Pulling fs layer",
    }
}

fn push_state(state: &str) -> &'static str {
    match state {
        "packing" => "Compressing",
        "uploading" => "Pushing",
        "exists" | "mounted" => "Layer already exists",
        "done" => "Pushed",
        _ => "Preparing",
    }
}

fn layer_message(layer: &LayerProgress, status: &str) -> Value {
    // Without a terminal, the CLI prints only the messages that have no byte counts.
    let detail = match layer.state.as_str() {
        "downloading" | "packing" | "uploading" => {
            json!({ "current": layer.current_bytes, "total": layer.total_bytes })
        }
        _ => json!({}),
    };
    json!({ "status": status, "progressDetail": detail, "id": short_digest(&layer.digest) })
}

/// Pushes one tag, or all tags of the repository if the request has none.
pub(super) async fn push(
    mut api: Api,
    name: &str,
    query: &Query,
    headers: &HeaderMap,
) -> Result<Response> {
    refuse_platform(query)?;
    let registry_auth = registry_auth(headers, name)?;
    let name = with_tag(name, query);
    let repository = image_name::repository(&name);
    let names = match version(&name) {
        Some(_) => vec![name],
        None => local_tags(&mut api, &repository).await?,
    };
    Ok(progress(async_stream::try_stream! {
        yield json!({ "status": format!("The push refers to repository [{repository}]") });
        for reference in names {
            let tag = version(&reference).unwrap_or_default().to_owned();
            let registry_auth = registry_auth.clone();
            let request = PushImageRequest { reference, registry_auth, ..Default::default() };
            let mut updates = api.client.images.push_image(request).await?.into_inner();
            while let Some(update) = updates.message().await? {
                match update.progress {
                    Some(Push::Layer(layer)) => yield layer_message(&layer, push_state(&layer.state)),
                    Some(Push::Done(digest)) => {
                        let size = update.manifest_bytes;
                        yield json!({ "status": format!("{tag}: digest: {digest} size: {size}") });
                        let result = json!({ "Tag": tag, "Digest": digest, "Size": size });
                        yield json!({ "progressDetail": {}, "aux": result });
                    }
                    None => {}
                }
            }
        }
    }))
}

async fn local_tags(api: &mut Api, repository: &str) -> Result<Vec<String>> {
    let listed = api.client.images.list_images(ListImagesRequest::default()).await?.into_inner();
    let tags = shoal_docker::filter::image::repository_tags(&listed.images, repository);
    if tags.is_empty() { Err(ApiError::not_found("image", repository)) } else { Ok(tags) }
}

/// Serves `GET /distribution/{name}/json`.
pub(super) async fn inspect(
    State(mut api): State<Api>,
    Path(path): Path<String>,
    headers: HeaderMap,
) -> Result<Json<Value>> {
    let reference = path.strip_suffix("/json").ok_or_else(page_not_found)?.to_owned();
    let registry_auth = registry_auth(&headers, &reference)?;
    let request = InspectRemoteImageRequest { reference, registry_auth, ..Default::default() };
    let image = api.client.images.inspect_remote_image(request).await?.into_inner();
    let platforms: Vec<Platform> = image.platforms.iter().map(Platform::from).collect();
    let descriptor =
        json!({ "mediaType": image.media_type, "digest": image.digest, "size": image.size_bytes });
    Ok(Json(json!({ "Descriptor": descriptor, "Platforms": platforms })))
}

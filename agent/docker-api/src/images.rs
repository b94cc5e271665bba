//! Image endpoints: this node's images, registries, archives and commits.

mod archive;
mod auth;
mod commit;
mod local;
mod registry;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::Response;
use axum::routing::{any, get, post};
use http::{HeaderMap, Method, StatusCode};
use shoal_proto::spec::image_name;
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::ErrorReason;
use shoal_proto::{StatusExt as _, v1};
use tonic::Status;

pub(crate) use self::auth::{registry_auth, registry_auths};
use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Query;

pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/auth", post(auth::login))
        .route("/commit", post(commit::commit))
        .route("/distribution/{*path}", get(registry::inspect))
        .route("/images/{*path}", any(dispatch))
}

/// Routes by the last path segment, because image names contain slashes.
async fn dispatch(
    State(api): State<Api>,
    Path(path): Path<String>,
    method: Method,
    query: Query,
    headers: HeaderMap,
    body: Body,
) -> Result<Response> {
    let (name, action) = path.rsplit_once('/').unwrap_or(("", &path));
    match (method.as_str(), name, action) {
        ("DELETE", ..) => local::remove(api, &path, &query).await,
        ("GET", "", "json") => local::list(api, &query).await,
        ("GET", "", "get") => archive::save(api, query.all("names"), &query).await,
        ("GET", "", "search") => Err(ApiError::unsupported(
            "searching registries",
            "use the registry's website, or `ctl registry ls` for the cluster's registry",
        )),
        ("POST", "", "create") if query.get("fromImage").is_some() => {
            registry::pull(api, &query, &headers).await
        }
        ("POST", "", "create") => archive::import(api, &query, body).await,
        ("POST", "", "load") => archive::load(api, &query, body).await,
        ("POST", "", "prune") => local::prune(api, &query).await,
        ("GET", _, "json") => local::inspect(api, name, &query).await,
        ("GET", _, "history") => local::history(api, name, &query).await,
        ("GET", _, "get") => archive::save(api, vec![name.to_owned()], &query).await,
        ("POST", _, "tag") => local::tag(api, name, &query).await,
        ("POST", _, "push") => registry::push(api, name, &query, &headers).await,
        _ => Err(page_not_found()),
    }
}

fn page_not_found() -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, "page not found")
}

/// Converts the error of a call on the image `name` to Docker's wording.
pub(crate) fn image_error(status: Status, name: &str) -> ApiError {
    match status.error_info().filter(|info| info.kind == "image").map(|info| info.reason) {
        Some(ErrorReason::NotFound) => {
            ApiError::not_found("image", &image_name::with_default_tag(name))
        }
        _ => status.into(),
    }
}

/// Returns the `platform` parameter, which is `OS[/ARCH[/VARIANT]]` or an OCI platform as JSON.
pub(crate) fn parse_platform(query: &Query) -> Result<Option<v1::Platform>> {
    let Some(text) = query.get("platform").filter(|text| *text != "linux") else { return Ok(None) };
    let platform: Platform = match serde_json::from_str::<serde_json::Value>(text) {
        Ok(json) if json.is_object() => {
            let field = |name: &str| json[name].as_str().unwrap_or_default();
            Platform::new(field("os"), field("architecture"), json["variant"].as_str())
        }
        _ => text.parse().map_err(ApiError::bad_request)?,
    };
    Ok(Some(platform.into()))
}

/// Fails if the request is limited to some platforms of a multi-platform image.
fn refuse_platform(query: &Query) -> Result<()> {
    match query.get("platform").or(query.get("platforms")) {
        Some(_) => Err(ApiError::unsupported(
            "selecting a platform in this request",
            "omit --platform, or use the ID of that platform's image",
        )),
        None => Ok(()),
    }
}

/// Applies the `tag` parameter, which may be a digest, to an image name.
fn with_tag(name: &str, query: &Query) -> String {
    if name.is_empty() {
        return String::new();
    }
    let Some(tag) = query.get("tag") else { return name.to_owned() };
    let separator = if tag.contains(':') { '@' } else { ':' };
    format!("{}{separator}{tag}", image_name::repository(name))
}

/// Returns the Dockerfile instructions in the `changes` parameters, each of which may have several.
fn changes(query: &Query) -> Vec<String> {
    let text = query.all("changes").join("\n").replace("\\\n", "");
    text.lines().filter(|line| !line.trim().is_empty()).map(str::to_owned).collect()
}

/// Returns the first 12 digits of a digest.
pub(crate) fn short_digest(digest: &str) -> String {
    digest.rsplit(':').next().unwrap_or_default().chars().take(12).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_parameter_replaces_the_tag_in_the_name() {
        for (name, query, expected) in [
            ("host:5000/app:1", "tag=2", "host:5000/app:2"),
            ("docker.io/library/app", "tag=sha256:00", "app@sha256:00"),
            ("app:1", "tag=", "app:1"),
            ("", "tag=1", ""),
        ] {
            assert_eq!(with_tag(name, &Query::new(query)), expected);
        }
    }

    #[test]
    fn platform_is_text_or_json() {
        let parse = |text| parse_platform(&Query::new(&format!("platform={text}")));
        let json = parse(r#"{"os":"linux","architecture":"arm","variant":"v6"}"#).unwrap();
        assert_eq!(json, parse("linux/arm/v6").unwrap());
        assert!(json.is_some() && parse("a/b/c/d").is_err());
    }
}

//! Endpoints for a container's files: archives, export and changes.

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::Response;
use axum::routing::get;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use futures_util::{Stream, StreamExt as _, stream};
use http::StatusCode;
use serde_json::{Value, json};
use shoal_docker::api_json::null_if_empty;
use shoal_docker::text::rfc3339;
use shoal_proto::StatusExt as _;
use shoal_proto::v1;
use shoal_proto::v1::copy_from_container_response::Part as Download;
use shoal_proto::v1::copy_to_container_request::Part as Upload;
use tonic::{Code, Status};

use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::{Query, upload};
use crate::response::{Json, TAR, byte_stream};

type StatHeader = [(&'static str, String); 1];

pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/containers/{id}/archive", get(download).head(stat).put(extract))
        .route("/containers/{id}/export", get(export))
        .route("/containers/{id}/changes", get(changes))
}

/// Returns the absolute path, with `..` resolved lexically and a final `/` or `/.` kept.
fn path(query: &Query) -> Result<String> {
    let path = query.get("path").ok_or_else(|| ApiError::bad_request("path cannot be empty"))?;
    let mut names = Vec::new();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => names.truncate(names.len().saturating_sub(1)),
            name => names.push(name),
        }
    }
    if let Some(last @ ("" | ".")) = path.rsplit('/').next() {
        names.push(last);
    }
    Ok(format!("/{}", names.join("/")))
}

/// Rewords a `NotFound` that names no object as Docker's error for a missing file.
fn path_error(status: Status, container: &str, path: &str) -> ApiError {
    if status.code() != Code::NotFound || status.error_info().is_some() {
        return status.into();
    }
    let message = format!("Could not find the file {path} in container {container}");
    ApiError::new(StatusCode::NOT_FOUND, message)
}

async fn stat(
    State(mut api): State<Api>,
    Path(name): Path<String>,
    query: Query,
) -> Result<StatHeader> {
    stat_header(&mut api, &name, &path(&query)?).await
}

async fn stat_header(api: &mut Api, container: &str, path: &str) -> Result<StatHeader> {
    let request =
        v1::StatContainerPathRequest { container: container.to_owned(), path: path.to_owned() };
    let stat = api.client.containers.stat_container_path(request).await;
    let stat = stat.map_err(|status| path_error(status, container, path))?.into_inner();
    let stat = json!({
        "name": path.rsplit('/').find(|name| !name.is_empty()).unwrap_or("/"),
        "size": stat.size_bytes,
        "mode": go_file_mode(stat.mode),
        "mtime": rfc3339(&stat.modified_at.unwrap_or_default()),
        "linkTarget": stat.link_target,
    });
    Ok([("x-docker-container-path-stat", BASE64_STANDARD.encode(stat.to_string()))])
}

/// Converts `st_mode` (inode(7)) to Go's `fs.FileMode`.
fn go_file_mode(mode: u32) -> u32 {
    const DEVICE: u32 = 1 << 26;
    let kind = match mode & 0o170_000 {
        0o040_000 => 1 << 31,            // directory
        0o120_000 => 1 << 27,            // symlink
        0o060_000 => DEVICE,             // block device
        0o020_000 => DEVICE | (1 << 21), // character device
        0o010_000 => 1 << 25,            // FIFO
        0o140_000 => 1 << 24,            // socket
        _ => 0,
    };
    // Go has setuid in bit 23, setgid in bit 22 and the sticky flag in bit 20.
    let set_id = (mode & 0o6000) << 12;
    let sticky = (mode & 0o1000) << 11;
    kind | set_id | sticky | (mode & 0o777)
}

async fn download(
    State(mut api): State<Api>,
    Path(container): Path<String>,
    query: Query,
) -> Result<(StatHeader, Response)> {
    let path = path(&query)?;
    let header = stat_header(&mut api, &container, &path).await?;
    let request =
        v1::CopyFromContainerRequest { container, follow_link: path.ends_with('/'), path };
    let parts = api.client.containers.copy_from_container(request).await?.into_inner();
    let chunks = parts.map(|part| match part?.part {
        Some(Download::Data(data)) => Ok(data),
        Some(Download::Info(_)) | None => Ok(Vec::new()),
    });
    Ok((header, byte_stream(TAR, chunks)))
}

async fn extract(
    State(mut api): State<Api>,
    Path(name): Path<String>,
    query: Query,
    body: Body,
) -> Result<()> {
    let path = path(&query)?;
    let (container, spec) = api.container(&name).await?;
    let header = v1::CopyToHeader {
        container: container.id,
        path: path.clone(),
        keep_owners: true,
        owner: if query.flag("copyUIDGID") { spec.user } else { String::new() },
        must_be_dir: true,
    };
    let (chunks, truncated) = upload(body);
    tokio::select! {
        copied = api.client.containers.copy_to_container(upload_requests(header, chunks)) => {
            copied.map(drop).map_err(|status| path_error(status, &name, &path))
        }
        error = truncated => Err(error),
    }
}

fn upload_requests(
    header: v1::CopyToHeader,
    chunks: stream::BoxStream<'static, Vec<u8>>,
) -> impl Stream<Item = v1::CopyToContainerRequest> + Send + 'static {
    let parts = stream::iter([Upload::Header(header)]).chain(chunks.map(Upload::Data));
    parts.map(|part| v1::CopyToContainerRequest { part: Some(part) })
}

async fn export(State(mut api): State<Api>, Path(container): Path<String>) -> Result<Response> {
    let chunks = api.client.containers.export_container(v1::ContainerRequest { container }).await?;
    Ok(byte_stream("application/octet-stream", chunks.into_inner().map(|chunk| Ok(chunk?.data))))
}

async fn changes(State(mut api): State<Api>, Path(container): Path<String>) -> Result<Json<Value>> {
    let diff = api.client.containers.diff_container(v1::ContainerRequest { container }).await?;
    let changes = diff.get_ref().changes.iter().filter_map(|change| {
        let (kind, path) = change.split_once(' ')?;
        // Docker numbers the kinds: changed, added, deleted.
        Some(json!({ "Path": path, "Kind": "CAD".find(kind)? }))
    });
    Ok(Json(null_if_empty(changes.collect::<Value>())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalizes_paths_and_keeps_their_ending() {
        let normalize = |text| path(&Query::new(&format!("path={text}"))).unwrap();
        let paths = ["/", ".", "a//b/", "a/./b/.", "/../a/b/.."].map(normalize);
        assert_eq!(paths, ["/", "/.", "/a/b/", "/a/b/.", "/a"]);
    }

    #[test]
    fn converts_modes_to_go() {
        let modes = [0o100_644, 0o041_777, 0o120_777, 0o106_755].map(go_file_mode);
        assert_eq!(modes, [0o644, 0x8010_01ff, 0x0800_01ff, 0x00c0_01ed]);
    }
}

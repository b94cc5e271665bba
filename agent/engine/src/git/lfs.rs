//! Downloads Git LFS objects with the batch API and the basic transfer adapter (Git LFS API).
//!
//! The server is derived from the repository's URL. `.lfsconfig` is not read, because a commit must
//! not choose where the credentials go.

mod endpoint;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::Path;
use std::{fs, io};

use futures_util::future::try_join_all;
use reqwest::header::{ACCEPT, CONTENT_TYPE, HeaderValue};
use reqwest::{Response, StatusCode};
use serde::Deserialize;
use serde_json::json;
use sha2::{Digest, Sha256};
use shoal_files::truncate_text::excerpt;
use shoal_image::GuardedClient;
use shoal_proto::git_lfs::{LfsFile, LfsObject};
use tokio::io::AsyncWriteExt;

use self::endpoint::{Endpoint, Link};
use super::command::{self, Budget, Limits};
use super::transport::Transport;
use super::{FetchError, RemoteRepository};
use crate::node::Node;

/// The number of objects in one request, as in the reference client.
const BATCH_SIZE: usize = 100;
const MAX_PARALLEL_DOWNLOADS: usize = 8;
const MAX_RESPONSE_BYTES: usize = 4 << 20;
const MEDIA_TYPE: &str = "application/vnd.git-lfs+json";

#[derive(Deserialize)]
struct BatchResponse {
    objects: Vec<BatchObject>,
}

#[derive(Deserialize)]
struct BatchObject {
    oid: String,
    actions: Option<Actions>,
    error: Option<ObjectError>,
}

#[derive(Deserialize)]
struct Actions {
    download: Option<Link>,
}

#[derive(Deserialize)]
struct ObjectError {
    code: u16,
}

/// Returns whether `dir` has `object`.
pub(super) fn is_stored(dir: &Path, object: &LfsObject) -> bool {
    fs::metadata(dir.join(object.oid())).is_ok_and(|file| file.len() == object.size())
}

/// Deletes the files in `dir`, except for the objects with the hashes `oids`.
pub(super) fn retain(dir: &Path, oids: &BTreeSet<String>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if !entry.file_name().to_str().is_some_and(|name| oids.contains(name)) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Downloads the objects of `files`, which must differ, into `dir`. Each gets its hash as its name.
pub(super) async fn download(
    node: &Node,
    remote: &RemoteRepository,
    files: &[&LfsFile],
    dir: &Path,
    budget: Budget,
) -> Result<(), FetchError> {
    let transport = Transport::open(node, remote).await?;
    let http = transport.http_client()?;
    let transfer = async {
        for batch in files.chunks(BATCH_SIZE) {
            // The token that an SSH server issues can expire within minutes.
            let endpoint = Endpoint::discover(&transport, remote).await?;
            download_batch(&http, &endpoint, batch, dir).await?;
        }
        Ok::<(), FetchError>(())
    };
    command::within(node, Limits::Transfer { dir, budget }, transfer).await
}

async fn download_batch(
    http: &GuardedClient,
    endpoint: &Endpoint,
    files: &[&LfsFile],
    dir: &Path,
) -> Result<(), FetchError> {
    let objects = request_links(http, endpoint, files).await?;
    for group in files.chunks(MAX_PARALLEL_DOWNLOADS) {
        let mut downloads = Vec::new();
        for file in group {
            downloads.push(download_file(http, endpoint, &objects, file, dir));
        }
        try_join_all(downloads).await?;
    }
    Ok(())
}

/// Asks the server where the objects of `files` are.
async fn request_links(
    http: &GuardedClient,
    endpoint: &Endpoint,
    files: &[&LfsFile],
) -> Result<Vec<BatchObject>, FetchError> {
    let (url, mut headers) = endpoint.batch_request();
    headers.insert(ACCEPT, HeaderValue::from_static(MEDIA_TYPE));
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    let sent = http.send(url, headers, Some(batch_body(files))).await;
    let mut response = check_status(sent).map_err(server_error)?;

    let mut body = Vec::new();
    while let Some(chunk) = next_chunk(&mut response).await.map_err(server_error)? {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_RESPONSE_BYTES {
            return Err(server_error("its response is too large"));
        }
    }
    // The parser's message can quote the response, and with it the credentials.
    let parsed = serde_json::from_slice::<BatchResponse>(&body);
    Ok(parsed.map_err(|_| server_error("its response is malformed"))?.objects)
}

fn batch_body(files: &[&LfsFile]) -> String {
    let describe = |object: &LfsObject| json!({"oid": object.oid(), "size": object.size()});
    let objects: Vec<_> = files.iter().map(|file| describe(&file.object)).collect();
    json!({"operation": "download", "transfers": ["basic"], "objects": objects}).to_string()
}

async fn download_file(
    http: &GuardedClient,
    endpoint: &Endpoint,
    objects: &[BatchObject],
    file: &LfsFile,
    dir: &Path,
) -> Result<(), FetchError> {
    let (oid, size) = (file.object.oid(), file.object.size());
    let failed = |cause: io::Error| {
        FetchError::Remote(format!("{}: {cause}", excerpt(&file.path.to_string_lossy())))
    };
    let link = find_link(objects, oid).map_err(failed)?;
    let (url, headers) = endpoint.download_request(link).map_err(failed)?;
    let mut response = check_status(http.send(url, headers, None).await).map_err(failed)?;

    let partial = dir.join(format!("{oid}-{size}.partial"));
    let mut output = tokio::fs::File::create(&partial).await?;
    let mut hasher = Sha256::new();
    let mut received = 0;
    while received <= size
        && let Some(chunk) = next_chunk(&mut response).await.map_err(failed)?
    {
        received += chunk.len() as u64;
        hasher.update(&chunk);
        output.write_all(&chunk).await?;
    }
    output.flush().await?;

    if received != size || hex::encode(hasher.finalize()) != oid {
        return Err(failed(io::Error::other("the server sent other contents than the commit has")));
    }
    Ok(fs::rename(partial, dir.join(oid))?)
}

fn find_link<'a>(objects: &'a [BatchObject], oid: &str) -> io::Result<&'a Link> {
    let object = objects.iter().find(|object| object.oid == oid);
    let link = object.and_then(|object| object.actions.as_ref()?.download.as_ref());
    link.ok_or_else(|| match object.and_then(|object| object.error.as_ref()) {
        None | Some(ObjectError { code: 404 | 410 }) => io::Error::other(
            "the repository's server lacks its contents; upload them with \"git lfs push --all\"",
        ),
        Some(ObjectError { code }) => {
            io::Error::other(format!("the server refused it with status {code}"))
        }
    })
}

fn check_status(sent: io::Result<Response>) -> io::Result<Response> {
    let response = sent?;
    let status = response.status();
    let advice = match status {
        _ if status.is_success() => return Ok(response),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            "; check the source's credentials and the server's LFS quota"
        }
        StatusCode::NOT_FOUND => "; check that the repository's server has LFS enabled",
        _ => "",
    };
    Err(io::Error::other(format!("the server responded with {status}{advice}")))
}

async fn next_chunk(response: &mut Response) -> io::Result<Option<bytes::Bytes>> {
    response.chunk().await.map_err(|error| io::Error::other(error.without_url()))
}

fn server_error(cause: impl Display) -> FetchError {
    FetchError::Remote(format!("cannot use the LFS server: {cause}"))
}

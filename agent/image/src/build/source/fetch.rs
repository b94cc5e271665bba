//! Fetches remote sources for ADD and build contexts: HTTP files and [Git
//! repositories](super::git).

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::TryStreamExt as _;
use percent_encoding::percent_decode_str;
use reqwest::{Response, Url};
use tokio::io::AsyncRead;
use tokio_util::io::StreamReader;

use super::context::{OpenContext, extract, receive, staged};
use super::git::{GitMemoryLimit, Repository, clone};
use crate::build::copy::instruction::open_if_archive;
use crate::concurrency::cancel::CancelToken;
use crate::error::{ImageError, is_full};
use crate::layer::FreeSpaceGuard;
use crate::oci::digest::{Digest, Hasher};
use crate::registry::{SsrfGuard, url_fetch};
use crate::store::Inner;

/// File mode of downloaded files, as in Docker.
const DOWNLOAD_MODE: u32 = 0o600;
const BUFFER_SIZE: usize = 256 << 10;
const UNNAMED: &str = "__unnamed__";
/// File name given to a downloaded context that is not an archive.
const DOCKERFILE: &str = "Dockerfile";

/// Returns whether an ADD source is a URL or a Git repository.
pub(in crate::build) fn is_remote(text: &str) -> bool {
    text.starts_with("http://") || text.starts_with("https://") || Repository::parse(text).is_some()
}

/// Fetches a remote context. `keeps_git` preserves the `.git` directory of a repository.
pub(in crate::build) async fn context(
    store: &Arc<Inner>,
    url: &str,
    keeps_git: bool,
    ssrf_guard: &SsrfGuard,
    git_memory: &GitMemoryLimit,
) -> io::Result<OpenContext> {
    if let Some(repository) = Repository::parse_context(url) {
        return clone(store, &repository, keeps_git, ssrf_guard, git_memory).await;
    }
    let (found, name) = download(store, url, Some(DOCKERFILE), None, ssrf_guard).await?;
    let stop = CancelToken::default();
    let _cancel_on_drop = stop.drop_guard();
    let thread_stop = stop.clone();
    let opened =
        store.spawn(move |store| as_context(store, &thread_stop, found, Path::new(&name))).await;
    opened.map_err(io::Error::other)?
}

/// Extracts a downloaded file if it is an archive, and otherwise treats it as a Dockerfile.
fn as_context(
    store: &Inner,
    stop: &CancelToken,
    mut found: OpenContext,
    name: &Path,
) -> io::Result<OpenContext> {
    match open_if_archive(&found.origin.tree, 0, name).map_err(io::Error::other)? {
        Some(file) => extract(store, file, stop),
        None => {
            found.is_dockerfile_only = true;
            Ok(found)
        }
    }
}

/// Derives a file name from the original URL, regardless of redirects.
fn name_of(url: &str) -> String {
    let url = Url::parse(url);
    let path = url.as_ref().map(Url::path).unwrap_or_default();
    let path = percent_decode_str(path).decode_utf8_lossy();
    let name = path.rsplit('/').find(|part| !part.is_empty());
    name.filter(|name| !matches!(*name, "." | "..")).unwrap_or(UNNAMED).to_owned()
}

fn body(response: Response) -> impl AsyncRead + Unpin + Send {
    let bytes = response.bytes_stream();
    StreamReader::new(bytes.map_err(|error| io::Error::other(url_fetch::reason(&error))))
}

/// Downloads a file into a staging directory and verifies `checksum` if given. Returns the
/// directory and the file name.
pub(in crate::build) async fn download(
    store: &Arc<Inner>,
    url: &str,
    name: Option<&str>,
    checksum: Option<&Digest>,
    ssrf_guard: &SsrfGuard,
) -> io::Result<(OpenContext, String)> {
    let response = url_fetch::get(url, ssrf_guard).await.map_err(io::Error::other)?;
    let name = name.map_or_else(|| name_of(url), str::to_owned);

    let modified = response.headers().get("last-modified").and_then(|time| time.to_str().ok());
    let modified = modified.and_then(|time| {
        jiff::fmt::rfc2822::parse(time).ok().map(|time| SystemTime::from(time.timestamp()))
    });
    let modified = modified.unwrap_or(UNIX_EPOCH + Duration::from_secs(1));

    let file_name = name.clone();
    let checksum = checksum.cloned();
    let stored = receive(store, body(response), move |store, source, _| {
        let staging = store.content.staging().map_err(io::Error::other)?;
        let dir = staging.path().join("files");
        fs::create_dir(&dir)?;
        let file = File::create_new(dir.join(file_name))?;

        let got =
            copy(source, &file, checksum.as_ref()).map_err(|error| match is_full(&error) {
                true => io::Error::other(ImageError::io(
                    "write to",
                    store.content.layout().root(),
                    error,
                )),
                false => error,
            })?;
        if let Some(expected) = checksum.filter(|expected| *expected != got) {
            return Err(io::Error::other(format!(
                "--checksum mismatch: expected {expected}, got {got}"
            )));
        }

        file.set_permissions(fs::Permissions::from_mode(DOWNLOAD_MODE))?;
        file.set_modified(modified)?;
        staged(staging, &dir)
    });
    Ok((stored.await?, name))
}

/// Copies `source` to `file` and returns its digest, using the algorithm of `reference`.
fn copy(mut source: impl Read, mut file: &File, reference: Option<&Digest>) -> io::Result<Digest> {
    let mut hasher = Hasher::for_digest(reference);
    let mut space = FreeSpaceGuard::new();
    let mut buffer = vec![0; BUFFER_SIZE];
    loop {
        let length = source.read(&mut buffer)?;
        if length == 0 {
            return Ok(hasher.finish());
        }
        hasher.update(&buffer[..length]);
        space.charge(file, length as u64)?;
        file.write_all(&buffer[..length])?;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::registry::RegistryConfig;
    use crate::store::ImageStore;

    #[test]
    fn derives_file_name_from_url() {
        for (url, name) in [
            ("https://a.lan/v1/app.tar.gz?token=x", "app.tar.gz"),
            ("https://a.lan/a%20b/", "a b"),
            ("https://a.lan/%2e%2E", "__unnamed__"),
            ("https://a.lan", "__unnamed__"),
            ("https://a.lan/a%2F..", "__unnamed__"),
        ] {
            assert_eq!(name_of(url), name, "{url}");
        }
    }

    /// Starts an HTTP server that responds to every request with `text`.
    async fn serve(text: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}/dir/file", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.read(&mut [0; 4096]).await;
                let length = text.len();
                let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n");
                let response = format!("{head}Connection: close\r\n\r\n{text}");
                let _ = stream.write_all(response.as_bytes()).await;
            }
        });
        address
    }

    #[tokio::test]
    async fn download_verifies_checksum_and_cleans_up() {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path(), RegistryConfig::default()).await.unwrap();
        let (url, ssrf_guard) =
            (serve("text").await, SsrfGuard::new("127.0.0.1", Arc::new(|_| false)));
        let get = async |content: &str| {
            let checksum = Digest::of(content.as_bytes());
            download(&store.inner, &url, None, Some(&checksum), &ssrf_guard).await
        };
        let (opened, name) = get("text").await.unwrap();
        let text = opened.origin.tree.read_to_string(Path::new("file")).unwrap();
        assert_eq!((&*name, text.as_deref()), ("file", Some("text")));
        let wrong = get("other").await.err().unwrap();
        assert!(wrong.to_string().contains("--checksum"), "{wrong}");
        drop(opened);
        assert!(fs::read_dir(dir.path().join("tmp")).unwrap().next().is_none());
    }
}
